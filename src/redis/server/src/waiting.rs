//! Executes the commands that may wait for a lock or a fill lease, through the same node API as HTTP.

use quorate_api::error::Result;
use quorate_cluster::ClusterNode;
use quorate_commands::plan::{FillPlan, ReadReplyBuilder, WaitPlan};
use quorate_commands::planners::cache::fill_reply;
use quorate_commands::protocol::Value;
use quorate_node::{FillLease, FillOptions, LockAcquisition, LockResult, ReadOk};
use quorate_state::command::AcquireLock;
use tokio::time::Instant;

/// Executes a plan on its own. `found` is the result of the first read of a [`FillPlan`], if a batch has
/// included it.
pub(crate) async fn run(node: &ClusterNode, plan: WaitPlan, found: Option<ReadOk>) -> Result<Value> {
    match plan {
        WaitPlan::Lock(AcquireLock { key, owner, ttl_ms }, wait) => {
            let wait_until = Instant::now() + wait;
            let request = LockAcquisition { key, owner, ttl_ms, wait_until };
            Ok(match node.locks().acquire(&request, wait_until + node.request_timeout()).await? {
                LockResult::Acquired(lock) => Value::count(lock.fence),
                LockResult::Busy(_) => Value::Null,
            })
        }
        WaitPlan::Fill(FillPlan { key, lease_ttl, wait, refresh }) => {
            let options = FillOptions { lease_ttl, wait_until: Instant::now() + wait, refresh };
            let deadline = options.wait_until + node.request_timeout();
            let (found, lease) =
                node.fill_leases().fill_unless_fresh("", &key, found, options, deadline).await?;
            let token = match lease {
                FillLease::NotNeeded => Some(0),
                FillLease::Granted(token) => Some(token),
                FillLease::Busy => None,
            };
            Ok(fill_reply(found.entry, token))
        }
    }
}

/// Returns the builder of the reply to a [`FillPlan`] whose first read finds a fresh value.
pub(crate) fn hit_reply() -> ReadReplyBuilder {
    ReadReplyBuilder::new(|_, found| {
        fill_reply(found.first_mut().and_then(|found| found.entry.take()), Some(0))
    })
}
