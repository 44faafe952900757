//! Values that could not be loaded from a snapshot are rejected on write, and reported if a bug has stored
//! one.

use std::process::Command as ProcessCommand;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::RequestContext;
use quorate_primitives::codec::Decoder;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Condition, Expiry, Set, content};
use tokio::time::Instant;

use crate::support::{Cluster, Namespace, Redis};

/// A stream whose last ID, 1-0, is below its top entry, 5-1.
const INVALID_STREAM: &str = "130110000000000000000500000000000000011f1f0000000b000101000100010001000100010001010181660281760206\
                              01ff0101010501000001000a00431c8e0fb71f04cb";

fn restore(key: &str, payload: &[u8]) -> Vec<u8> {
    let head = format!("*4\r\n$7\r\nRESTORE\r\n${}\r\n{key}\r\n$1\r\n0\r\n${}\r\n", key.len(), payload.len());
    [head.as_bytes(), payload, b"\r\n"].concat()
}

/// Returns the payload of a list with one element of about 16 MiB, compressed to 190 KB.
fn compressed_list() -> Vec<u8> {
    const COPIES: u32 = 63_000;

    // In LZF, `[0, b'x']` is one literal byte, and `[0xe0, 255, 0]` repeats the previous byte 264 times.
    let packed = [vec![0, b'x'], [0xe0, 255, 0].repeat(COPIES as usize)].concat();

    // In RDB, `0x80` precedes a 32-bit length.
    let lengths =
        [packed.len() as u32, 1 + 264 * COPIES].map(|len| [&[0x80][..], &len.to_be_bytes()].concat());

    // These bytes are the type (list), the number of elements, and the marker of an LZF string.
    with_trailer([&[1, 1, 0xc3][..], &lengths.concat(), &packed].concat())
}

/// Appends the RDB version and the checksum of a `RESTORE` payload.
pub(crate) fn with_trailer(mut payload: Vec<u8>) -> Vec<u8> {
    payload.extend([9, 0]);
    // Redis's CRC-64, bit by bit.
    let mut crc = 0_u64;
    for byte in &payload {
        crc ^= u64::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ ((crc & 1) * 0x95ac_9329_ac4b_c9b5);
        }
    }
    payload.extend(crc.to_le_bytes());
    payload
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

/// Stores a set with a duplicate member, as only a bug could.
async fn store_invalid_set(cluster: &Cluster, name: &str) -> Key {
    // The bytes are the tags of a collection and a set, the number of members, their total length, and
    // twice the encoded member `a`.
    let encoded = Bytes::from_static(&[5, 2, 2, 6, 2, 1, b'a', 2, 1, b'a']);
    let key = Key::new(0, name.as_bytes()).unwrap();
    let content = content(&mut Decoder::new(encoded)).unwrap();
    let expiry = Expiry::Never;
    let condition = Condition::None;
    let set = Set { key: key.clone(), value: Bytes::new(), content, expiry, condition };
    cluster.servers[0].node.write(Command::Set(set), RequestContext::internal(deadline())).await.unwrap();
    key
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_a_stream_whose_last_id_is_below_its_top_entry() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    let byte = |at| u8::from_str_radix(&INVALID_STREAM[at..at + 2], 16).unwrap();
    let payload: Vec<u8> = (0..INVALID_STREAM.len()).step_by(2).map(byte).collect();
    redis.send(&restore("st", &payload)).await;
    assert_eq!(
        redis.read_reply().await,
        "-ERR Bad data format: invalid stream: its last ID is below its top entry"
    );
    assert_eq!(redis.call("EXISTS st").await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_discarded_once_its_restored_values_exceed_the_limit() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let payload = compressed_list();
    assert_eq!(redis.call("MULTI").await, "+OK");

    // The commands are small enough to be queued, but their values expand to 95 MiB, and the limit is 65
    // MiB.
    for _ in 0..6 {
        redis.send(&restore("list", &payload)).await;
        assert_eq!(redis.read_reply().await, "+QUEUED");
    }
    let reply = redis.call("EXEC").await;
    assert!(reply.starts_with("-EXECABORT") && reply.contains("exceed the limit"), "{reply}");
    assert_eq!(redis.call("EXISTS list").await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_verify_names_a_key_whose_value_is_invalid() {
    let cluster = Cluster::single().await;
    let directory = quorate_test_dir::tempdir().unwrap();
    store_invalid_set(&cluster, "broken").await;
    let backup = |action: &str| {
        let mut command = ProcessCommand::new(env!("CARGO_BIN_EXE_quorate"));
        command.arg(format!("--endpoint={}", cluster.servers[0].http)).args(["backup", action]);
        command.arg(directory.path()).output().unwrap()
    };
    assert!(backup("create").status.success());
    let verified = backup("verify");
    let error = String::from_utf8_lossy(&verified.stderr);
    assert!(
        !verified.status.success() && error.contains("key \"broken\" in namespace 0: invalid set"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_snapshot_is_taken_until_an_invalid_key_is_deleted() {
    let cluster = Cluster::single().await;
    let key = store_invalid_set(&cluster, "broken").await;
    let node = &cluster.servers[0].node;
    let group = node.group_of(&key).unwrap();
    let error = node.snapshot(group, deadline()).await.unwrap_err().to_string();
    assert!(error.contains("key \"broken\" in namespace 0: invalid set"), "{error}");
    assert_eq!(Redis::connect(cluster.servers[0].resp).await.call("DEL broken").await, ":1");
    assert!(node.snapshot(group, deadline()).await.unwrap().is_some());
}
