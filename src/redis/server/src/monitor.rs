//! `MONITOR`: streams the commands that this node receives.
//!
//! The executor reports commands after each *run* (consecutive commands that it executes as one request).
//! The fast paths therefore need no code for monitors, and a run costs one atomic load while there is none.
//! Lines have a limited length and go through the monitor's mailbox (its bounded queue of push messages),
//! so a monitor that reads too slowly is disconnected and never delays a command.

use std::net::SocketAddr;

use bytes::Bytes;
use quorate_auth::Caller;
use quorate_commands::command_info;
use quorate_commands::plan::Context;
use quorate_commands::planners::spec::Spec;
use quorate_commands::protocol::parse::Frame;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::time::UnixTime;

use crate::acl::rules::may_subscribe;
use crate::command_table::{self, CommandKind, ServerCommand, TopicKind};
use crate::databases::parse_select;
use crate::limits::MONITOR_LINE_BYTES_MAX;
use crate::pubsub::{Monitors, PushMessage};

/// Reports the commands of one run. For an unauthenticated client, only its attempts to authenticate are
/// reported.
pub(crate) fn report(
    monitors: &Monitors,
    frames: &[Frame],
    mut context: Context,
    addr: SocketAddr,
    is_authenticated: bool,
) {
    let mailboxes = monitors.mailboxes();
    for frame in frames {
        // The arguments of an unknown command, such as a misspelled `AUTH`, may be secret.
        let Some(entry) = command_table::find(&frame[0]) else { continue };
        let Some(called) = entry.spec.resolve(&frame[1..]) else { continue };

        let has_flag =
            |flag| command_info::by_name(called.name).is_some_and(|info| info.flags.contains(&flag));

        // Redis gives the flag `no_auth` to the commands that work before authentication, such as `AUTH`
        // and `HELLO`. As in Redis, administrative commands are never shown.
        let may_have_secrets = has_flag("no_auth");
        let is_admin = has_flag("admin");
        if is_admin || !(is_authenticated || may_have_secrets) {
            continue;
        }

        // A monitor sees either the whole command or only its name. Each form is formatted at most
        // once.
        let name_len = 1 + usize::from(called.name != entry.spec.name);
        let mut lines: [Option<Bytes>; 2] = [None, None];
        for mailbox in &mailboxes {
            let is_visible = !may_have_secrets
                && mailbox
                    .client
                    .is_allowed(|caller| may_see_arguments(caller, entry.spec, context.namespace));
            let visible = if is_visible { frame.len() } else { name_len };
            let line = lines[usize::from(is_visible)]
                .get_or_insert_with(|| format_line(context.wall_ms, context.namespace, addr, frame, visible));
            mailbox.put(PushMessage::Monitored(line.clone()));
        }

        // Within a transaction, the following commands of the run are for the selected database.
        if matches!(entry.kind, CommandKind::Server(ServerCommand::Select)) {
            context.namespace = parse_select(&context, &frame[1..]).unwrap_or(context.namespace);
        }
    }
}

/// Returns whether a monitor may see a command's arguments. The permission to run `MONITOR` is not enough:
/// its user must be allowed to read all keys of the namespace or, for a Pub/Sub command, all channels.
fn may_see_arguments(caller: &Caller, spec: &Spec, namespace: NamespaceId) -> bool {
    if spec.group == "pubsub" {
        may_subscribe(caller, TopicKind::Pattern, b"*")
    } else {
        caller.may_read_all(namespace, b"")
    }
}

/// Encodes a command as a simple string in the format of Redis. All but the first `visible` arguments are
/// redacted.
fn format_line(
    wall_ms: UnixTime,
    namespace: NamespaceId,
    addr: SocketAddr,
    frame: &Frame,
    visible: usize,
) -> Bytes {
    // Redis shows the time with six decimals, but only milliseconds are available here.
    let mut line =
        format!("+{}.{:03}000 [{namespace} {addr}]", wall_ms.as_ms() / 1000, wall_ms.as_ms() % 1000)
            .into_bytes();
    for (index, argument) in frame.iter().enumerate() {
        if line.len() >= MONITOR_LINE_BYTES_MAX {
            line.extend(format!(" \"... ({} more arguments)\"", frame.len() - index).bytes());
            break;
        }
        push_quoted(&mut line, if index < visible { &argument[..] } else { &b"(redacted)"[..] });
    }
    line.extend_from_slice(b"\r\n");
    Bytes::from(line)
}

fn push_quoted(line: &mut Vec<u8>, argument: &[u8]) {
    line.extend_from_slice(b" \"");
    for (index, &byte) in argument.iter().enumerate() {
        if line.len() >= MONITOR_LINE_BYTES_MAX {
            line.extend(format!("... ({} more bytes)", argument.len() - index).bytes());
            break;
        }

        // Redis escapes these three bytes differently from `escape_ascii`.
        match byte {
            b'\'' => line.push(byte),
            0x07 => line.extend_from_slice(b"\\a"),
            0x08 => line.extend_from_slice(b"\\b"),
            _ => line.extend(byte.escape_ascii()),
        }
    }
    line.push(b'"');
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::client_registry::RespClient;
    use crate::limits::MONITORS_MAX;
    use crate::pubsub::{Broker, Subscriptions};
    use crate::session::ListenerKind;

    /// Formats a command at 5.007 s in database 2. All but the first `visible` arguments are redacted.
    fn line(frame: &Frame, visible: usize) -> String {
        let addr = SocketAddr::from(([10, 0, 0, 7], 4000));
        String::from_utf8(format_line(UnixTime::from_ms(5007), 2, addr, frame, visible).to_vec()).unwrap()
    }

    #[test]
    fn arguments_are_escaped_or_redacted() {
        let frame = vec![Bytes::from("ECHO"), Bytes::from_static(b"'\"\\\r\n\x07\xff")];
        let start = r#"+5.007000 [2 10.0.0.7:4000] "ECHO""#;
        assert_eq!(line(&frame, 2), [start, r#" "'\"\\\r\n\a\xff""#, "\r\n"].concat());
        assert_eq!(line(&frame, 1), [start, r#" "(redacted)""#, "\r\n"].concat());
    }

    #[test]
    fn long_command_is_truncated() {
        let line = line(&vec![Bytes::from(vec![0_u8; 1 << 20]); 3], 3);
        assert!(line.len() < MONITOR_LINE_BYTES_MAX + 100);
        assert!(line.ends_with(" more bytes)\" \"... (2 more arguments)\"\r\n"), "{line}");
    }

    #[tokio::test]
    async fn monitors_are_limited_and_end_with_their_connections() {
        let broker = Arc::new(Broker::new(&Arc::default()));
        let mut connections: Vec<Subscriptions> = (0..=MONITORS_MAX)
            .map(|_| Subscriptions::new(&broker, &RespClient::for_test(), ListenerKind::Standalone))
            .collect();
        let started =
            connections.iter_mut().map(Subscriptions::start_monitor).filter(|started| *started).count();
        assert_eq!(started, MONITORS_MAX);
        assert!(broker.monitors.is_active() && connections[0].start_monitor());
        drop(connections);
        assert!(!broker.monitors.is_active());
    }
}
