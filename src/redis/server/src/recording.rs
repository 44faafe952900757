//! Compares the messages between the Redis servers of two nodes with their [recording](quorate_recording).
//! They are the bodies of the node's services for scripts and Pub/Sub.

use std::time::Duration;

use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::RespVersion;
use quorate_node::{KeyEventBatch, KeyEventPosition, KeyNotification};
use quorate_primitives::key::Key;
use quorate_recording::{Recording, json, show};

use crate::command_table::TopicKind;
use crate::commit_order::{Message, encode_announcement, encode_delivery};
use crate::scripting::forward::{ForwardRequest, ForwardedStep, put_replies};
use crate::server::pubsub::{encode_key_events, encode_publish};

fn scripts(recording: &mut Recording) {
    let script = json!({"Script": {
        "is_read_only": true, "sha": "hash", "text": "return 1", "function": ["name", false], "keys": ["key"],
        "arguments": ["argument"]
    }});
    let tag = json!({
        "id": {"sender": {"node": 3, "incarnation": 99}, "sequence": 12}, "acknowledged_below": 9,
        "acknowledged": [10]
    });
    let request = json!({
        "user": 1, "users_version": 2, "namespace": 7, "is_resp3": true, "timeout_ms": 300,
        "proposal": [4, tag], "steps": [script]
    });
    recording.binary::<ForwardRequest>("SCRIPT request", &[request]);
    recording.binary::<ForwardedStep>("SCRIPT step", &[script, json!({"Command": ["sort", ["key"]]})]);

    let mut replies = Vec::new();
    put_replies(&mut replies, &[Value::OK, Value::Int(5)], RespVersion::Resp3);
    recording.case("SCRIPT response", "two replies", show(&replies));
    recording.constants(include_str!("scripting/forward.rs"), "u8");
}

fn pubsub(recording: &mut Recording) {
    for (name, is_shard) in [("channel", false), ("shard channel", true)] {
        recording.case("BROADCAST publish", name, show(&encode_publish(is_shard, b"channel", b"text")));
    }

    let key = Key::new(7, b"key").unwrap();
    let position = |index| KeyEventPosition { term: 2, index, number: 3 };
    let event = KeyNotification {
        position: position(9),
        key: key.clone(),
        message: ("channel".into(), "del".into()),
    };
    let batch = KeyEventBatch { group: 4, previous: position(8), is_after_loss: true, events: vec![event] };
    recording.case("BROADCAST keyspace events", "one event", show(&encode_key_events(&batch)));

    let messages = [Message { is_shard: true, channel: "channel".into(), text: "text".into() }];
    let delivery = encode_delivery(5, &[1, 2], &[300], &messages, Duration::from_millis(1500));
    recording.case("BROADCAST announcement", "one key", show(&encode_announcement(5, 2, &[key].into())));
    recording.case("BROADCAST delivery", "one message", show(&delivery));

    let kinds = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard].map(|kind| kind as u8);
    recording.case("PUBSUB_QUERY request", "channel, pattern and shard channel", show(&kinds));
    recording.constants(include_str!("server/pubsub.rs"), "u8");
    recording.constants(include_str!("commit_order/mod.rs"), "u8");
}

#[test]
fn each_redis_server_message_matches_its_recording() {
    let mut recording = Recording::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/messages.txt"));
    scripts(&mut recording);
    pubsub(&mut recording);
    recording.check();
}
