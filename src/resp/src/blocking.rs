//! What a connection remembers while one of its commands waits, such as `BLPOP`.
//!
//! The command is tried again and again: at once, and each time its keys may have something to take. It ends with what it got, or
//! when its time is up. Nothing is taken between a try that found nothing and its answer, so no part is lost.

use bytes::Bytes;
use quorate_base::key::{Key, NamespaceId};
use tokio::time::{Instant, sleep_until};

use quorate_redis::commands::collections::time_to_wait;
use quorate_redis::commands::spec::{KeyPositions, Spec};
use quorate_redis::errors;
use quorate_redis::protocol::parse::Frame;
use crate::command_table;
use quorate_redis::protocol::Value;
use quorate_node::Node;

/// A command that waits.
#[derive(Debug)]
pub(crate) struct BlockedCommand {
    /// The command as it is tried each time.
    pub(crate) frame: Frame,
    keys: Vec<Key>,
    since: Instant,
    /// When the last try began.
    tried: Instant,
    until: Option<Instant>,
    /// The answer if the next try finds nothing either.
    last_answer: Option<Value>,
}

/// What is to be done after a try.
pub(crate) enum AfterTry {
    /// The client gets this answer.
    Answered(Value),
    /// The command waits.
    Waits(BlockedCommand),
}

/// Decides what becomes of a command after a try that began at `tried` and gave `answer`. `before` is what was remembered of an
/// earlier one.
pub(crate) fn after_try(
    spec: &Spec,
    frame: Frame,
    namespace: NamespaceId,
    before: Option<BlockedCommand>,
    (tried, answer): (Instant, Value),
) -> AfterTry {
    let Some(time) = time_to_wait(spec, &frame[1..]) else { return AfterTry::Answered(answer) };
    let is_other_type = before.is_some() && waits_for_type(spec) && errors::is_wrong_type(&answer);
    if !answer.is_null() && !errors::may_pass(&answer) && !is_other_type {
        return AfterTry::Answered(answer);
    }
    let mut blocked = before.unwrap_or_else(|| {
        // Where there are two keys, the second one is where the part goes.
        let sources = if spec.keys == KeyPositions::TWO { 1 } else { usize::MAX };
        let keys = command_table::keys(spec, &frame).take(sources);
        let keys = keys.filter_map(|key: &Bytes| Key::new(namespace, key).ok()).collect();
        let until = if time.is_zero() { None } else { tried.checked_add(time) };
        BlockedCommand { frame, keys, since: tried, tried, until, last_answer: None }
    });
    blocked.tried = tried;
    match blocked.last_answer {
        Some(last) => AfterTry::Answered(last),
        None => AfterTry::Waits(blocked),
    }
}

/// Returns whether a command waits on if its key is replaced by a value of another type, as Redis does. If there are two keys, the
/// error may be about the one where the part goes.
fn waits_for_type(spec: &Spec) -> bool {
    ![KeyPositions::TWO, KeyPositions::STREAMS_OF_GROUP].contains(&spec.keys)
}

impl BlockedCommand {
    /// Waits until the command should be tried again.
    pub(crate) async fn wait(&mut self, node: &Node) {
        let (keys, until) = (&self.keys, self.until);
        let time_is_up = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = node.await_parts(keys, self.since, self.tried) => {}
            () = time_is_up => self.end(Value::NullArray),
        }
    }

    /// Lets the next try be the last one.
    pub(crate) fn end(&mut self, answer: Value) {
        self.last_answer = Some(answer);
    }
}
