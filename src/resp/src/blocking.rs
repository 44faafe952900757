//! State of a blocking command such as `BLPOP`.
//!
//! The command is attempted immediately, and again whenever one of its keys may have an element. It finishes
//! when an attempt succeeds or its timeout expires. Nothing is popped between an empty attempt and the
//! timeout reply, so no element is lost.

use bytes::Bytes;
use quorate_base::key::{Key, NamespaceId};
use quorate_node::Node;
use quorate_redis::commands::collections::block_timeout;
use quorate_redis::commands::spec::{KeyPositions, Spec};
use quorate_redis::errors;
use quorate_redis::protocol::Value;
use quorate_redis::protocol::parse::Frame;
use tokio::time::{Instant, sleep_until};

use crate::command_table;

/// A command that is blocked on keys.
#[derive(Debug)]
pub(crate) struct BlockedCommand {
    pub(crate) frame: Frame,
    keys: Vec<Key>,
    blocked_at: Instant,
    attempted_at: Instant,
    deadline: Option<Instant>,
    /// If set, the next attempt is the last, and sends this reply if it finds no data.
    final_reply: Option<Value>,
}

/// The outcome of one attempt of a possibly blocking command.
pub(crate) enum AttemptOutcome {
    Finished(Value),
    Blocked(BlockedCommand),
}

/// Decides whether a command finishes or blocks after an attempt that started at `attempted_at` and produced
/// `reply`. `previous` is the state from earlier attempts, if any.
pub(crate) fn after_attempt(
    spec: &Spec,
    frame: Frame,
    namespace: NamespaceId,
    previous: Option<BlockedCommand>,
    (attempted_at, reply): (Instant, Value),
) -> AttemptOutcome {
    let Some(time) = block_timeout(spec, &frame[1..]) else { return AttemptOutcome::Finished(reply) };
    let is_other_type =
        previous.is_some() && stays_blocked_on_wrong_type(spec) && errors::is_wrong_type(&reply);
    if !reply.is_null() && !errors::is_retryable(&reply) && !is_other_type {
        return AttemptOutcome::Finished(reply);
    }
    let mut blocked = previous.unwrap_or_else(|| {
        // With two keys, the second is the destination, so only the first is waited on.
        let sources = if spec.keys == KeyPositions::TWO { 1 } else { usize::MAX };
        let keys = command_table::keys(spec, &frame).take(sources);
        let keys = keys.filter_map(|key: &Bytes| Key::new(namespace, key).ok()).collect();
        let deadline = if time.is_zero() { None } else { attempted_at.checked_add(time) };
        BlockedCommand { frame, keys, blocked_at: attempted_at, attempted_at, deadline, final_reply: None }
    });
    blocked.attempted_at = attempted_at;
    match blocked.final_reply {
        Some(last) => AttemptOutcome::Finished(last),
        None => AttemptOutcome::Blocked(blocked),
    }
}

/// Returns whether the command stays blocked when its key is replaced by a value of another type, as in
/// Redis. Commands with two keys do not, because the error may refer to the destination.
fn stays_blocked_on_wrong_type(spec: &Spec) -> bool {
    ![KeyPositions::TWO, KeyPositions::STREAMS_OF_GROUP].contains(&spec.keys)
}

impl BlockedCommand {
    pub(crate) async fn wait(&mut self, node: &Node) {
        let (keys, deadline) = (&self.keys, self.deadline);
        let timed_out = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = node.await_elements(keys, self.blocked_at, self.attempted_at) => {}
            () = timed_out => self.finish_with(Value::NullArray),
        }
    }

    pub(crate) fn has_timeout(&self) -> bool {
        self.deadline.is_some()
    }

    /// Makes the next attempt the last one. `reply` is sent if it finds nothing.
    pub(crate) fn finish_with(&mut self, reply: Value) {
        self.final_reply = Some(reply);
    }
}
