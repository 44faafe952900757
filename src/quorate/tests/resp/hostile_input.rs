//! Hostile input: malformed, huge or incomplete requests, and short commands that are expensive.

use std::net::SocketAddr;

use quorate_commands::limits::RESP_ARGUMENTS_MAX;
use quorate_redis_server::limits::RESP_SERVER_ARGUMENTS_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Cluster, Redis, request};

/// Sends `bytes` as the whole input of a connection, and returns the output. The server has handled all input
/// by then, because it has closed the connection.
async fn output_of(addr: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();

    let mut output = String::new();
    stream.read_to_string(&mut output).await.unwrap();
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_command_has_no_effect() {
    let cluster = Cluster::single().await;
    let addr = cluster.servers[0].resp;
    let mut redis = Redis::connect(addr).await;

    for command in [&request("SET k value")[..], b"SET k value\r\n"] {
        for end in 0..command.len() {
            assert_eq!(output_of(addr, &command[..end]).await, "", "after {end} bytes");
            assert_eq!(redis.call("EXISTS k").await, ":0", "after {end} bytes");
        }

        // The complete command is executed, so the end of the input alone does not explain the missing key.
        output_of(addr, command).await;
        assert_eq!(redis.call("DEL k").await, ":1");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_requests_do_not_block_other_clients() {
    let cluster = Cluster::single_with(|config| config.value_max = 1000).await;
    let addr = cluster.servers[0].resp;
    let mut silent = Vec::new();
    for announced in [&b"*1048576\r\n"[..], b"*2\r\n$3\r\nGET\r\n$1000000\r\n", b"*1\r\n$4"] {
        let mut redis = Redis::connect(addr).await;
        redis.send(announced).await;
        silent.push(redis);
    }

    // The first two inputs exceed the largest counts that a client may announce by one: `i32::MAX`
    // arguments, and 512 MiB.
    for (bytes, text) in [
        (&b"*2147483648\r\n"[..], "invalid multibulk length"),
        (b"*2\r\n$3\r\nGET\r\n$536870913\r\n", "invalid bulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (b"SET k 'v\r\n", "unbalanced quotes in request"),
    ] {
        let mut redis = Redis::connect(addr).await;
        redis.send(bytes).await;
        let rest = String::from_utf8(redis.read_to_end().await).unwrap();
        assert_eq!(rest, format!("-ERR Protocol error: {text}\r\n"));
    }
    assert_eq!(Redis::connect(addr).await.call("PING").await, "+PONG");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maximum_argument_count_gets_a_reply() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let mut bytes = format!("*{RESP_ARGUMENTS_MAX}\r\n$3\r\nGET\r\n").into_bytes();
    bytes.extend(b"$0\r\n\r\n".repeat(RESP_ARGUMENTS_MAX - 1));
    redis.send(&bytes).await;
    assert!(redis.read_reply().await.starts_with("-ERR "), "GET takes one key");
    assert_eq!(redis.call("PING").await, "+PONG");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_transaction_is_aborted() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    // Empty arguments are short on the wire, but each counts 64 bytes towards the limit of 65 MiB. Each
    // command thus counts 8 MiB, and the ninth is refused. Later ones get `QUEUED`, although the
    // transaction is aborted.
    redis.call("MULTI").await;
    redis.call("SET a 1").await;
    let many =
        [format!("*{}\r\n$3\r\nDEL\r\n", 1 << 17).into_bytes(), b"$0\r\n\r\n".repeat((1 << 17) - 1)].concat();
    let mut replies = Vec::new();
    for _ in 0..10 {
        redis.send(&many).await;
        replies.push(redis.read_reply().await);
    }
    assert_eq!((replies[0].as_str(), replies[9].as_str()), ("+QUEUED", "+QUEUED"), "{replies:?}");
    assert!(
        replies.iter().any(|reply| reply.starts_with("-ERR the transaction is too large")),
        "{replies:?}"
    );
    assert_eq!(redis.call("EXEC").await, aborted);
    assert_eq!(redis.call("EXISTS a").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn server_command_replies_in_a_transaction_are_limited() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let count = 5000;
    let all = [request("MULTI"), request("COMMAND DOCS").repeat(count), request("SET a 1"), request("EXEC")];
    redis.send(&all.concat()).await;
    for _ in 0..count + 2 {
        redis.read_reply().await;
    }
    let reply = redis.read_reply().await;
    assert!(
        reply.ends_with("-ERR not executed: the replies of this transaction exceed the limit of 67108864 bytes; split it, +OK]")
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_command_arguments_are_limited() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in ["COMMAND INFO", "COMMAND DOCS", "CONFIG GET", "CLIENT LIST ID"] {
        let args = 1 + command.split(' ').count();

        // This request has exactly as many arguments as are allowed.
        let request_line = format!("{command}{}", " 1".repeat(RESP_SERVER_ARGUMENTS_MAX - args + 1));
        assert!(!redis.call(&request_line).await.starts_with('-'), "{command}");
        let name = command.split(' ').next().unwrap().to_lowercase();
        let refused = format!("-ERR too many arguments for '{name}' command");
        assert_eq!(redis.call(&format!("{request_line} 1")).await, refused);
    }
    let long = "n".repeat(257);
    for command in ["CLIENT SETNAME", "HELLO 2 SETNAME", "CLIENT SETINFO LIB-NAME"] {
        let refused = redis.call(&format!("{command} {long}")).await;
        assert_eq!(refused, "-ERR client names are at most 256 bytes long", "{command}");
    }
    cluster.stop().await;
}
