//! The commands of a pipeline take effect in order and fail individually, in any number of groups.

use futures_util::future::join_all;
use quorate_api::error::Result;
use quorate_api::types::OperationState;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Acknowledge, Completed, Order, Read, RequestContext, Stop, WriteOk};
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Condition, Get, Incr, Rejection, Rename, Reply, Txn};
use quorate_state::map::ValuePart;

use super::fakes::{SingleNode, key, within};
use super::harness;
use super::harness::{LONG, TestCluster};
use super::txn::one_of_each_group;
use crate::ClusterNode;

fn incr(key: &Key) -> Command {
    Command::Incr(Incr { key: key.clone(), by: 1, init: Some(0), ttl_ms: None, condition: Condition::None })
}

fn get(key: &Key) -> Command {
    Command::Get(Get::full(key.clone()))
}

fn set(key: &Key, value: impl Into<bytes::Bytes>) -> Command {
    harness::set(std::str::from_utf8(key.user_key()).unwrap(), value)
}

fn multi(commands: Vec<Command>) -> Command {
    Command::Txn(Txn::new(Vec::new(), commands))
}

/// Returns another key in the slot of `other`.
fn beside(other: &Key, name: &str) -> Key {
    key(&format!("{{{}}}{name}", other.user_key().escape_ascii()))
}

async fn pipeline(node: &ClusterNode, commands: &[Command]) -> Vec<Result<WriteOk>> {
    node.write_pipeline(
        commands,
        Order::Pipeline,
        Acknowledge::AfterCommit,
        RequestContext::internal(within(LONG)),
    )
    .await
    .results
}

/// Executes all commands, resubmitting those that were cut off.
async fn replies(node: &ClusterNode, commands: &[Command]) -> Vec<Reply> {
    let mut replies = Vec::new();
    while replies.len() < commands.len() {
        let results = pipeline(node, &commands[replies.len()..]).await;
        assert!(!results.is_empty());
        replies.extend(results.into_iter().map(|result| result.unwrap().reply));
    }
    replies
}

async fn counter(node: &ClusterNode, key: &Key) -> usize {
    let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::Full);
    let found = node.read(read, RequestContext::internal(within(LONG))).await.unwrap().entry;
    found.map_or(0, |entry| std::str::from_utf8(&entry.value).unwrap().parse().unwrap())
}

fn describe(reply: &Reply) -> String {
    match reply {
        Reply::Found(found) => {
            found.as_ref().map_or("nil".into(), |entry| entry.value.escape_ascii().to_string())
        }
        Reply::Many(replies) => format!("[{}]", replies.iter().map(describe).collect::<Vec<_>>().join(" ")),
        Reply::Rejected(_) => "rejected".into(),
        _ => "ok".into(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn pipelines_keep_their_order_beside_locks_and_slot_migrations() {
    const ROUNDS_MIN: usize = 10;
    let cluster = TestCluster::start().await;
    let keys = one_of_each_group(cluster.at(1));
    // Another client keeps locking the first key, so that the later ones could overtake it.
    let ordered = [keys[1].clone(), beside(&keys[1], "next"), keys[2].clone(), keys[0].clone()];
    let locking = multi(vec![get(&ordered[0]), incr(&beside(&keys[2], "other"))]);
    let locker = cluster.at(2).clone();
    let locker = tokio::spawn(async move {
        loop {
            locker.write(locking.clone(), RequestContext::internal(within(LONG))).await.unwrap();
        }
    });
    let reader = cluster.at(3).clone();
    let observed = ordered.clone();
    let reader = tokio::spawn(async move {
        loop {
            // Read the counters in reverse order. None may be lower than that of a later command.
            let mut later = 0;
            for key in observed.iter().rev() {
                let count = counter(&reader, key).await;
                assert!(count >= later, "a later command was visible before that on {key:?}");
                later = count;
            }
        }
    });
    let node = cluster.at(1);
    let slot = ordered[0].slot();
    let moving = node.migration().move_slots((slot, slot), 1).await.unwrap();
    let migration = node.clone();
    let migration = tokio::spawn(async move { migration.operations().wait(&moving.id, within(LONG)).await });
    let commands: Vec<Command> = ordered.iter().map(incr).collect();
    let mut rounds = 0;
    while rounds < ROUNDS_MIN || !migration.is_finished() {
        replies(node, &commands).await;
        rounds += 1;
    }
    assert_eq!(migration.await.unwrap().unwrap().state, OperationState::Done);
    for task in [reader, locker] {
        task.abort();
        let ended: std::result::Result<(), _> = task.await;
        assert!(ended.unwrap_err().is_cancelled());
    }
    for key in &ordered {
        assert_eq!(counter(node, key).await, rounds);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_commands_see_earlier_ones_and_fail_individually() {
    let single = SingleNode::start().await;
    let keys = one_of_each_group(&single.node);
    let a = &keys[0];
    let b = &keys[1];
    let c = &keys[2];
    let unmet = Txn::new(vec![(a.clone(), Condition::Absent)], vec![set(b, "lost")]);
    let script = [
        (get(c), "nil"),
        (set(a, "text"), "ok"),
        (incr(b), "ok"),
        (incr(a), "rejected"),
        (multi(vec![incr(c), incr(a), get(b)]), "[ok rejected 1]"),
        (Command::Txn(unmet), "rejected"),
        (get(b), "1"),
        (Command::Rename(Rename { from: a.clone(), to: c.clone(), if_absent: false }), "ok"),
        (get(a), "nil"),
        (get(c), "text"),
        (get(b), "1"),
    ];
    let (commands, expected): (Vec<_>, Vec<_>) = script.into_iter().unzip();
    let replies = replies(&single.node, &commands).await;
    assert_eq!(replies.iter().map(describe).collect::<Vec<_>>(), expected);
    assert_eq!(replies[3], Reply::Rejected(Rejection::NotANumber));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_replies_cut_off_a_suffix_that_has_not_taken_effect() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let keys = one_of_each_group(node);
    for key in &keys {
        node.write(set(key, vec![b'x'; 1 << 20]), RequestContext::internal(within(LONG))).await.unwrap();
    }
    let count = beside(&keys[0], "count");

    // The reads would return 64 MiB, which exceeds the limit on a pipeline's replies.
    let commands: Vec<Command> =
        keys.iter().cycle().take(64).flat_map(|key| [incr(&count), get(key)]).collect();
    let Completed { results, stop } = node
        .write_pipeline(
            &commands,
            Order::Pipeline,
            Acknowledge::AfterCommit,
            RequestContext::internal(within(LONG)),
        )
        .await;
    let executed = results.len();
    assert!((1..commands.len()).contains(&executed), "{executed}");
    assert!(
        results
            .iter()
            .all(|result| result.as_ref().is_ok_and(|done| !matches!(done.reply, Reply::Rejected(_))))
    );
    assert_eq!(stop, Some(Stop::Limit));

    // Every other command is an increment, and only those with a result may have taken effect.
    assert_eq!(counter(node, &count).await, executed.div_ceil(2));
}

/// Separate transactions on a common key would need several log entries each.
#[tokio::test]
async fn concurrent_pipelines_on_a_hot_key_share_their_entries() {
    const CLIENTS: usize = 32;
    // On a busy machine, a combined transaction may time out.
    const ATTEMPTS: usize = 10;
    let single = SingleNode::start().await;
    let node = &single.node;
    let keys = one_of_each_group(node);
    let commands: Vec<Command> = keys.iter().map(incr).collect();
    let entries = || -> u64 {
        single.control().storage.data_groups().filter_map(|group| group.status().view(false).applied).sum()
    };
    for attempt in 1..=ATTEMPTS {
        let before = entries();
        join_all((0..CLIENTS).map(|_| replies(node, &commands))).await;
        let used = entries() - before;
        for key in &keys {
            assert_eq!(counter(node, key).await, attempt * CLIENTS);
        }
        if used < CLIENTS as u64 / 2 {
            return;
        }
    }
    panic!("the pipelines never shared a transaction");
}

#[tokio::test]
async fn pipeline_commits_while_another_one_waits_for_a_latched_key() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let keys = one_of_each_group(node);
    let blocked: Vec<Command> = keys.iter().map(incr).collect();
    let free: Vec<Command> = keys.iter().map(|key| incr(&beside(key, "free"))).collect();

    // Writes to the latched key wait until `latches` is dropped.
    let latches = node.latch(&keys[..1], within(LONG)).await.unwrap();
    let other = async {
        replies(node, &free).await;
        assert_eq!(counter(node, &keys[2]).await, 0);
        drop(latches);
    };
    tokio::join!(replies(node, &blocked), other);
    assert_eq!(counter(node, &keys[2]).await, 1);
}

/// Separate transactions on the same keys would commit one after the other, within one deadline.
#[tokio::test]
async fn many_cross_group_writes_share_their_entries_in_an_unordered_pipeline() {
    const WRITES: usize = 100;
    let single = SingleNode::with(|config| config.ordered_pipelines = false).await;
    let node = &single.node;
    let keys = one_of_each_group(node);
    let entries = || -> u64 {
        single.control().storage.data_groups().filter_map(|group| group.status().view(false).applied).sum()
    };
    let commands = vec![multi(vec![incr(&keys[0]), incr(&keys[1])]); WRITES];
    let before = entries();
    replies(node, &commands).await;
    let used = entries() - before;
    assert!(used < WRITES as u64, "{used}");
    assert_eq!(counter(node, &keys[1]).await, WRITES);
}

#[tokio::test]
async fn unordered_pipeline_with_reads_takes_one_entry_in_each_group() {
    let single = SingleNode::with(|config| config.ordered_pipelines = false).await;
    let node = &single.node;
    let keys = one_of_each_group(node);
    let entries = || -> u64 {
        single.control().storage.data_groups().filter_map(|group| group.status().view(false).applied).sum()
    };
    let steps = [get, incr, get, incr, get];
    let commands: Vec<Command> = steps.iter().flat_map(|step| keys.iter().map(step)).collect();
    // A group's first write waits for its election.
    replies(node, &keys.iter().map(incr).collect::<Vec<_>>()).await;
    let before = entries();
    let described: Vec<String> = replies(node, &commands).await.iter().map(describe).collect();
    assert_eq!(described.join(" "), "1 1 1 ok ok ok 2 2 2 ok ok ok 3 3 3");
    assert_eq!(entries() - before, keys.len() as u64);
}

#[tokio::test]
async fn large_replies_do_not_interrupt_an_unordered_pipeline() {
    const READS: usize = 40;
    let single = SingleNode::with(|config| config.ordered_pipelines = false).await;
    let keys = one_of_each_group(&single.node);
    let mut commands = vec![set(&keys[0], vec![7; 1 << 20])];
    commands.extend(vec![get(&keys[0]); READS]);
    commands.push(incr(&keys[1]));
    let results = pipeline(&single.node, &commands).await;
    assert_eq!(results.iter().flatten().count(), commands.len());
    assert!(results.iter().flatten().map(|ok| ok.reply.data_bytes()).sum::<usize>() >= READS << 20);
    assert_eq!(counter(&single.node, &keys[1]).await, 1);
}
