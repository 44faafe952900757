//! Tests of proposals at followers and deposed leaders: a rejected proposal is never applied.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{BatchBuilder, CommandBatch};
use raft_store::types::{LeaderId, TypeConfig};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::{Group, ProposeError};

/// Proposals by the key each of them writes, and how they ended.
type Outcomes = Arc<Mutex<Vec<(String, Result<(), ProposeError>)>>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn proposal_at_a_follower_is_not_appended() {
    let rig = TestGroup::three().await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("before", 1)).await;
    for follower in rig.others(&[leader]) {
        let refused = soon(propose(&rig.at(follower), set("refused", follower))).await;
        assert!(matches!(refused, Err(ProposeError::NotLeader(_))), "{refused:?}");
    }
    rig.write(&VOTERS, set("behind", 1)).await;
    rig.converged(&VOTERS).await;

    // This shows that the search of the logs, on which `assert_nowhere` relies, finds keys at all.
    assert_eq!(rig.nodes_with_key("behind").len(), 3, "the log is searched in vain");
    rig.assert_nowhere("refused");
}

/// The batcher relies on openraft returning `ForwardToLeader` only for entries that it did not append.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn openraft_appends_nothing_that_it_forwards() {
    let rig = TestGroup::three().await;
    let old = rig.leader().await;
    let transferee = rig.others(&[old])[0];
    let outdated = rig.at(old).leadership.current().unwrap();
    rig.at(old).members().transfer_to(transferee, Instant::now() + LONG).await.unwrap();
    rig.at(transferee).members().transfer_to(old, Instant::now() + LONG).await.unwrap();
    until("the old leader leads again", || rig.at(old).leads()).await;
    for (node, name) in [(old, "outdated-leadership"), (transferee, "at-a-follower")] {
        let refused = written_as(&rig.at(node), outdated, name).await;
        let forwarded = matches!(refused, Ok(Err(ClientWriteError::ForwardToLeader(_))));
        assert!(forwarded, "{name}: {refused:?}");
    }
    rig.write(&VOTERS, set("behind", 1)).await;
    rig.converged(&VOTERS).await;
    for name in ["outdated-leadership", "at-a-follower"] {
        rig.assert_nowhere(name);
    }
}

/// Writes a key directly through openraft, on the condition that the replica's leadership is `leader`.
async fn written_as(
    group: &Group,
    leader: LeaderId,
    name: &str,
) -> Result<ClientWriteResult<TypeConfig>, oneshot::error::RecvError> {
    let (complete, outcome) = oneshot::channel();
    let responder = raft_store::Callback::new(|result| drop(complete.send(result)));
    group.leadership.raft.write(entry(name)).with_leader(leader).responder(responder).await.unwrap();
    soon(outcome).await
}

fn entry(name: &str) -> CommandBatch {
    let mut packer = BatchBuilder::new();
    packer.push(&set(name, 1));
    packer.finish(GroupTime::from_ms(1), UnixTime::from_ms(1))
}

/// A partitioned leader cannot know the outcome of what it appended. What it rejects after stepping down was
/// not appended.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn partitioned_leader_reports_appended_proposals_as_unknown() {
    let rig = TestGroup::three().await;
    let cut_off = rig.leader().await;
    rig.write(&VOTERS, set("before", 1)).await;
    rig.isolate(cut_off);
    let mut proposals = Vec::new();
    let others = rig.others(&[cut_off]);
    // Proposals keep arriving while the other nodes elect a leader: some before the old leader notices, and
    // some after.
    for number in 0..u32::MAX {
        let group = rig.at(cut_off);
        let name = format!("lost-{number:04}");
        proposals
            .push((name.clone(), tokio::spawn(async move { soon(propose(&group, set(&name, 1))).await })));
        pass(Duration::from_millis(5)).await;
        if others.iter().any(|&node| rig.at(node).leads()) {
            break;
        }
    }
    rig.write(&others, set("meanwhile", 1)).await;
    rig.heal();
    let mut unknown = 0;
    let mut refused = Vec::new();
    for (name, proposal) in proposals {
        match proposal.await.unwrap() {
            Err(ProposeError::NotLeader(_)) => refused.push(name),
            Err(ProposeError::Unknown(_)) => unknown += 1,
            other => panic!("{name}: unexpected outcome: {other:?}"),
        }
    }
    rig.write(&VOTERS, set("behind", 1)).await;
    rig.converged(&VOTERS).await;
    assert!(unknown > 0, "nothing was on its way when the leader was cut off");
    for name in refused {
        rig.assert_nowhere(&name);
    }
}

/// The leadership moves repeatedly while every node proposes. An acknowledged proposal is applied, a
/// refused one is not, and none is applied twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn outcomes_are_accurate_across_leadership_transfers() {
    const ROUNDS: usize = 8;
    let rig = Arc::new(TestGroup::three().await);
    let outcomes = Outcomes::default();
    let proposers: Vec<_> = VOTERS
        .into_iter()
        .map(|node| tokio::spawn(keep_proposing(rig.clone(), node, outcomes.clone())))
        .collect();
    for _ in 0..ROUNDS {
        let leader = rig.leader().await;
        let transferee = VOTERS[(leader as usize) % VOTERS.len()];
        // The transfer may fail if the leader was deposed in the meantime.
        let _ = rig.at(leader).members().transfer_to(transferee, Instant::now() + rig.lease()).await;
    }
    for proposer in &proposers {
        proposer.abort();
    }
    rig.write(&VOTERS, set("behind", 1)).await;
    rig.converged(&VOTERS).await;
    let outcomes = std::mem::take(&mut *outcomes.lock());
    assert!(outcomes.iter().any(|(_, outcome)| outcome.is_ok()), "nothing was written meanwhile");
    for (name, outcome) in outcomes {
        let lookups = rig.read(&VOTERS, &name).await;
        match outcome {
            Ok(()) => assert_eq!(value(&lookups).as_deref(), Some("x"), "{name}: acknowledged"),
            Err(ProposeError::NotLeader(_)) => rig.assert_nowhere(&name),
            Err(_) => assert_ne!(value(&lookups).as_deref(), Some("xx"), "{name}: applied twice"),
        }
    }
}

async fn keep_proposing(rig: Arc<TestGroup>, node: NodeId, outcomes: Outcomes) {
    for number in 0..u32::MAX {
        let name = format!("moving-{node}-{number:04}");
        let outcome = propose(&rig.at(node), append(&name, "x")).await.map(drop);
        outcomes.lock().push((name, outcome));
        pass(Duration::from_millis(5)).await;
    }
}
