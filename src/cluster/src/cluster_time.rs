//! Keeps the times in the logs of idle groups current, by logging an entry that has no other effect. There
//! are two reasons to do so.
//!
//! 1. Followers learn the leader's wall clock from the log, so the leader logs an entry when that clock
//!    jumps.
//! 2. A request with an idempotency key states, in cluster time, how long it is valid
//!    (`docs/design/idempotency.md`). The cluster time is the meta group's clock. After an outage of all
//!    nodes, it resumes from the meta group's last entry, and does not advance at all if the wall clock has
//!    been set back meanwhile. The meta group can be idle for days. The cluster time would then lie before
//!    the time up to which the data groups have expired such requests, and they would refuse every new one.
//!    The meta group therefore logs an entry whenever it falls behind that time.

use std::sync::Arc;

use quorate_group::Batch;
use quorate_node::limits::CLOCK_SKEW_MS_MAX;
use quorate_node::metadata::META_GROUP;
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use quorate_primitives::time::ClusterTime;
use quorate_primitives::{GroupId, task};
use quorate_state::command::{Command, Forget};
use tokio::time::Instant;

use crate::limits::{CLUSTER_TIME_LAG_MS_MAX, RECONCILE_INTERVAL};

/// Makes the meta group log an entry, if a data group that this node leads has expired idempotent requests
/// up to a time well after the meta group's last entry.
pub(crate) fn log_if_behind(storage: &Storage, requests: &Arc<Requests>) {
    let led = storage.data_groups().filter(|group| group.leads());
    let remembered_ms =
        led.map(|group| group.map().read().expired_requests_until_ms()).max().unwrap_or(ClusterTime::ZERO);
    let Some(meta) = storage.replicas.get(META_GROUP) else { return };
    if remembered_ms.as_ms() > meta.map().read().time_ms().as_ms() + CLUSTER_TIME_LAG_MS_MAX {
        log_time(requests, META_GROUP);
    }
}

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
        let _ = writer.write_group(group, batch, Instant::now() + RECONCILE_INTERVAL).await;
    });
}
