//! Connection tests, mostly with slow or misbehaving clients.

use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;

use quorate_api::error::{Error, ErrorKind};
use quorate_cluster::Starting;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_config::Config;
use quorate_primitives::Few;
use quorate_transport::listener::testing::responses_at_shutdown;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;

use super::*;
use crate::Resp;
use crate::limits::{RESP_BATCH_COMMANDS_MAX, RESP_IDLE_LINGER_TIMEOUT, RESP_READ_BYTES, RESP_STALL_MAX};

/// Starts a listener. Returns the server, its address and a guard that stops it when dropped. The node
/// never finishes starting, so data commands get `-LOADING`.
async fn start_listener() -> (Resp, std::net::SocketAddr, oneshot::Sender<()>) {
    let resp = Resp::new(Config::default(), Starting::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = resp.clone();
    tokio::spawn(async move {
        serving.serve(listener, ListenerKind::Standalone, async { drop(stopped.await) }).await
    });
    (resp, addr, stop)
}

fn next_batch(connection: &mut Connection) -> Few<Frame> {
    let mut frames = Few::new();
    connection.next_batch(&mut frames).unwrap();
    frames
}

/// The paused clock advances whenever all tasks are idle, that is, when both ends wait for each other.
#[tokio::test(start_paused = true)]
async fn client_that_reads_no_replies_is_disconnected() {
    let (resp, addr, _stop) = start_listener().await;
    let socket = TcpSocket::new_v4().unwrap();
    // Otherwise the kernel would buffer many megabytes of replies.
    socket.set_recv_buffer_size(RESP_READ_BYTES as u32).unwrap();
    let mut client = socket.connect(addr).await.unwrap();
    let started_at = Instant::now();

    // Each `x` is an unknown command with a much longer error reply. After the first burst, the client
    // sends one per second until a write fails, which shows that the server has disconnected it.
    let mut commands = "x\r\n".repeat(200_000);
    while client.write_all(commands.as_bytes()).await.is_ok() {
        // The clock is paused, so this returns immediately.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        commands.truncate(3);
    }
    assert!(started_at.elapsed() >= RESP_STALL_MAX);
    assert_eq!(resp.shared.metrics.stalled.load(Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn client_sending_one_byte_per_second_gets_reply() {
    let (_, addr, _stop) = start_listener().await;
    let mut client = TcpStream::connect(addr).await.unwrap();
    let request = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$13\r\nslow and sure\r\n";
    let started_at = Instant::now();
    for byte in request {
        client.write_all(&[*byte]).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    assert!(
        started_at.elapsed() > RESP_STALL_MAX,
        "the stall timeout must apply to reading replies, not to sending commands"
    );
    let mut reply = [0; 9];
    client.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"-LOADING ");
}

/// A starting node rejects `MULTI`. If it became ready before the next command, that command would run
/// outside the transaction.
#[tokio::test]
async fn commands_after_rejected_multi_are_not_executed() {
    for first in ["MULTI", "SELECT 1", "HELLO 3"] {
        let (mut connection, mut client) = connection().await;
        client.write_all(format!("{first}\r\nSET key value\r\n").as_bytes()).await.unwrap();
        assert!(connection.wait(pin!(pending())).await.is_ok());
        let frames = next_batch(&mut connection);
        assert!(
            connection.execute(&frames, pin!(pending())).await.is_err(),
            "{first} keeps the connection open"
        );
        drop(connection);
        let mut replies = String::new();
        client.read_to_string(&mut replies).await.unwrap();
        assert_eq!(replies.matches("-LOADING").count(), 1, "{first}: {replies}");
    }
}

#[tokio::test]
async fn unknown_outcome_closes_the_connection_after_the_earlier_replies() {
    let (mut connection, _client) = connection().await;
    let unknown = Value::from(Error::unknown(ErrorKind::Timeout, "d"));
    let not_applied = Value::from(Error::not_applied(ErrorKind::NoLeader, "d"));
    for reply in [Value::Int(1), not_applied.clone(), Value::Array(vec![not_applied]), unknown, Value::Int(2)]
    {
        connection.session.write_reply(&reply, &mut connection.output);
    }
    assert!(connection.session.has_quit());
    assert_eq!(
        String::from_utf8_lossy(&connection.output),
        ":1\r\n-LOADING Quorate is temporarily unavailable: d\r\n*1\r\n-CLUSTERDOWN Hash slot not served: d\r\n"
    );
}

#[tokio::test]
async fn requests_sent_before_shutdown_get_replies() {
    let resp = Resp::new(Config::default(), Starting::new());
    let serve = |listener| resp.serve(listener, ListenerKind::Standalone, std::future::ready(()));
    let replies = responses_at_shutdown("ECHO in-time\r\n", serve).await;
    assert!(replies.iter().all(|reply| reply.ends_with("\r\n")), "{replies:?}");
}

#[tokio::test]
async fn closing_delivers_a_large_reply_to_a_slow_client_that_keeps_sending() {
    const REPLY_BYTES: usize = 900_000;
    let (mut connection, mut client) = connection().await;
    connection.output.resize(REPLY_BYTES, b'x');
    let server = async move { connection.close(CloseReason::ByServer).await };
    let slow_client = async move {
        tokio::time::sleep(4 * RESP_IDLE_LINGER_TIMEOUT).await;
        client.write_all(b"PING\r\n").await.unwrap();
        client.read_exact(&mut vec![0; REPLY_BYTES]).await
    };
    let (_, received) = tokio::join!(server, slow_client);
    assert_eq!(received.unwrap(), REPLY_BYTES);
}

/// Returns a connection and the client's socket. The node behind the connection never finishes starting.
async fn connection() -> (Connection, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, addr) = listener.accept().await.unwrap();
    let shared = Resp::new(Config::default(), Starting::new()).shared;
    let session =
        Session::new(shared.standalone.register(addr, addr), ListenerKind::Standalone, &shared.config);
    (Connection::new(Stream::Plain(stream), session, shared), client)
}

#[tokio::test]
async fn argument_buffer_grows_only_as_data_arrives() {
    let (mut connection, mut client) = connection().await;
    let mut signals = pin!(pending());

    // The request announces a megabyte, but only a small part of it arrives.
    let half = [&b"*2\r\n$3\r\nGET\r\n$1000000\r\n"[..], &[b'x'; 3 * RESP_READ_BYTES]].concat();
    client.write_all(&half).await.unwrap();
    for _ in 0..half.len() {
        assert!(next_batch(&mut connection).is_empty());
        if connection.input.len() >= 3 * RESP_READ_BYTES {
            break;
        }
        assert!(connection.wait(signals.as_mut()).await.is_ok());
    }
    assert_eq!(connection.input.len(), 3 * RESP_READ_BYTES);
    assert!(
        connection.input.capacity() <= 2 * receive::LARGE_RESERVE_MIN,
        "{} bytes",
        connection.input.capacity()
    );
}

/// Each batch of a pipeline costs one disk sync.
#[tokio::test]
async fn pipelined_commands_form_one_batch() {
    const COUNT: usize = 1000;
    let (mut connection, mut client) = connection().await;
    let set = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n";
    assert!(COUNT * set.len() > 2 * RESP_READ_BYTES);
    client.write_all(&set.repeat(COUNT)).await.unwrap();
    assert!(connection.wait(pin!(pending())).await.is_ok());
    assert_eq!(next_batch(&mut connection).len(), COUNT);
}

#[tokio::test]
async fn long_pipeline_yields_to_other_tasks() {
    const OTHERS_MIN: usize = 10;
    let (mut connection, _client) = connection().await;
    connection.input.extend_from_slice(&b"PING\r\n".repeat(30 * RESP_BATCH_COMMANDS_MAX));
    let mut yields = 0;
    let others = async {
        loop {
            tokio::task::yield_now().await;
            yields += 1;
        }
    };
    let pipeline = async {
        while !connection.input.is_empty() {
            let frames = next_batch(&mut connection);
            assert!(connection.execute(&frames, pin!(pending())).await.is_ok());
        }
    };
    tokio::select! {
        () = others => {}
        () = pipeline => {}
    }
    assert!(yields >= OTHERS_MIN, "{yields} yields");
}

#[tokio::test]
async fn an_idle_connection_holds_no_buffers() {
    let (mut connection, mut client) = connection().await;
    let mut signals = pin!(pending());
    client.write_all(&b"PING\r\n".repeat(1000)).await.unwrap();
    let mut served = 0;
    while served < 1000 {
        let frames = next_batch(&mut connection);
        served += frames.len();
        assert!(connection.execute(&frames, pin!(pending())).await.is_ok());
        if served < 1000 && frames.is_empty() {
            assert!(connection.wait(signals.as_mut()).await.is_ok());
        }
    }
    connection.release_buffers();
    assert_eq!((connection.input.capacity(), connection.output.capacity()), (0, 0));
}
