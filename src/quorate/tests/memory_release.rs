//! Freed memory is returned to the operating system.

use crate::support::{Process, Redis, eventually, request};

/// The number of writes per pipeline, and of pipelines.
const WRITES: usize = 1000;
const ROUNDS: usize = 10;

/// The memory to return consists of the map's pages, the cached log entries, and what the allocator retains
/// of both.
#[tokio::test]
#[ignore = "memory: measures or fills the memory of a node"]
async fn flushall_returns_memory_to_the_os() {
    let server = Process::start();
    server.ready().await;
    let mut redis = Redis::connect(server.resp).await;
    let value = "x".repeat(10_000);

    // The baseline is the resident size after the first pipeline, not that of the empty node.
    let mut fresh = 0;
    for round in 0..ROUNDS {
        let sets = (0..WRITES).flat_map(|number| request(&format!("SET {round}:{number} {value}")));
        redis.send(&sets.collect::<Vec<u8>>()).await;
        for _ in 0..WRITES {
            assert_eq!(redis.read_reply().await, "+OK");
        }
        fresh = if round == 0 { server.resident_bytes() } else { fresh };
    }
    let full = server.resident_bytes();
    assert!(full > fresh + ROUNDS / 2 * WRITES * value.len(), "{fresh} bytes, then {full}");
    assert_eq!(redis.call("FLUSHALL").await, "+OK");
    eventually("the memory is returned to the OS", async || (server.resident_bytes() <= fresh).then_some(()))
        .await;
}

/// The keys that stay are spread over the heap, so only defragmentation can free whole memory pages.
#[tokio::test]
#[ignore = "memory: measures or fills the memory of a node"]
async fn deleting_most_keys_returns_their_memory_to_the_os() {
    const VALUE_BYTES: usize = 1500;
    const ROUNDS: usize = 40;
    let server = Process::start();
    server.ready().await;
    let mut redis = Redis::connect(server.resp).await;
    let value = "x".repeat(VALUE_BYTES);
    let mut pipeline = async |commands: Vec<String>, reply: &str| {
        redis.send(&commands.iter().flat_map(|command| request(command)).collect::<Vec<u8>>()).await;
        for _ in commands {
            assert_eq!(redis.read_reply().await, reply);
        }
    };

    let mut fresh = 0;
    for round in 0..ROUNDS {
        pipeline((0..WRITES).map(|number| format!("SET {round}:{number} {value}")).collect(), "+OK").await;
        fresh = if round == 0 { server.resident_bytes() } else { fresh };
    }
    for round in 0..ROUNDS {
        let deleted = (0..WRITES).filter(|number| number % 4 != 0);
        pipeline(deleted.map(|number| format!("DEL {round}:{number}")).collect(), ":1").await;
    }

    let allowed = fresh + ROUNDS * WRITES * VALUE_BYTES / 2;
    eventually("the gaps are closed", async || (server.resident_bytes() <= allowed).then_some(())).await;
    assert_eq!(redis.call("STRLEN 7:4").await, format!(":{VALUE_BYTES}"));
}
