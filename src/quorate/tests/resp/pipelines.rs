//! Pipelining and protocol errors.

use bytes::Bytes;

use crate::support::{Cluster, Namespace, Redis, request};

#[tokio::test(flavor = "multi_thread")]
async fn replies_are_in_command_order() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    let script = [
        ("SET a 1", "+OK"),
        ("INCR a", ":2"),
        ("GET a", "\"2\""),
        ("PING", "+PONG"),
        ("INCR a", ":3"),
        ("NOSUCH x", "-ERR unknown command 'NOSUCH', with args beginning with: 'x'"),
        ("GET a", "\"3\""),
        ("GET", "-ERR wrong number of arguments for 'get' command"),
        ("MGET a nil a", "[\"3\", nil, \"3\"]"),
        ("DEL a b", ":1"),
        ("EXISTS a", ":0"),
        ("DBSIZE", ":0"),
        ("ECHO end", "\"end\""),
    ];
    let bytes: Vec<u8> = script.iter().flat_map(|(command, _)| request(command)).collect();
    redis.send(&bytes).await;
    for (command, expected) in script {
        assert_eq!(redis.read_reply().await, expected, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_read_sees_the_preceding_write() {
    const READS: [(&str, &str); 12] = [
        ("GET a", "\"#\""),
        ("GETEX a", "\"#\""),
        ("GETEX a PERSIST", "\"#\""),
        ("MGET a", "[\"#\"]"),
        ("GETRANGE a 0 -1", "\"#\""),
        ("SUBSTR a 0 -1", "\"#\""),
        ("STRLEN a", ":2"),
        ("EXISTS a", ":1"),
        ("TYPE a", "+string"),
        ("TTL a", ":-1"),
        ("LCS a a", "\"#\""),
        ("GETDEL a", "\"#\""),
    ];
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    // Each read follows both a fast-path `SET` and a general one.
    let writes = ["SET a #", "SET a # GET"];

    // `#` stands for a value that is new for each pair. The values start at 10, so that `STRLEN` is always
    // 2.
    let script = || (10..).zip(READS.iter().flat_map(|read| writes.map(|write| (write, read))));
    let command = |text: &str, value: i32| request(&text.replace('#', &value.to_string()));
    let bytes = script().flat_map(|(value, (write, read))| [command(write, value), command(read.0, value)]);
    redis.send(&bytes.collect::<Vec<_>>().concat()).await;
    for (value, (write, read)) in script() {
        redis.read_reply().await;
        assert_eq!(redis.read_reply().await, read.1.replace('#', &value.to_string()), "{write}, {}", read.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn deep_pipeline_completes_when_the_client_reads_late() {
    const DEPTH: usize = 100_000;
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let bytes: Vec<u8> = (0..DEPTH).flat_map(|i| request(&format!("INCRBY counter{} 1", i % 7))).collect();
    // All of it is sent before anything is read.
    redis.send(&bytes).await;
    for i in 0..DEPTH {
        assert_eq!(redis.read_reply().await, format!(":{}", i / 7 + 1), "command {i}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_exceeding_one_batch_all_get_replies() {
    const COUNT: usize = 80;
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    let value = "v".repeat(1 << 20);
    assert_eq!(redis.call(&format!("SET large {value}")).await, "+OK");
    redis.send(&request("GET large").repeat(COUNT)).await;
    for i in 0..COUNT {
        assert_eq!(redis.read_reply().await.len(), value.len() + 2, "reply {i}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn protocol_error_closes_only_its_connection() {
    let namespace = Namespace::new().await;
    let long = [&b"GET "[..], &vec![b'x'; 100 << 10]].concat();
    let cases: [(&[u8], &str); 6] = [
        (b"*3000000000\r\n", "invalid multibulk length"),
        (b"*1\r\n$2000000010\r\n", "invalid bulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n", "expected '$', got 'f'"),
        (b"GET \"x\r\n", "unbalanced quotes in request"),
        (b"*1\r\n$4\r\nPING\r\n*x\r\n", "invalid multibulk length"),
        (&long, "too big inline request"),
    ];
    for (bytes, text) in cases {
        let mut redis = namespace.redis().await;
        redis.send(bytes).await;
        let rest = String::from_utf8(redis.read_to_end().await).unwrap();
        let expected = format!("-ERR Protocol error: {text}\r\n");
        assert!(rest == expected || rest == format!("+PONG\r\n{expected}"), "{rest}");
    }
    assert_eq!(namespace.redis().await.call("PING").await, "+PONG");
}

#[tokio::test(flavor = "multi_thread")]
async fn fragmented_command_runs_and_incomplete_one_does_not() {
    let namespace = Namespace::new().await;
    let mut half = namespace.redis().await;
    half.send(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nhal").await;
    let mut slow = namespace.redis().await;
    for byte in request("SET b whole") {
        slow.send(&[byte]).await;
    }
    assert_eq!(slow.read_reply().await, "+OK");
    drop(half);
    assert_eq!(slow.call("MGET a b").await, "[nil, \"whole\"]");
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_binary_safe() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    let value: Bytes = (0..100_000u32).map(|i| (i * 7) as u8).collect();
    redis.send(format!("*3\r\n$3\r\nSET\r\n$1\r\nb\r\n${}\r\n", value.len()).as_bytes()).await;
    redis.send(&value).await;
    redis.send(b"\r\n").await;
    assert_eq!(redis.read_reply().await, "+OK");
    assert_eq!(redis.call("GET b").await, format!("\"{}\"", value.escape_ascii()));
}
