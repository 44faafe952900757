//! Background loops pause between attempts, even when they fail immediately.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_api::error::Result;
use quorate_api::types::NodeSpec;
use quorate_group::simulation_probe::Role;
use quorate_node::Requesters;
use quorate_node::catalog::store::MetadataChange;
use quorate_node::metadata::ClusterMetadata;
use quorate_primitives::NodeId;
use quorate_primitives::simulation::TestRng;

use super::simulated::{Cluster, Simulated};
use crate::limits::RECONCILE_INTERVAL;

/// The simulated time over which attempts are counted.
const WHILE: Duration = Duration::from_secs(20);
/// The log message of an attempt.
const TRIED: &[u8] = b"adding a node to the meta group";

/// Counts attempts to add a node, and panics in a task that makes too many, since it would stop simulated
/// time.
#[derive(Clone, Default)]
struct Tries(Arc<AtomicUsize>);

impl Tries {
    /// Returns the allowed attempts: one per iteration of reconciliation, plus the first for each node.
    fn max() -> usize {
        WHILE.div_duration_f64(RECONCILE_INTERVAL) as usize + NEW.len()
    }
}

impl io::Write for Tries {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if line.windows(TRIED.len()).any(|part| part == TRIED) {
            let tries = self.0.fetch_add(1, Ordering::Relaxed);
            // Panic only once: the resulting drops may log as well.
            assert_ne!(tries, Self::max() + 1, "too many tries");
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Nodes that exist only in the metadata.
const NEW: [NodeId; 3] = [4, 5, 6];

fn nowhere(id: NodeId) -> NodeSpec {
    let address = format!("10.0.0.{id}:42");
    NodeSpec { id, http: address.clone(), peer: address, zone: String::new(), resp: None, resp_cluster: None }
}

fn admit_all(metadata: &mut ClusterMetadata) -> Result<MetadataChange<()>> {
    for id in NEW {
        metadata.admit(&nowhere(id), Some(format!("disk {id}"))).expect("they are new");
    }
    Ok(MetadataChange::Write(()))
}

/// Without a quorum the first change never commits, so later ones are rejected immediately.
#[test]
fn failing_to_add_a_node_retries_once_per_round() {
    let tries = Tries::default();
    let writer = tries.clone();
    let counting = tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false).finish();
    // With only one subscriber, tracing asks the thread that first reaches a log statement whether it is
    // enabled, and caches the result. A concurrent test, which has no subscriber, could disable the counted
    // message.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _counted = tracing::subscriber::set_default(counting);

    let mut cluster = Cluster::start(7);
    let leads = |node: &Simulated| node.node.probe(0, false).is_some_and(|probe| probe.role == Role::Leader);
    let leader = cluster.nodes.iter().position(leads).expect("the cluster is ready");
    cluster
        .at(leader, |node| async move { node.control.metadata.update(Requesters::NONE, admit_all).await })
        .unwrap();

    // Crash every node except the leader of the meta group, so that it has no quorum.
    let leader = cluster.nodes.remove(leader);
    for node in cluster.nodes.drain(..) {
        drop(node.crash(&mut TestRng(7)));
    }
    cluster.nodes.push(leader);
    cluster.drive(WHILE);
    let tries = tries.0.load(Ordering::Relaxed);
    assert!(tries > NEW.len() && tries <= Tries::max(), "{tries} tries in {WHILE:?}");
}
