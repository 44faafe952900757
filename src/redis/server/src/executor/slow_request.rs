//! Describes a run (consecutive commands that were executed as one request) for the slow log. The
//! description is built from the run's commands after it has ended, so a fast run pays nothing for it.

use bytes::Bytes;
use quorate_commands::planners::spec::KeyPositions;
use quorate_commands::protocol::parse::Frame;
use quorate_lua::limits::SCRIPT_BYTES_MAX;
use quorate_lua::sha1_hex;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::NamespaceId;
use quorate_telemetry::limits::SLOW_KEY_BYTES_MAX;
use quorate_telemetry::trace::{LoggedKey, Protocol, RequestStats, SlowRequest};

use super::UNKNOWN;
use crate::client_registry::RespClient;
use crate::command_table;
use crate::command_table::CommandKind;
use crate::server::{ScriptSource, ServerCommand};
use crate::session::Session;

/// The session state that is needed to describe a run. It is saved at the start, because the run may change
/// it.
pub(super) struct RunStart {
    /// The namespace of the run's first command.
    pub(super) namespace: NamespaceId,
    /// The first key of the transaction, if the run is its `EXEC`.
    queued_key: Option<Bytes>,
}

impl RunStart {
    pub(super) fn new(session: &Session, first: &Frame) -> Self {
        match &session.queue {
            Some(queue) if is_command(first, ServerCommand::Exec) => {
                Self { namespace: session.namespace, queued_key: first_key(&queue.frames).cloned() }
            }
            Some(queue) => Self { namespace: queue.namespace.unwrap_or(session.namespace), queued_key: None },
            None => Self { namespace: session.namespace, queued_key: None },
        }
    }

    /// Describes the run of `frames`, which must not be empty.
    pub(super) fn describe(
        &self,
        frames: &[Frame],
        client: &RespClient,
        request_id: String,
        stats: &RequestStats,
    ) -> SlowRequest {
        // A run is named after its `EXEC` if it has one, and otherwise after its first command.
        let named = frames.iter().find(|frame| is_command(frame, ServerCommand::Exec)).unwrap_or(&frames[0]);
        let spec = command_table::find(&named[0]).map(|entry| entry.spec);
        let name = spec.map_or(UNKNOWN, |spec| spec.resolve(&named[1..]).unwrap_or(spec).name);
        let key = self.queued_key.as_ref().or_else(|| first_key(frames));
        let key = key.map(|key| LoggedKey::new(self.namespace, key));
        let mut slow = SlowRequest::new(Protocol::Resp, name, request_id, Some(client.addr), stats, key);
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
