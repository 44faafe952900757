//! The fast path for `GET`s of keys whose group this node leads. These dominate cache traffic, so values are
//! copied directly from the map into the reply buffer.
//!
//! Replies are identical to those of the general path, which handles every command that the fast path
//! declines.

use bytes::BytesMut;
use quorate_common::trace::{AccessKind, Protocol, RequestStats};
use quorate_net::auth::{Caller, Denied, Verb};
use quorate_node::Node;
use quorate_redis::plan::Context;
use quorate_redis::protocol::parse::Frame;
use quorate_redis::protocol::{Value, encode};
use quorate_state::map::KeyRef;
use tokio::time::Instant;

use super::joins_run;
use crate::acl;
use crate::limits::RESP_IN_PLACE_BYTES_MAX;
use crate::session::{ReplyMode, Session};

pub(super) const GET: &str = "get";

/// Executes as many leading `GET`s of `frames` as possible, or none if they are followed by other reads that
/// could be batched with them. Returns the number executed and their request statistics.
pub(super) async fn execute(
    node: &Node,
    session: &Session,
    (caller, context): (&Result<Caller, Denied>, &Context),
    frames: &[Frame],
    out: &mut BytesMut,
) -> (usize, RequestStats) {
    let mut count = 0;
    let mut stats = RequestStats::default();
    let is_eligible = session.queue.is_none()
        && session.reply_mode == ReplyMode::On
        && !session.is_resp2_subscriber()
        && node.namespaces().exists(context.namespace);
    if !is_eligible || node.has_rate(context.namespace) || node.has_loader(context.namespace) {
        return (count, stats);
    }
    let may_read = |key| acl::is_key_allowed(caller, Verb::Read, key);
    let gets = frames.iter().take_while(|frame| key_of(frame, context).is_some_and(may_read)).count();
    if gets == 0 || joins_run(frames.get(gets), false) {
        return (count, stats);
    }
    let keys = frames[..gets].iter().filter_map(|frame| key_of(frame, context));
    let started_at = Instant::now();
    let slots = keys.clone().map(|key| key.slot());
    let Some(replica) = node.led_replica(slots, session.read_consistency()).await else {
        return (count, stats);
    };
    (stats.group, stats.timings.read_index) = (Some(replica.group()), started_at.elapsed());
    let end = out.len() + RESP_IN_PLACE_BYTES_MAX;
    node.read_in_place(&replica, Protocol::Resp, keys, |value| {
        match value {
            Some(value) => encode::bulk(out, value),
            None => encode::put(out, &Value::Null, session.protocol),
        }
        count += 1;
        out.len() < end
    });
    if count > 0 {
        acl::count_allowed(node.authenticator(), caller, count);
        stats.record_access(AccessKind::Read, count, frames[0][1].len());
    }
    (count, stats)
}

fn key_of<'a>(frame: &'a Frame, context: &Context) -> Option<KeyRef<'a>> {
    match frame.as_slice() {
        [name, key] if name.eq_ignore_ascii_case(GET.as_bytes()) => KeyRef::new(context.namespace, key).ok(),
        _ => None,
    }
}
