//! Keeps the wall clock in the logs of idle groups current. Followers learn the leader's wall clock from the
//! log, so the leader logs an entry without any other effect when that clock jumps.

use std::sync::Arc;

use quorate_group::Batch;
use quorate_node::RequestContext;
use quorate_node::limits::CLOCK_SKEW_MS_MAX;
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use quorate_primitives::{GroupId, task};
use quorate_state::command::{Command, Forget};
use tokio::time::Instant;

use crate::limits::RECONCILE_INTERVAL;

/// Logs an entry in each group that this node leads, if its wall clock disagrees with the one in the log.
pub(crate) fn log_wall_clock_steps(storage: &Storage, requests: &Arc<Requests>) {
    for group in storage.replicas.all() {
        let has_stepped = |skew_ms: i64| skew_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX;
        if group.leads() && group.clock_skew_ms().is_some_and(has_stepped) {
            log_time(requests, group.id());
        }
    }
}

fn log_time(requests: &Arc<Requests>, group: GroupId) {
    // Every entry carries the time. This command changes nothing else, and a full node accepts it.
    let batch = Batch::new(&[Command::Forget(Forget { ids: Vec::new() })]);
    let writer = requests.writer.clone();
    task::spawn(async move {
        // After a failure, the next check tries again.
        let _ = writer
            .write_group(group, batch, RequestContext::internal(Instant::now() + RECONCILE_INTERVAL))
            .await;
    });
}
