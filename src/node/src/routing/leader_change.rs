//! Ends a request's wait for a leader as soon as another one is known. A paused or isolated leader keeps its
//! connections open, so the request would otherwise wait until that node is suspected.

use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::{GroupId, NodeId};
use quorate_transport::peer::{CallError, Service};
use tokio::time::timeout;

use super::Router;
use crate::limits::LEADER_CHECK_INTERVAL;

impl Router {
    /// Returns whether a leader of the group other than `node` is known.
    pub(crate) fn is_replaced(&self, group: GroupId, node: NodeId) -> bool {
        self.presumed_leader(group).is_some_and(|leader| leader != node)
    }

    /// Runs a request. Returns `None` if `gives_up` holds first. That is checked only once the request is
    /// slow, and then whenever a leader changes, and periodically.
    pub(crate) async fn unless<F: Future>(
        &self,
        mut request: Pin<&mut F>,
        gives_up: impl Fn() -> bool,
    ) -> Option<F::Output> {
        if let Ok(output) = timeout(LEADER_CHECK_INTERVAL, request.as_mut()).await {
            return Some(output);
        }

        // Boxing keeps the state of the rare case out of the future of every request.
        Box::pin(async move {
            loop {
                let changed = self.leaders.changed.notified();
                if gives_up() {
                    return None;
                }
                tokio::select! {
                    biased;
                    output = request.as_mut() => return Some(output),
                    _ = timeout(LEADER_CHECK_INTERVAL, changed) => {}
                }
            }
        })
        .await
    }

    /// Calls the leader of some groups, and stops waiting if it fails or is replaced in one of them.
    pub(crate) async fn call_leader(
        &self,
        groups: &[GroupId],
        node: NodeId,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let call = pin!(self.call_unless_failed(node, service, body, timeout));
        let is_replaced = || groups.iter().any(|&group| self.is_replaced(group, node));
        let lost = || Err(CallError::Lost("the node has lost the leadership".into()));
        self.unless(call, is_replaced).await.unwrap_or_else(lost)
    }
}
