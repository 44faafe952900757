//! The faults of regression tests, as scripts.
//!
//! A seed that once found a bug produces other events after any change to the code, and then passes without
//! testing anything. A script waits for the state that the bug needs, and fails if that state does not occur.

use std::io::ErrorKind;
use std::time::Duration;

use quorate_checker::history::{Consistency, Input};
use quorate_wal::testing::Fault as DiskFault;
use tokio::time::Instant;

use crate::clock::SECOND;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Script;
use crate::run::Run;
use crate::{liveness, request};

/// The only data group.
const GROUP: u32 = 1;
/// The time limit for each step, in ns.
const WITHIN_NS: u64 = 10 * SECOND;
/// The number of reads, and of writes, that arrive while the leader fails.
const REQUESTS: usize = 8;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the plan's script, if it has one, on machines that have just been started.
pub(crate) fn inject(run: &mut Run) -> Result<(), Violation> {
    match run.cluster.plan.script {
        Some(Script::FailedLeader) => fail_leader(run),
        Some(Script::LostCandidate) => lose_candidate(run),
        None => Ok(()),
    }
}

fn fail_leader(run: &mut Run) -> Result<(), Violation> {
    run.until("the cluster serves", WITHIN_NS, |cluster| {
        liveness::has_leaders(cluster) && cluster.all_ready()
    })?;
    let leader = run.cluster.leader_of(GROUP).expect("every group has a leader");
    let machine = &run.cluster.machines[&leader];
    machine.spawn(|node| async move {
        // The process exits at the end of this tick, so these requests cannot wait for a timer to start them.
        node.storage().failed().await;
        for _ in 0..REQUESTS {
            for input in
                [Input::Get(Consistency::Linearizable), Input::Set { value: "v".to_owned(), ttl_ms: None }]
            {
                tokio::spawn(request::execute(
                    node.clone(),
                    vec![("waiting".to_owned(), input)],
                    REQUEST_TIMEOUT,
                ));
            }
            tokio::task::yield_now().await;
        }
    });
    if run.cluster.seed.0.is_multiple_of(2) {
        machine.disk.fault_at(0, DiskFault::Fail(ErrorKind::Other));
        let write = vec![("failing".to_owned(), Input::Set { value: "v".to_owned(), ttl_ms: None })];
        machine.spawn(|node| async move { drop(request::execute(node, write, REQUEST_TIMEOUT).await) });
    } else {
        machine.snapshots.fail_write(0, ErrorKind::Other);
        machine
            .spawn(|node| async move { drop(node.snapshot(GROUP, Instant::now() + REQUEST_TIMEOUT).await) });
    }
    run.until("the failure stops the leader", WITHIN_NS, |cluster| !cluster.machines[&leader].is_up())
}

fn lose_candidate(run: &mut Run) -> Result<(), Violation> {
    run.until("two empty replicas have voted for the third", WITHIN_NS, |cluster| {
        candidate(cluster).is_some()
    })?;
    let candidate = candidate(&run.cluster).expect("the wait ends with a candidate");
    run.nemesis.destroy(&mut run.cluster, candidate);
    Ok(())
}

/// Returns the node for which all others have voted, if they have no log entry yet.
fn candidate(cluster: &Cluster) -> Option<u64> {
    cluster.machines.keys().copied().find(|&candidate| {
        cluster.machines.values().filter(|machine| machine.number != candidate).all(|machine| {
            machine.probe(GROUP).is_some_and(|replica| {
                replica.last.is_none() && replica.vote.0.term > 0 && replica.vote.0.node == candidate
            })
        })
    })
}
