//! A value that is staged in chunks is written in one step.

use bytes::Bytes;
use quorate_node::Requesters;
use quorate_node::deadline::Deadline;
use quorate_state::chunk::{Value, ValueWriter};
use quorate_state::command::{Command, Condition, Content, Expiry, Get, Reply, Set, StageStart};

use super::fakes::{SingleNode, key, within};
use super::harness;
use super::harness::LONG;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staged_value_is_written_by_one_command() {
    let single = SingleNode::start().await;
    let requests = &single.control().requests;
    let key = key("large");
    let group = single.node.group_of(&key).unwrap();
    let bytes: Bytes = (0..=u8::MAX).cycle().take(1_000).collect();

    // The value is sent in chunks of 64 bytes.
    let writer = || ValueWriter::new(Value::from(bytes.clone()), 64);

    let start = StageStart::Value { bytes: 1_000 };
    let staged = requests
        .writer
        .stage(group, start, writer(), &mut Deadline::new(within(LONG), LONG), Requesters::NONE)
        .await
        .unwrap();
    let get = || Command::Get(Get::full(key.clone()));
    assert_eq!(harness::write(&single.node, get()).await.unwrap().reply, Reply::Found(None));

    let set = Set {
        key: key.clone(),
        value: Bytes::new(),
        content: Content::Staged(staged.id),
        expiry: Expiry::Never,
        condition: Condition::None,
    };
    harness::write(&single.node, Command::Set(set)).await.unwrap();
    let found = harness::write(&single.node, get()).await.unwrap().reply;
    assert!(matches!(&found, Reply::Found(Some(entry)) if entry.value == bytes), "{found:?}");
}
