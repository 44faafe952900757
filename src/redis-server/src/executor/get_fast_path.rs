//! The fast path for `GET`s of keys of which this node has a replica. These dominate cache traffic, so values are
//! copied directly from the map into the reply buffer.
//!
//! Replies are identical to those of the general path, which handles every command that the fast path
//! declines.

use bytes::BytesMut;
use quorate_cluster::ClusterNode;
use quorate_commands::plan::Context;
use quorate_commands::protocol::parse::Frame;
use quorate_commands::protocol::{Value, encode};
use quorate_common::trace::{AccessKind, Protocol, RequestStats};
use quorate_net::auth::{Caller, Denied, Verb};
use quorate_state::map::KeyRef;
use tokio::time::Instant;

use super::run::joins_run;
use crate::limits::RESP_IN_PLACE_BYTES_MAX;
use crate::session::{ListenerKind, ReplyMode, Session};
use crate::{RespShared, acl, command_table, redirect};

pub(super) const GET: &str = "get";

/// Executes as many leading `GET`s of `frames` as possible, or none if they are followed by other commands that
/// could be batched with them. Returns the number executed and their request statistics.
pub(super) async fn execute(
    shared: &RespShared,
    node: &ClusterNode,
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
    if !is_eligible || node.has_rate(context.namespace) || node.read_through().has_loader(context.namespace) {
        return (count, stats);
    }
    let may_read = |key: KeyRef<'_>| acl::is_key_allowed(caller, Verb::Read, key);
    // A follower could serve the read, but cluster clients expect a redirect to the leader.
    let is_served_here = |frame: &Frame| {
        session.listener_kind != ListenerKind::Cluster
            || command_table::find(&frame[0])
                .is_some_and(|entry| redirect::check(shared, node, session, entry.spec, frame).is_ok())
    };
    let is_accepted = |frame: &&Frame| key_of(frame, context).is_some_and(may_read) && is_served_here(frame);
    let gets = frames.iter().take_while(is_accepted).count();
    if gets == 0 || joins_run(frames.get(gets)) {
        return (count, stats);
    }
    let keys = frames[..gets].iter().filter_map(|frame| key_of(frame, context));
    let started_at = Instant::now();
    let Some(reads) = node.confirm_reads(keys, session.read_consistency()).await else {
        return (count, stats);
    };
    (stats.group, stats.timings.read_index) = (Some(reads.group()), started_at.elapsed());
    let end = out.len() + RESP_IN_PLACE_BYTES_MAX;
    node.read_in_place(&reads, Protocol::Resp, |value| {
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
