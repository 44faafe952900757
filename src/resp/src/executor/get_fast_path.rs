//! Answers `GET`s of keys that this node leads. They are most of the requests to a cache, so their values go
//! straight from the map into the answer.
//!
//! Guarantees: the answers are the same as those of other runs, which carry out every command that this
//! module leaves.

use bytes::BytesMut;
use quorate_state::map::KeyRef;
use tokio::time::Instant;

use super::joins;
use quorate_net::auth::{Caller, Denied, Verb};
use quorate_common::limits::RESP_IN_PLACE_BYTES_MAX;
use quorate_node::Node;
use quorate_redis::protocol::parse::Frame;
use quorate_redis::plan::Context;
use crate::session::{ReplyMode, Session};
use quorate_redis::protocol::Value;
use quorate_redis::protocol::encode;
use crate::acl;
use quorate_common::trace::{Kind, Noted, Protocol};

pub(super) const GET: &str = "get";

/// Answers the `GET`s at the front of `frames`, as many as it can. Answers none if other reads follow that
/// would join them in one run. Returns how many it answered, and the notes about them for the request's
/// trace.
pub(super) async fn answer(
    node: &Node,
    session: &Session,
    (caller, context): (&Result<Caller, Denied>, &Context),
    frames: &[Frame],
    out: &mut BytesMut,
) -> (usize, Noted) {
    let (mut count, mut noted) = (0, Noted::default());
    let is_plain = session.queue.is_none() && session.replies == ReplyMode::On && !session.only_hears();
    if !is_plain || node.has_rate(context.namespace) || node.has_loader(context.namespace) {
        return (count, noted);
    }
    let may_read = |key| acl::may(caller, Verb::Read, key);
    let gets = frames.iter().take_while(|frame| key_of(frame, context).is_some_and(may_read)).count();
    if gets == 0 || joins(frames.get(gets), false) {
        return (count, noted);
    }
    let (keys, began) = (frames[..gets].iter().filter_map(|frame| key_of(frame, context)), Instant::now());
    let slots = keys.clone().map(|key| key.slot());
    let Some(replica) = node.led_replica(slots, session.read_consistency()).await else {
        return (count, noted);
    };
    (noted.group, noted.times.round) = (Some(replica.group()), began.elapsed());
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
        acl::count(node.gate(), caller, count);
        noted.asks(Kind::Read, count, frames[0][1].len());
    }
    (count, noted)
}

/// Returns the key of a `GET`. Returns `None` for another command, and for a `GET` that must be refused.
fn key_of<'a>(frame: &'a Frame, context: &Context) -> Option<KeyRef<'a>> {
    match frame.as_slice() {
        [name, key] if name.eq_ignore_ascii_case(GET.as_bytes()) => KeyRef::new(context.namespace, key).ok(),
        _ => None,
    }
}
