//! The faults of regression tests, as scripts.
//!
//! A seed that once found a bug produces other events after any change to the code, and then passes without testing
//! anything. A script waits for the state that the bug needs, and fails if that state does not occur.

use std::io::ErrorKind;
use std::time::Duration;

use quorate_checker::history::Input;
use tokio::time::{Instant, sleep};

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
        loop {
            let write = vec![("waiting".to_owned(), Input::Set { value: "v".to_owned(), ttl_ms: None })];
            tokio::spawn(request::execute(node.clone(), write, REQUEST_TIMEOUT));
            sleep(Duration::from_millis(1)).await;
        }
    });
    run.pass(SECOND / 20)?;
    let machine = &run.cluster.machines[&leader];
    machine.snapshots.fail_write(0, ErrorKind::Other);
    machine.spawn(|node| async move { drop(node.snapshot(GROUP, Instant::now() + REQUEST_TIMEOUT).await) });
    run.until("the failed snapshot stops the leader", WITHIN_NS, |cluster| !cluster.machines[&leader].is_up())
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
