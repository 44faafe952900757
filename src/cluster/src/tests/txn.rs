//! Cross-group writes and reads are atomic, even when nodes fail.

use std::time::Duration;

use quorate_config::read_consistency::Consistency;
use quorate_group::Batch;
use quorate_node::{Read, RequestContext};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_primitives::time::{ClusterTime, GroupTime};
use quorate_state::command::{
    Abort, AcquireSlots, Branch, Command, Condition, CopySlots, Finish, Get, Incr, Prepare, Rejection,
    ReleaseSlots, Rename, Reply, Txn, TxnId,
};
use quorate_state::map::{SlotSet, ValuePart};

use super::fakes::{SingleNode, key, within};
use super::harness;
use super::harness::{LONG, TestCluster};
use crate::ClusterNode;

/// One key of each group, in ascending order of the groups.
pub(super) fn one_of_each_group(node: &ClusterNode) -> Vec<Key> {
    let groups = 1..=3;
    let first = |group: GroupId| {
        (0..).map(|n| key(&format!("key:{n}"))).find(|key| node.group_of(key).unwrap() == group).unwrap()
    };
    groups.map(first).collect()
}

pub(super) fn set(key: &Key, value: &str) -> Command {
    harness::set(std::str::from_utf8(key.user_key()).unwrap(), value.to_owned())
}

fn txn(watched: &[(&Key, Condition)], commands: Vec<Command>) -> Txn {
    Txn::new(watched.iter().map(|(key, condition)| ((*key).clone(), *condition)).collect(), commands)
}

/// Reads the keys' values at a single point in time.
async fn values(node: &ClusterNode, keys: &[Key]) -> Vec<Option<String>> {
    let read = |key: &Key| Read {
        key: key.clone(),
        consistency: Consistency::Linearizable,
        max_staleness: None,
        part: ValuePart::Full,
    };
    let found = node
        .read_consistent(&keys.iter().map(read).collect::<Vec<_>>(), RequestContext::internal(within(LONG)))
        .await;
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
    found.into_iter().map(|found| found.unwrap().entry.map(|entry| text(&entry.value))).collect()
}

/// Returns the expected result of `values`, where "" stands for a missing key.
fn some(values: &[&str]) -> Vec<Option<String>> {
    values.iter().map(|value| Some((*value).to_owned()).filter(|value| !value.is_empty())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_commits_in_all_groups_or_none() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let keys = one_of_each_group(node);
    let write_all = |value: &str| keys.iter().map(|key| set(key, value)).collect::<Vec<_>>();
    let absent = keys.iter().map(|key| (key, Condition::Absent)).collect::<Vec<_>>();
    let done = harness::write(node, Command::Txn(txn(&absent, write_all("one")))).await.unwrap();
    assert!(matches!(&done.reply, Reply::Many(replies) if replies.len() == 3), "{done:?}");
    assert_eq!(values(node, &keys).await, some(&["one", "one", "one"]));
    // Whichever group's condition fails, nothing changes.
    for key in &keys {
        let refused = txn(&[(key, Condition::Absent)], write_all("two"));
        let done = harness::write(node, Command::Txn(refused)).await.unwrap();
        assert!(matches!(done.reply, Reply::Rejected(Rejection::VersionMismatch { .. })), "{done:?}");
    }
    assert_eq!(values(node, &keys).await, some(&["one", "one", "one"]));
    // Replies come in the order of the commands.
    let get = |key: &Key| Command::Get(Get::full(key.clone()));
    let mixed = vec![get(&keys[2]), set(&keys[0], "zero"), get(&keys[0]), get(&keys[1])];
    let Reply::Many(replies) = harness::write(node, Command::Txn(txn(&[], mixed))).await.unwrap().reply
    else {
        panic!("the transaction did not commit")
    };
    let found = |reply: &Reply| match reply {
        Reply::Found(Some(entry)) => String::from_utf8(entry.value.to_vec()).unwrap(),
        other => format!("{other:?}").split('(').next().unwrap().to_owned(),
    };
    assert_eq!(replies.iter().map(found).collect::<Vec<_>>(), ["one", "Written", "zero", "one"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rename_and_branch_work_across_groups() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let keys = one_of_each_group(node);
    harness::write(node, set(&keys[0], "value")).await.unwrap();
    let rename = |from: &Key, to: &Key, if_absent| {
        Command::Rename(Rename { from: from.clone(), to: to.clone(), if_absent })
    };
    let done = harness::write(node, rename(&keys[0], &keys[1], false)).await.unwrap();
    assert!(matches!(done.reply, Reply::Written(_)), "{done:?}");
    assert_eq!(values(node, &keys).await, some(&["", "value", ""]));
    let missing = harness::write(node, rename(&keys[0], &keys[2], false)).await.unwrap();
    assert_eq!(missing.reply, Reply::Rejected(Rejection::Missing));
    // Within a transaction, a command finds what those before it did.
    let steps =
        vec![set(&keys[0], "new"), rename(&keys[0], &keys[2], true), rename(&keys[1], &keys[0], true)];
    harness::write(node, Command::Txn(txn(&[], steps))).await.unwrap();
    assert_eq!(values(node, &keys).await, some(&["value", "", "new"]));

    let branch = |condition| {
        let compared = vec![(keys[0].clone(), Condition::Present), (keys[1].clone(), condition)];
        let then = vec![set(&keys[1], "then")];
        let otherwise = vec![set(&keys[2], "else")];
        Command::Branch(Branch { compared, then, otherwise })
    };

    // The first branch creates `keys[1]`, so the same condition fails the second time.
    for (condition, expected) in [(Condition::Absent, true), (Condition::Absent, false)] {
        let done = harness::write(node, branch(condition)).await.unwrap();
        let Reply::Branched { succeeded, replies } = done.reply else { panic!("{done:?}") };
        assert_eq!((succeeded, replies.len()), (expected, 1));
    }
    assert_eq!(values(node, &keys).await, some(&["value", "then", "else"]));
}

/// Clients on all nodes transfer money between accounts in all groups. Every consistent read finds the same
/// total, even after transfers that timed out.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn transfers_between_groups_keep_the_sum() {
    const ACCOUNTS: usize = 6;
    const TRANSFERS: usize = 40;
    let cluster = TestCluster::start().await;
    let accounts: Vec<Key> = (0..ACCOUNTS).map(|n| key(&format!("account:{n}"))).collect();
    let full = accounts.iter().map(|key| set(key, "100")).collect();
    harness::write(cluster.at(1), Command::Txn(txn(&[], full))).await.unwrap();
    let add = |key: &Key, by| {
        Command::Incr(Incr { key: key.clone(), by, init: None, ttl_ms: None, condition: Condition::None })
    };
    let movers = (1..=3).map(|id| {
        let node = cluster.at(id).clone();
        let accounts = accounts.clone();
        tokio::spawn(async move {
            let mut transferred = 0;
            for round in 0..TRANSFERS {
                let from = round % ACCOUNTS;
                let to = (round * 5 + id as usize) % ACCOUNTS;
                let transfer = txn(&[], vec![add(&accounts[from], -7), add(&accounts[to], 7)]);
                if let Ok(done) = harness::write(&node, Command::Txn(transfer)).await {
                    assert!(matches!(done.reply, Reply::Many(_)), "{done:?}");
                    transferred += 1;
                }
            }
            transferred
        })
    });
    let movers: Vec<_> = movers.collect();
    let mut reads = 0;
    while !movers.iter().all(|mover| mover.is_finished()) || reads == 0 {
        let balances = values(cluster.at(reads % 3 + 1), &accounts).await;
        let sum: i64 =
            balances.iter().map(|balances| balances.as_ref().unwrap().parse::<i64>().unwrap()).sum();
        assert_eq!(sum, 100 * ACCOUNTS as i64, "{balances:?}");
        reads += 1;
    }
    for mover in movers {
        assert!(mover.await.unwrap() > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_coordinator_keeps_a_prepared_transaction_from_being_aborted() {
    let single = SingleNode::start().await;
    let requests = &single.control().requests;
    let keys = one_of_each_group(&single.node);
    let slow = TxnId(1);
    let abandoned = TxnId(2);

    // While this guard lives, the node counts as the coordinator of `slow`. `abandoned` has none.
    let _active = requests.resolver.active.begin(slow);

    // The hash tag puts this key into the slot of `keys[0]`.
    let other = key(&format!("{{{}}}other", std::str::from_utf8(keys[0].user_key()).unwrap()));
    for (id, key) in [(slow, &keys[0]), (abandoned, &other)] {
        prepare(&single.node, id, key).await;
    }
    // This write waits until the later transaction is aborted, so the earlier one is overdue too.
    harness::write(&single.node, set(&other, "free")).await.unwrap();
    assert!(matches!(prepare(&single.node, slow, &keys[2]).await, Reply::Many(_)));
}

/// Prepares a write of "new" to a key, in a transaction of groups 1 and 3 that has no coordinator.
pub(super) async fn prepare(node: &ClusterNode, id: TxnId, key: &Key) -> Reply {
    let prepare = Prepare { participants: vec![1, 3], ..Prepare::lock(id, txn(&[], vec![set(key, "new")])) };
    let group = node.group_of(key).unwrap();
    let batch = Batch::new(&[Command::Prepare(prepare)]);
    node.control
        .requests
        .writer
        .write_group(group, batch, RequestContext::internal(within(LONG)))
        .await
        .unwrap()
        .replies
        .remove(0)
}

/// The coordinator fails either before or after the last prepare.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn groups_resolve_abandoned_transactions() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let keys = one_of_each_group(node);
    for (id, are_all_prepared) in [(TxnId(1), false), (TxnId(2), true)] {
        harness::write(node, set(&keys[0], "old")).await.unwrap();
        let active = node.control.requests.resolver.active.begin(id);
        prepare(node, id, &keys[0]).await;
        if are_all_prepared {
            prepare(node, id, &keys[2]).await;
        }
        drop(active);
        let expected = if are_all_prepared { ["new", "", "new"] } else { ["old", "", ""] };
        assert_eq!(values(node, &keys).await, some(&expected));
        if !are_all_prepared {
            assert_eq!(prepare(node, id, &keys[2]).await, Reply::Rejected(Rejection::Aborted));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contended_read_that_exceeds_a_transaction_fails_instead_of_tearing() {
    let single = SingleNode::start().await;
    let keys = one_of_each_group(&single.node);
    harness::write(&single.node, set(&keys[0], &"x".repeat(1 << 20))).await.unwrap();
    let consistency = Consistency::Linearizable;
    let part = ValuePart::Full;
    let read = |key: &Key| Read { key: key.clone(), consistency, max_staleness: None, part: part.clone() };

    // Each read returns 1 MiB, so in total they exceed the size limit of a transaction's reply.
    let mut reads = vec![read(&keys[0]); (quorate_primitives::limits::REPLY_BYTES_MAX >> 20) + 1];
    reads.push(read(&keys[1]));
    // This is the last step of a read whose keys keep changing.
    let results =
        single.control().requests.read_by_transaction(&reads, RequestContext::internal(within(LONG))).await;
    assert_eq!(results.len(), reads.len());
    for result in results {
        assert_eq!(result.unwrap_err().kind, quorate_api::error::ErrorKind::TooLarge);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latched_keys_wait_for_the_holder_and_other_keys_do_not() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let keys = one_of_each_group(node);

    // A latch reserves keys at their leaders: other writes to them wait until its holder has committed.
    let latches = node.latch(&keys[..2], within(LONG)).await.unwrap();
    harness::write(node, set(&keys[2], "free")).await.unwrap();
    let refused = node
        .write(set(&keys[0], "early"), RequestContext::internal(within(Duration::from_millis(100))))
        .await
        .unwrap_err();
    assert_eq!(refused.outcome, Some(quorate_primitives::outcome::Outcome::NotApplied));

    let own = txn(&[(&keys[0], Condition::Absent)], vec![set(&keys[0], "own"), set(&keys[1], "own")]);
    let (queued, committed) = tokio::join!(
        harness::write(node, set(&keys[0], "queued")),
        node.commit(own, Some(latches), None, RequestContext::internal(within(LONG)))
    );
    queued.unwrap();
    assert!(matches!(committed.unwrap().reply, Reply::Many(_)));
    assert_eq!(values(node, &keys).await, some(&["queued", "own", "free"]));
}

/// Increments each key in one transaction, if it is still as `found`.
fn increments(keys: &[Key], found: &[quorate_node::ReadOk]) -> Txn {
    let watched = keys.iter().cloned().zip(found.iter().map(|found| found.unchanged())).collect();
    Txn::new(watched, keys.iter().map(increment).collect())
}

fn increment(key: &Key) -> Command {
    Command::Incr(Incr { key: key.clone(), by: 1, init: None, ttl_ms: None, condition: Condition::None })
}

async fn read_all(node: &ClusterNode, keys: &[Key]) -> Vec<quorate_node::ReadOk> {
    let read = |key: &Key| Read::new(key.clone(), Consistency::Linearizable, ValuePart::Full);
    let found = node
        .read_consistent(&keys.iter().map(read).collect::<Vec<_>>(), RequestContext::internal(within(LONG)))
        .await;
    found.into_iter().map(Result::unwrap).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn latched_transactions_commit_beside_writers() {
    const ROUNDS: u64 = 12;
    let cluster = TestCluster::start().await;
    let keys = one_of_each_group(cluster.at(1));
    let zeros = keys.iter().map(|key| set(key, "0")).collect();
    harness::write(cluster.at(1), Command::Txn(txn(&[], zeros))).await.unwrap();
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..8 {
        let node = cluster.at(writer % 3 + 1).clone();
        let write = increment(&keys[writer as usize % 2]);
        writers.spawn(async move { while harness::write(&node, write.clone()).await.is_ok() {} });
    }
    let mut committed = 0;
    for round in 0..ROUNDS {
        let node = cluster.at(round % 3 + 1);
        let keys = &keys[..1 + round as usize % 2];
        let latches = node.latch(keys, within(LONG)).await.unwrap();
        let own = increments(keys, &read_all(node, keys).await);
        let done =
            node.commit(own, Some(latches), None, RequestContext::internal(within(LONG))).await.unwrap();
        committed += u64::from(matches!(done.reply, Reply::Many(_)));
    }
    writers.shutdown().await;
    // A change of leader may lose a latch, which costs one attempt.
    assert!(committed >= ROUNDS - 2, "{committed} of {ROUNDS} first attempts committed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn commit_is_validated_after_a_leader_change_ends_its_latch() {
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader(1).await;
    let node = cluster.at(leader % 3 + 1).clone();
    let keys = &one_of_each_group(&node)[..1];
    harness::write(&node, set(&keys[0], "0")).await.unwrap();
    let latches = node.latch(keys, within(LONG)).await.unwrap();
    let own = increments(keys, &read_all(&node, keys).await);
    cluster.stop(leader).await;
    // The read returns once there is a new leader.
    read_all(&node, keys).await;
    harness::write(&node, set(&keys[0], "7")).await.unwrap();
    let done = node.commit(own, Some(latches), None, RequestContext::internal(within(LONG))).await.unwrap();
    assert!(matches!(done.reply, Reply::Rejected(Rejection::VersionMismatch { .. })), "{done:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_in_a_backup_can_no_longer_be_aborted() {
    let single = SingleNode::start().await;
    let requests = &single.control().requests;
    let keys = one_of_each_group(&single.node);
    let id = TxnId(1);

    // While this guard lives, the transaction has a coordinator, so the groups do not resolve it
    // themselves.
    let _active = requests.resolver.active.begin(id);
    for key in [&keys[0], &keys[2]] {
        prepare(&single.node, id, key).await;
    }
    let _backup = single.node.backups().start(None, within(LONG)).await.unwrap();
    for group in [1, 3] {
        let abort = Batch::new(&[Command::Abort(Abort { id })]);
        let response =
            requests.writer.write_group(group, abort, RequestContext::internal(within(LONG))).await.unwrap();

        // `Done` means that nothing has changed. A successful abort replies `Decided(false)`.
        assert_eq!(response.replies, [Reply::Done]);
    }
}

/// The migration is interrupted after its commit, and the source resolves it before the destination reports
/// that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_does_not_reclaim_slots_that_the_destination_has_acquired() {
    let single = SingleNode::start().await;
    let requests = &single.control().requests;
    let apply = async |group, command: Command| {
        let response = requests
            .writer
            .write_group(group, Batch::new(&[command]), RequestContext::internal(within(LONG)))
            .await
            .unwrap();
        assert!(!matches!(response.replies[0], Reply::Rejected(_)), "{response:?}");
    };
    let keys = one_of_each_group(&single.node);
    // The groups must have their slots first.
    values(&single.node, &keys).await;
    let mut slots = SlotSet::none();
    slots.insert(keys[0].slot());
    let id = TxnId(1);

    // While this guard lives, the migration has a coordinator, so the groups do not resolve it themselves.
    let _active = requests.resolver.active.begin(id);

    // Migrate the slot from group 1 to group 2 by hand. With the largest `start_ms`, group 2 never rejects
    // the acquisition as too old.
    apply(2, Command::CopySlots(CopySlots { id, start: Some(slots.clone()), keys: Vec::new() })).await;
    apply(1, Command::ReleaseSlots(ReleaseSlots { id, coordinator: 2, slots: slots.clone() })).await;
    let acquire = AcquireSlots {
        namespace_epoch: 1,
        id,
        start_ms: GroupTime::MAX,
        from: 1,
        slots,
        version: 0,
        expired_requests_until_ms: ClusterTime::ZERO,
        removed: Vec::new(),
        keys: Vec::new(),
    };
    apply(2, Command::AcquireSlots(acquire)).await;
    let commits = requests.resolver.fetch_decision(id, &[2]).await.unwrap();
    apply(1, Command::Finish(Finish { id, commits })).await;
    let source = single.node.storage().replica(1).unwrap();
    assert!(!source.map().read().owned().1.contains(keys[0].slot()));
}
