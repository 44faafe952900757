//! The requests of the lock workload, as a node executes them.

use std::sync::OnceLock;
use std::time::Duration;

use quorate_api::idempotency::{IdempotencyKey, RecordScope};
use quorate_cluster::ClusterNode;
use quorate_node::{LockResult, LockWait, RequestContext, Write, was_released};
use quorate_primitives::key::Key;
use quorate_primitives::time::ClusterTime;
use quorate_state::command::{AcquireLock, Command, ReleaseLock};
use tokio::time::{Instant, sleep};

use super::TTL_MS;

/// The timeout of a request, in addition to its wait.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the copies of a call are valid, in ms. Without that limit, a copy could run again after a wrong
/// clock has made the stored result expire.
const VALIDITY_MS: u64 = 30_000;

/// What all copies of a call have in common.
#[derive(Debug)]
pub(super) struct Call {
    /// The call's position in the lock's history, which is also its idempotency key.
    pub(super) number: usize,
    pub(super) key: Key,
    pub(super) owner: String,
    pub(super) wait: Duration,
    pub(super) keeps_place: bool,
    /// The first node that runs a copy computes this from its cluster time.
    pub(super) valid_until: OnceLock<ClusterTime>,
}

impl Call {
    /// Runs one copy. Returns `None` after an error.
    pub(super) async fn send(&self, node: &ClusterNode) -> Option<LockResult> {
        let now = node.cluster_clock().now()?;
        let name = IdempotencyKey {
            name: format!("lock-call-{}", self.number).into_bytes(),
            valid_until: Some(*self.valid_until.get_or_init(|| now.plus_ms(VALIDITY_MS))),
            ..IdempotencyKey::default()
        };
        let namespace = self.key.namespace().to_string();
        let scope = RecordScope { namespace: &namespace, first_key: &self.key, position: None };

        let acquire = AcquireLock::new(self.key.clone(), self.owner.clone(), TTL_MS);
        let write =
            Write { idempotency: Some(name.request(scope, b"")), ..Command::AcquireLock(acquire).into() };
        let wait = LockWait { until: Instant::now() + self.wait, keeps_place: self.keeps_place };
        node.locks()
            .acquire(write, wait, RequestContext::internal(wait.until + REQUEST_TIMEOUT))
            .await
            .and_then(LockResult::of)
            .ok()
    }
}

/// Releases a lock, or gives up a place. Returns whether the owner may have had the lock.
pub(super) async fn release(node: &ClusterNode, key: Key, owner: String) -> bool {
    let release = Command::ReleaseLock(ReleaseLock { key, owner });
    node.write(release, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT))
        .await
        .and_then(was_released)
        .unwrap_or(true)
}

/// Takes a place, and keeps the request open for `stall` after it is woken, but makes no attempt. The leader
/// cannot distinguish that from a paused node, although the cluster is healthy.
pub(super) async fn wait_stalled(node: &ClusterNode, key: Key, owner: String, stall: Duration) {
    let queued = node.locks().queued_request(&AcquireLock::new(key, owner, TTL_MS));
    if node
        .locks()
        .await_chance(&queued, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT))
        .await
        .is_ok()
    {
        sleep(stall).await;
    }
}
