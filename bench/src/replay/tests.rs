//! Tests of `replay`, against a fake server that never evicts.

use std::collections::HashMap;

use clap::Parser;
use quorate_test_resp::push_bulk;
use tokio::net::TcpListener;

use super::*;

fn parsed(flags: &str) -> ReplayArguments {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: ReplayArguments,
    }
    Line::parse_from(["replay"].into_iter().chain(flags.split_whitespace())).arguments
}

/// Serves `GET` and `SET` on one connection, and refuses to store more than `keys_max` keys.
async fn serve(listener: TcpListener, keys_max: usize) {
    let mut connection = Connection::new(listener.accept().await.unwrap().0);
    let mut values: HashMap<Vec<u8>, Vec<u8>> = HashMap::new();
    while let Ok(Value::Array(command)) = connection.read_reply().await {
        let mut reply = Vec::new();
        match &command[1..] {
            [Value::Bulk(key)] => match values.get(key) {
                Some(value) => push_bulk(value, &mut reply),
                None => reply.extend(b"$-1\r\n"),
            },
            [Value::Bulk(key), Value::Bulk(value)] if values.len() < keys_max => {
                values.insert(key.clone(), value.clone());
                reply.extend(b"+OK\r\n");
            }
            _ => reply.extend(b"-OOM the cache is full\r\n"),
        }
        connection.send(&reply).await.unwrap();
    }
}

async fn replay_trace(keys: &[u32], keys_max: usize, flags: &str) -> anyhow::Result<Counts> {
    let trace = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&trace, keys.iter().flat_map(|key| key.to_be_bytes()).collect::<Vec<_>>()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut arguments = parsed(&format!("--endpoint {} {flags}", listener.local_addr().unwrap()));
    arguments.trace = Some(trace.path().to_owned());

    tokio::spawn(serve(listener, keys_max));
    measure(&arguments).await
}

#[tokio::test]
async fn only_first_reads_miss_and_the_warmup_is_not_counted() {
    let counts = replay_trace(&[1, 2, 1, 3, 3, 3, 4, 2], 10, "--warmup 2 --value-size 10").await.unwrap();
    assert_eq!((counts.reads, counts.hits), (6, 4));
    assert_eq!((counts.read_bytes, counts.hit_bytes), (60, 40));
}

#[tokio::test]
async fn a_refused_write_fails_the_run() {
    let error = replay_trace(&[1, 2, 3], 2, "").await.unwrap_err();
    assert_eq!(error.to_string(), "SET key:000000000003 with 300 bytes failed: -OOM the cache is full");
}

#[test]
fn keys_keep_their_sizes_and_unread_keys_are_new() {
    let arguments = parsed("--keys 2000 --requests 20000 --large-ratio 0.1 --unread-ratio 0.05");
    let mut read = HashMap::new();
    let mut unread = HashMap::new();
    for request in workload::requests(&arguments).unwrap() {
        match request {
            Request::Read(item) => assert_eq!(*read.entry(item.key).or_insert(item), item),
            Request::Write(item) => assert_eq!(unread.insert(item.key, item), None),
        }
    }

    let large = read.values().filter(|item| item.value_bytes == 50_000).count();
    assert!((160..240).contains(&large), "{large} large keys");
    assert!((900..1100).contains(&unread.len()), "{} unread keys", unread.len());
    assert!(unread.values().all(|item| item.value_bytes == 50_000 && !read.contains_key(&item.key)));
}
