//! Sends a tracking client the invalidations for its own writes before the replies to those writes.
//!
//! The node's change feed is milliseconds behind the leaders, and in that time the client would read its stale copy.
//! So after a write that may affect a cached key, the connection fetches the latest changes of that key's group.

use bytes::BytesMut;
use futures_util::future::join_all;
use quorate_base::key::Key;
use tokio::time::Instant;

use super::Runner;
use quorate_common::error::Result;
use quorate_common::limits::TRACKING_WITHIN;
use quorate_node::{Node, Read, ReadOk};
use crate::RespShared;
use crate::pubsub::PushedMessage;
use crate::session::Session;

impl Runner<'_> {
    /// Returns the keys that are about to be read, if the client tracks keys.
    pub(super) fn tracked(&self, reads: &[Read]) -> Vec<Key> {
        let reads = reads.iter().filter(|_| self.session.tracking.is_some());
        reads.map(|read| read.key.clone()).collect()
    }

    /// Records the versions of these keys in the replies.
    pub(super) fn note_versions(&mut self, tracked: &[Key], found: &[Result<ReadOk>]) {
        let Some(tracking) = &mut self.session.tracking else { return };
        for (key, found) in tracked.iter().zip(found) {
            found.iter().for_each(|found| tracking.answer(key.user_key(), found.version));
        }
    }
}

/// Writes the invalidations that belong to a run. Its replies are in `out`, from `replies_at` on.
pub(super) async fn write_invalidations(
    shared: &RespShared,
    node: &Node,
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
        session.write_queued_messages(&shared.hub, out);
        if !is_complete {
            session.hear(PushedMessage::Changed(None), &shared.hub, out);
        }
        let message_bytes = out.len() - replies_end;
        out[replies_at..].rotate_right(message_bytes);
        if is_redirected {
            // Lets the other connection send the invalidations first.
            tokio::task::yield_now().await;
        }
    }
    // These keys are already stale in the replies, so their invalidations must come after them.
    let stale = session.tracking.as_mut().map(|tracking| tracking.overtaken()).unwrap_or_default();
    for key in stale {
        session.hear(PushedMessage::Changed(Some(vec![key])), &shared.hub, out);
    }
}
