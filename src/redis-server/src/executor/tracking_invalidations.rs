//! Sends a tracking client the invalidations for its own writes before the replies to those writes.
//!
//! The node's change feed is milliseconds behind the leaders, and in that time the client would read its stale copy.
//! So after a write that may affect a cached key, the connection fetches the latest changes of that key's group.

use bytes::BytesMut;
use futures_util::future::join_all;
use quorate_base::key::Key;
use quorate_cluster::ClusterNode;
use quorate_common::error::Result;
use quorate_node::{Read, ReadOk};
use tokio::time::Instant;

use super::Executor;
use crate::RespShared;
use crate::limits::TRACKING_WITHIN;
use crate::pubsub::PushMessage;
use crate::session::Session;

impl Executor<'_> {
    /// Returns the keys that are about to be read, if the client tracks keys.
    pub(super) fn tracked_keys(&self, reads: &[Read]) -> Vec<Key> {
        if self.session.tracking.is_none() {
            return Vec::new();
        }
        reads.iter().map(|read| read.key.clone()).collect()
    }

    /// Records the version at which each tracked key was returned to the client.
    pub(super) fn record_versions(&mut self, tracked: &[Key], found: &[Result<ReadOk>]) {
        let Some(tracking) = &mut self.session.tracking else { return };
        for (key, found) in tracked.iter().zip(found) {
            if let Ok(found) = found {
                tracking.record_version(key.user_key(), found.version);
            }
        }
    }
}

/// Writes the invalidations for a command run whose replies start at `replies_at` in `out`.
pub(super) async fn write_invalidations(
    shared: &RespShared,
    node: &ClusterNode,
    session: &mut Session,
    out: &mut BytesMut,
    replies_at: usize,
) {
    let Some(tracking) = &mut session.tracking else { return };
    let is_redirected = tracking.redirect.is_some();
    if let Some(groups) = tracking.written_groups(node) {
        let deadline = Instant::now() + TRACKING_WITHIN;
        let fetched = groups.into_iter().map(|group| shared.tracker.catch_up(node, group, deadline));
        let is_complete = join_all(fetched).await.into_iter().all(|is_complete| is_complete);
        let replies_end = out.len();
        session.write_queued_messages(&shared.broker, out);
        if !is_complete {
            session.write_push(PushMessage::Invalidation(None), &shared.broker, out);
        }
        let message_bytes = out.len() - replies_end;
        // Moves the invalidations in front of the run's replies.
        out[replies_at..].rotate_right(message_bytes);
        if is_redirected {
            // Lets the `REDIRECT` target send the invalidations before these replies.
            tokio::task::yield_now().await;
        }
    }
    // These keys are already stale in the replies, so their invalidations must come after them.
    let stale = session.tracking.as_mut().map(|tracking| tracking.take_stale_keys()).unwrap_or_default();
    for key in stale {
        session.write_push(PushMessage::Invalidation(Some(vec![key])), &shared.broker, out);
    }
}
