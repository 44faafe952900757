//! Sends a client that uses `CLIENT TRACKING` the invalidations for its own writes, before the replies to
//! those writes.
//!
//! Invalidations normally come from the node's change feed (the stream of all groups' writes), which is
//! milliseconds behind the leaders. In that time a client that has just written a key would still read its
//! old cached copy. So after a write that may affect a cached key, the connection fetches the latest
//! changes of that key's group.

use bytes::BytesMut;
use quorate_cluster::ClusterNode;
use quorate_commands::protocol::parse::Frame;
use tokio::time::Instant;

use crate::RespShared;
use crate::pubsub::PushMessage;
use crate::session::Session;

/// What client tracking remembers from the start of a run.
pub(super) struct TrackedRun {
    /// The choice of `CLIENT CACHING` for the run's command.
    caching: Option<bool>,
    /// The position of the run's replies in the output.
    replies_at: usize,
}

impl TrackedRun {
    /// Records the keys of the run that begins at `at`. Returns `frames` up to the last that may join it.
    #[inline(always)]
    pub(super) fn begin<'f>(
        session: &mut Session,
        mut frames: &'f [Frame],
        at: usize,
        out: &BytesMut,
    ) -> (Self, &'f [Frame]) {
        let mut caching = None;
        if let Some(tracking) = &mut session.tracking {
            caching = tracking.caching;
            let queued = session.queue.as_ref().map(|queue| &queue.frames[..]);
            frames = &frames[..at + tracking.begin_run(&frames[at..], queued)];
        }
        (Self { caching, replies_at: out.len() }, frames)
    }

    /// Writes the invalidations for the `completed` commands.
    pub(super) async fn end(
        self,
        shared: &RespShared,
        node: &ClusterNode,
        session: &mut Session,
        completed: &[Frame],
        out: &mut BytesMut,
    ) {
        let Some(tracking) = &mut session.tracking else { return };
        // `CLIENT CACHING` applies to every attempt of a blocked command, because the last one reads the
        // value.
        if completed.is_empty() {
            tracking.caching = self.caching;
        }
        let is_redirected = tracking.redirect.is_some();
        if let Some(written) = tracking.written_slots(node) {
            let deadline = Instant::now() + shared.tracker.timeout;
            let is_complete = shared.tracker.catch_up(node, &written, deadline).await;
            let replies_end = out.len();
            session.write_queued_messages(&shared.broker, out);

            // Some changes may be missing, so invalidate all keys, which is what `None` means.
            if !is_complete {
                session.write_push(PushMessage::Invalidation(None), &shared.broker, out);
            }
            let message_bytes = out.len() - replies_end;
            // Move the invalidations in front of the replies.
            out[self.replies_at..].rotate_right(message_bytes);
            if is_redirected {
                // Yield, so that the `REDIRECT` target can send the invalidations before these replies are
                // sent.
                tokio::task::yield_now().await;
            }
        }
        // These keys are already stale in the replies, so their invalidations must come after them.
        let stale = session.tracking.as_mut().map(|tracking| tracking.take_stale_keys()).unwrap_or_default();
        for key in stale {
            session.write_push(PushMessage::Invalidation(Some(vec![key])), &shared.broker, out);
        }
    }
}
