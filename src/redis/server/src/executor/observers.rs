//! Reports a run (consecutive commands that were executed as one request) to its observers: the trace, the
//! latency metrics, `MONITOR` and the slow log. The last two describe its commands only after it has
//! ended, so a run that is fast and not monitored pays nothing for that.

use bytes::Bytes;
use quorate_cluster::ClusterNode;
use quorate_commands::plan::Context;
use quorate_commands::planners::spec::KeyPositions;
use quorate_commands::protocol::parse::Frame;
use quorate_lua::limits::SCRIPT_BYTES_MAX;
use quorate_lua::sha1_hex;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::NamespaceId;
use quorate_runtime::clock;
use quorate_telemetry::limits::SLOW_KEY_BYTES_MAX;
use quorate_telemetry::trace::{self, LoggedKey, Protocol, RequestStats, RequestTrace, SlowRequest};
use tracing::Span;

use crate::client_registry::RespClient;
use crate::command_table::CommandKind;
use crate::server::{ScriptSource, ServerCommand};
use crate::session::Session;
use crate::{RespShared, command_table, monitor};

/// The name under which traces and the slow log show an unknown command.
const UNKNOWN: &str = "unknown";

/// What the observers need to know about a run. It is saved at the start, because the run may change it.
pub(super) struct Observers {
    started_ns: u64,
    is_authenticated: bool,
    /// The sequence number of the run's first command on its connection.
    first: u64,
    /// The namespace of the run's first command.
    namespace: NamespaceId,
    /// The first key of the transaction, if the run is its `EXEC`.
    queued_key: Option<Bytes>,
}

impl Observers {
    #[inline(always)]
    pub(super) fn begin(session: &Session, first: &Frame, started_ns: u64, is_authenticated: bool) -> Self {
        let (namespace, queued_key) = match &session.queue {
            Some(queue) if is_command(first, ServerCommand::Exec) => {
                (session.namespace, first_key(&queue.frames).cloned())
            }
            Some(queue) => (queue.namespace.unwrap_or(session.namespace), None),
            None => (session.namespace, None),
        };
        Self { started_ns, is_authenticated, first: session.commands + 1, namespace, queued_key }
    }

    pub(super) fn start_trace(&self, session: &Session, first: &Frame) -> Span {
        let name = command_table::find(&first[0]).map_or(UNKNOWN, |entry| entry.spec.name);
        let traced = RequestTrace::begin(Protocol::Resp, name, self.request_id(&session.client), None);
        let span = traced.span().clone();
        trace::set_trace(traced);
        span
    }

    #[inline(always)]
    pub(super) fn end(
        &self,
        shared: &RespShared,
        node: &ClusterNode,
        session: &mut Session,
        completed: &[Frame],
        context: &Context,
        stats: &RequestStats,
    ) {
        let elapsed = clock::since(self.started_ns);
        shared.metrics.record_latency(completed.len() as u64, elapsed);
        node.record_latency(Protocol::Resp, stats, elapsed);

        let monitors = &shared.broker.monitors;
        if monitors.is_active() {
            let context = Context { namespace: self.namespace, ..*context };
            monitor::report(monitors, completed, context, session.client.addr, self.is_authenticated);
        }

        let took = elapsed.saturating_sub(stats.timings.blocked);
        shared.latency_spikes.observe(took);
        if !completed.is_empty() && (session.replies.rest.is_some() || node.slow_log().is_slow(took)) {
            let request = self.describe(completed, &session.client, stats);
            if session.replies.rest.is_some() {
                session.replies.streamed_request = Some(Box::new((request, took)));
            } else {
                node.slow_log().record(request, took);
            }
        }
    }

    /// Returns an id made of the connection's id and the command's sequence number, both starting at 1.
    fn request_id(&self, client: &RespClient) -> String {
        format!("resp-{}-{}", client.id, self.first)
    }

    /// Describes the run of `frames`, which must not be empty.
    fn describe(&self, frames: &[Frame], client: &RespClient, stats: &RequestStats) -> SlowRequest {
        // A run is named after its `EXEC` if it has one, and otherwise after its first command.
        let named = frames.iter().find(|frame| is_command(frame, ServerCommand::Exec)).unwrap_or(&frames[0]);
        let spec = command_table::find(&named[0]).map(|entry| entry.spec);
        let name = spec.map_or(UNKNOWN, |spec| spec.resolve(&named[1..]).unwrap_or(spec).name);
        let key = self.queued_key.as_ref().or_else(|| first_key(frames));
        let key = key.map(|key| LoggedKey::new(self.namespace, key));
        let id = self.request_id(client);
        let mut slow = SlowRequest::new(Protocol::Resp, name, id, Some(client.addr), stats, key);
        let client_name = printable(&client.name.lock());
        slow.entry.client_name = (!client_name.is_empty()).then_some(client_name);
        slow.entry.commands = (frames.len() > 1).then_some(frames.len());
        slow.entry.script = script_name(named);
        slow
    }
}

fn is_command(frame: &Frame, command: ServerCommand) -> bool {
    command_table::find(&frame[0])
        .is_some_and(|entry| matches!(entry.kind, CommandKind::Server(found) if found == command))
}

/// Returns the first key of these commands. Keys after a `SELECT` do not count: they are in another
/// namespace.
fn first_key(frames: &[Frame]) -> Option<&Bytes> {
    frames.iter().take_while(|frame| !is_command(frame, ServerCommand::Select)).find_map(key_of)
}

fn key_of(frame: &Frame) -> Option<&Bytes> {
    let entry = command_table::find(&frame[0])?;
    let keys = entry.spec.resolve(&frame[1..])?.keys;
    let first = keys.first.unsigned_abs() as usize;

    // A `first` of 0 means that there are no keys. A negative one is the position from which to search for
    // `STREAMS`. With `LAST_FROM_NUMKEYS`, the argument before the first key is the number of keys.
    match keys.first {
        0 => None,
        ..0 => frame.iter().skip(first).skip_while(|arg| !arg.eq_ignore_ascii_case(b"streams")).nth(1),
        _ if keys.last == KeyPositions::LAST_FROM_NUMKEYS && parse_integer(frame.get(first - 1)?)? < 1 => {
            None
        }
        _ => frame.get(first),
    }
}

/// Returns the SHA-1 or the function name by which a command calls a script. The text of a script is never
/// logged, because it may contain values.
fn script_name(frame: &Frame) -> Option<String> {
    let entry = command_table::find(&frame[0])?;
    let script = frame.get(1).filter(|script| script.len() <= SCRIPT_BYTES_MAX)?;
    match entry.kind {
        CommandKind::Server(ServerCommand::Eval(variant)) if variant.source == ScriptSource::Text => {
            Some(sha1_hex(script))
        }
        CommandKind::Server(ServerCommand::Eval(_)) => Some(printable(script)),
        _ => None,
    }
}

fn printable(name: &[u8]) -> String {
    name[..name.len().min(SLOW_KEY_BYTES_MAX)].escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_key_is_never_a_value_or_a_secret() {
        for (commands, expected) in [
            ("SET k v", Some("k")),
            ("OBJECT ENCODING k", Some("k")),
            ("EVAL script 1 k v", Some("k")),
            ("EVAL script 0 v", None),
            ("EVAL script", None),
            ("XREADGROUP GROUP streams c STREAMS k >", Some("k")),
            ("CACHE.GET k", Some("k")),
            ("AUTH secret", None),
            // A misspelt `AUTH` must not reveal its password either.
            ("AHTU secret", None),
            ("MULTI;PING;GET k;EXEC", Some("k")),
            ("MULTI;SELECT 1;GET k", None),
        ] {
            let frames: Vec<Frame> =
                commands.split(';').map(|line| line.split(' ').map(Bytes::from).collect()).collect();
            assert_eq!(first_key(&frames).cloned(), expected.map(Bytes::from), "{commands}");
        }
    }
}
