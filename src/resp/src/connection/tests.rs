//! What a client that does not play along gets.

use std::future::pending;

use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;

use super::*;
use quorate_net::listener::testing::answers_at_the_end;
use quorate_common::config::Config;
use quorate_common::limits::RESP_READ_BYTES;
use quorate_node::Starting;
use crate::Resp;

/// A listener, where it listens, and what ends it when it is dropped.
async fn listening() -> (Resp, std::net::SocketAddr, oneshot::Sender<()>) {
    let resp = Resp::new(Config::default(), Starting::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = resp.clone();
    tokio::spawn(async move { serving.serve(listener, Face::Plain, async { drop(stopped.await) }).await });
    (resp, addr, stop)
}

/// With the clock stopped, time moves on as soon as nobody has anything to do: when both ends wait for each other.
#[tokio::test(start_paused = true)]
async fn a_client_that_reads_no_answers_is_disconnected_in_the_end() {
    let (resp, addr, _stop) = listening().await;
    let socket = TcpSocket::new_v4().unwrap();
    // The system would take many megabytes of answers for the client.
    socket.set_recv_buffer_size(RESP_READ_BYTES as u32).unwrap();
    let mut client = socket.connect(addr).await.unwrap();
    let (began, mut commands) = (Instant::now(), "x\r\n".repeat(200_000));
    while client.write_all(commands.as_bytes()).await.is_ok() {
        // Nobody waits for this second: it passes at once.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        commands.truncate(3);
    }
    assert!(began.elapsed() >= RESP_STALL_MAX);
    assert_eq!(resp.shared.metrics.stalled.load(Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_a_byte_a_second_is_answered() {
    let (_, addr, _stop) = listening().await;
    let mut client = TcpStream::connect(addr).await.unwrap();
    let request = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$12\r\nslow and sure\r\n";
    let began = Instant::now();
    for byte in request {
        client.write_all(&[*byte]).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    assert!(began.elapsed() > RESP_STALL_MAX, "patience with answers is not patience with commands");
    let mut answer = [0; 9];
    client.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"-LOADING ");
}

/// A node that starts refuses `MULTI`. Before the next command comes it may serve, and would carry that out alone.
#[tokio::test]
async fn nothing_is_carried_out_behind_a_transaction_that_could_not_begin() {
    for first in ["MULTI", "SELECT 1", "HELLO 3"] {
        let (mut connection, mut client) = connection().await;
        client.write_all(format!("{first}\r\nSET key value\r\n").as_bytes()).await.unwrap();
        assert!(connection.wait(pin!(pending())).await.is_ok());
        let (frames, _) = connection.batch();
        assert!(
            connection.carry_out(&frames, pin!(pending())).await.is_err(),
            "{first} keeps the connection open"
        );
        drop(connection);
        let mut answers = String::new();
        client.read_to_string(&mut answers).await.unwrap();
        assert_eq!(answers.matches("-LOADING").count(), 1, "{first}: {answers}");
    }
}

#[tokio::test]
async fn who_had_connected_and_asked_when_the_listener_stopped_is_answered() {
    let resp = Resp::new(Config::default(), Starting::new());
    let serve = |listener| resp.serve(listener, Face::Plain, std::future::ready(()));
    let answers = answers_at_the_end("ECHO in-time\r\n", serve).await;
    assert!(answers.iter().all(|answer| answer.ends_with("\r\n")), "{answers:?}");
}

/// A connection, and the client's end of it.
async fn connection() -> (Connection, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, addr) = listener.accept().await.unwrap();
    let shared = Resp::new(Config::default(), Starting::new()).shared;
    let session = Session::new(shared.plain.enter(addr, addr), Face::Plain, &shared.config);
    (Connection::new(Stream::Plain(stream), session, shared), client)
}

#[tokio::test]
async fn an_announced_argument_gets_room_only_as_it_comes() {
    let (mut connection, mut client) = connection().await;
    let mut told = pin!(pending());
    let half = [&b"*2\r\n$3\r\nGET\r\n$1000000\r\n"[..], &[b'x'; 3 * RESP_READ_BYTES]].concat();
    client.write_all(&half).await.unwrap();
    for _ in 0..half.len() {
        assert_eq!(connection.batch(), (Vec::new(), None));
        if connection.input.len() >= 3 * RESP_READ_BYTES {
            break;
        }
        assert!(connection.wait(told.as_mut()).await.is_ok());
    }
    assert_eq!(connection.input.len(), 3 * RESP_READ_BYTES);
    assert!(
        connection.input.capacity() <= 2 * receive::LARGE_ROOM_MIN,
        "{} bytes",
        connection.input.capacity()
    );
}

/// Each part of a pipeline waits for the disks.
#[tokio::test]
async fn commands_that_came_together_are_taken_together() {
    const COUNT: usize = 1000;
    let (mut connection, mut client) = connection().await;
    let set = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n";
    assert!(COUNT * set.len() > 2 * RESP_READ_BYTES);
    client.write_all(&set.repeat(COUNT)).await.unwrap();
    assert!(connection.wait(pin!(pending())).await.is_ok());
    assert_eq!(connection.batch().0.len(), COUNT);
}

#[tokio::test]
async fn others_have_their_turn_while_one_client_has_much_to_ask() {
    const OTHERS_MIN: usize = 10;
    let (mut connection, _client) = connection().await;
    connection.input.extend_from_slice(&b"PING\r\n".repeat(30 * RESP_BATCH_COMMANDS_MAX));
    let mut turns = 0;
    let others = async {
        loop {
            tokio::task::yield_now().await;
            turns += 1;
        }
    };
    let asked = async {
        while !connection.input.is_empty() {
            let (frames, _) = connection.batch();
            assert!(connection.carry_out(&frames, pin!(pending())).await.is_ok());
        }
    };
    tokio::select! {
        () = others => {}
        () = asked => {}
    }
    assert!(turns >= OTHERS_MIN, "{turns} turns");
}

#[tokio::test]
async fn an_idle_connection_holds_no_buffers() {
    let (mut connection, mut client) = connection().await;
    let mut told = pin!(pending());
    client.write_all(&b"PING\r\n".repeat(1000)).await.unwrap();
    let mut served = 0;
    while served < 1000 {
        let (frames, _) = connection.batch();
        served += frames.len();
        assert!(connection.carry_out(&frames, pin!(pending())).await.is_ok());
        if served < 1000 && frames.is_empty() {
            assert!(connection.wait(told.as_mut()).await.is_ok());
        }
    }
    connection.give_back();
    assert_eq!((connection.input.capacity(), connection.output.capacity()), (0, 0));
}
