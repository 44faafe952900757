//! The services that the node calls on the Redis server (`RedisCommands`). Several of them only pass on
//! requests from other nodes, such as forwarded scripts and Pub/Sub messages.
//!
//! The rest of this file executes Redis commands received as JSON over HTTP, and converts the replies to
//! JSON. Each request runs in its own temporary session, so commands that need a lasting connection are
//! refused.

use core::fmt::NumBuffer;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_api::error::Error;
use quorate_auth::Caller;
use quorate_commands::errors;
use quorate_commands::planners::collections::block_timeout;
use quorate_commands::planners::spec::Property;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_node::routing::Ending;
use quorate_node::{JsonCommands, JsonReply, KeyEventBatch, RedisCommands, Requesters};
use quorate_primitives::blocking;
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_telemetry::trace;

use crate::connection::Registration;
use crate::execution_memory::Section;
use crate::limits::{RESP_OUTPUT_BYTES_MAX, UNRESERVED_ARGUMENTS_MAX};
use crate::server::{pubsub, sentinel, transaction_rejection};
use crate::session::{ListenerKind, Session};
use crate::{Resp, RespShared, audit, command_table, executor, scripting};

/// The error text for a request whose session was evicted, which is how the node frees client memory.
const EVICTED: &str =
    "The replies were dropped because client buffers exceed --client-memory-max; request less data";

impl RedisCommands for Resp {
    fn run_json(&self, commands: JsonCommands) -> BoxFuture<'static, Vec<JsonReply>> {
        Box::pin(execute_json(self.shared.clone(), commands))
    }

    fn refusal(&self, commands: &JsonCommands) -> Option<String> {
        let reason = refusal(&commands.commands, commands.is_transaction)?;
        audit_refusal(&self.shared, &commands.caller, &commands.commands);
        Some(format!("ERR {reason}"))
    }

    fn error_of(&self, reply: &str) -> Option<Error> {
        errors::from_reply(reply)
    }

    fn run_script(&self, message: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(scripting::serve(self.shared.clone(), message))
    }

    fn handle_broadcast(&self, message: Bytes) -> Bytes {
        // An empty response makes the sender treat this node as having no subscribers.
        pubsub::handle_broadcast(&self.shared, message).unwrap_or_default()
    }

    fn disconnect_subscribers(&self) {
        self.shared.broker.disconnect_all();
    }

    fn handle_query(&self, request: Bytes) -> BoxFuture<'static, Bytes> {
        let shared = self.shared.clone();
        Box::pin(async move { pubsub::handle_query(&shared, request).await.unwrap_or_default() })
    }

    fn publish_key_events(&self, batch: KeyEventBatch) -> BoxFuture<'static, bool> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let Some(node) = shared.node() else { return false };
            pubsub::publish_key_events(node, &shared.broker, &batch).await
        })
    }

    fn publish_master_switch(&self, old_address: &str, new_address: &str) {
        sentinel::publish_switch(&self.shared, old_address, new_address);
    }

    fn disconnect_clients_of_master(&self) {
        sentinel::disconnect_clients(&self.shared);
    }
}

/// Logs the audited commands of a request that is refused as a whole.
fn audit_refusal(shared: &RespShared, caller: &Caller, commands: &[Frame]) {
    if let Some(node) = shared.node() {
        let source = node.authenticator().audit().source(Some(caller.clone()), trace::client());
        audit::log_refused(&source, commands, DEFAULT_NAMESPACE);
    }
}

/// If the commands need a session that outlives the HTTP request, returns the reason and what to use
/// instead.
fn refusal(commands: &[Frame], is_transaction: bool) -> Option<String> {
    let mut is_in_multi = is_transaction;
    let mut is_watching = false;
    for (index, frame) in commands.iter().enumerate() {
        let Some(entry) = frame.first().and_then(|name| command_table::find(name)) else { continue };
        let (spec, arguments) = (entry.spec, &frame[1..]);
        if !spec.accepts_arity(frame.len()) {
            continue;
        }

        let remedy = match spec.name {
            "quit" | "reset" => Some("needs a connection; end the request instead"),
            // The JSON results are converted from RESP2 replies, so the protocol must stay at
            // version 2.
            "hello" if arguments.first().is_some_and(|version| version != "2") => {
                Some("cannot change the protocol over HTTP; use the Redis port for RESP3")
            }
            "multi" | "exec" | "discard" | "watch" if is_transaction => Some(
                "cannot be used in /v1/redis/multi-exec, which adds MULTI and EXEC itself; use /v1/redis/pipeline",
            ),
            "client" if spec.call_has(arguments, Property::NoMulti) => {
                Some("needs a connection for this subcommand; use the Redis port")
            }
            _ if spec.call_has(arguments, Property::NoMulti) => {
                Some("needs a connection; use the Redis port, or GET /v1/watch for changes of keys")
            }
            // In a transaction, these commands do not wait in Redis either.
            _ if !is_in_multi && block_timeout(spec, arguments).is_some() => Some(
                "cannot wait over HTTP; use the Redis port, or the form that does not block, such as LPOP for BLPOP",
            ),
            _ if index + 1 == commands.len() && only_configures_session(spec.name, arguments) => Some(
                "affects only the later commands of its request; send them together to /v1/redis/pipeline",
            ),
            _ => None,
        };
        if let Some(remedy) = remedy {
            return Some(format!("{} {remedy}", spec.name.to_uppercase()));
        }

        // Track the state of the transaction, because the request must not end inside one.
        match spec.name {
            "multi" => is_in_multi = true,
            "watch" => is_watching = true,
            "unwatch" if !is_in_multi => is_watching = false,
            "exec" | "discard" if is_in_multi => (is_in_multi, is_watching) = (false, false),
            _ => {}
        }
    }

    if is_in_multi && !is_transaction {
        return Some(
            "MULTI needs EXEC in the same request; send the commands to /v1/redis/multi-exec".into(),
        );
    }
    is_watching.then(|| "WATCH ends with its request; use POST /v1/txn with a comparison, or a script".into())
}

fn only_configures_session(name: &str, arguments: &[Bytes]) -> bool {
    const CLIENT_SETTINGS: [&str; 6] = ["setname", "setinfo", "tracking", "caching", "no-evict", "no-touch"];
    let is_setting =
        |word: &Bytes| CLIENT_SETTINGS.iter().any(|setting| word.eq_ignore_ascii_case(setting.as_bytes()));
    match name {
        "select" | "auth" | "readonly" | "readwrite" => true,
        "hello" => !arguments.is_empty(),
        "client" => arguments.first().is_some_and(is_setting),
        _ => false,
    }
}

async fn execute_json(shared: Arc<RespShared>, request: JsonCommands) -> Vec<JsonReply> {
    let JsonCommands { caller, requesters, mut commands, is_transaction, base64 } = request;
    if let Some(Value::Error(error)) = commands.iter().find_map(rejection) {
        audit_refusal(&shared, &caller, &commands);
        return vec![Err(error)];
    }
    let count = commands.len();

    // The error code if the replies are lost. Only `UNKNOWN` warns the client that writes may have been
    // applied.
    let code = if commands.iter().all(only_reads) { "OOM" } else { "UNKNOWN" };
    if is_transaction {
        let command = |name: &'static str| vec![Bytes::from_static(name.as_bytes())];
        commands.insert(0, command("MULTI"));
        commands.push(command("EXEC"));
    }
    let Some(out) = execute(shared, caller, requesters, &commands).await else {
        return vec![Err(format!("{code} {EVICTED}")); if is_transaction { 1 } else { count }];
    };
    let is_heavy = out.len() > HEAVY_READ_BYTES;
    blocking::compute_if(is_heavy, move || to_json(&out, count, is_transaction, base64)).await
}

/// Converts the encoded replies to `count` commands.
fn to_json(replies: &[u8], count: usize, is_transaction: bool, base64: bool) -> Vec<JsonReply> {
    let mut reader = ReplyReader { remaining: replies, base64 };
    if !is_transaction {
        return (0..count).map(|_| reader.result()).collect();
    }
    // The first rejected command's error is more informative than the resulting error of `EXEC`.
    // The range is inclusive, because the reply to `MULTI` precedes those of the queued commands.
    let queued: Vec<JsonReply> = (0..=count).map(|_| reader.result()).collect();
    let error = queued.into_iter().find(Result::is_err);
    error.map_or_else(|| reader.results(), |error| vec![error])
}

/// Returns whether a command certainly changes nothing, so that its outcome is known even without its reply.
fn only_reads(frame: &Frame) -> bool {
    command_table::find(&frame[0]).is_some_and(|entry| entry.spec.flags.contains(&"readonly"))
}

/// Returns the error for an empty command, or for one that might not have exactly one reply, as `to_json`
/// requires. Returns `None` for all others.
fn rejection(frame: &Frame) -> Option<Value> {
    let Some(name) = frame.first() else { return Some(Value::err("empty command")) };
    transaction_rejection(command_table::find(name)?.spec, &frame[1..])
}

/// Executes commands and returns their encoded replies. Returns `None` if the client was evicted.
async fn execute(
    shared: Arc<RespShared>,
    caller: Caller,
    requesters: Requesters,
    commands: &[Frame],
) -> Option<BytesMut> {
    let unspecified = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let addr = trace::client().unwrap_or(unspecified);
    let client = shared.clients(ListenerKind::Standalone).register(addr, unspecified);
    let _registration = Registration(shared.clone(), ListenerKind::Standalone, client.id);
    let mut session = Session::new(client, ListenerKind::Standalone, &shared.config);
    session.requesters = requesters;

    // Keep errors such as `CLUSTERDOWN`, which the standalone port translates for clients that do not know
    // Redis Cluster.
    session.replies.translates_errors = false;
    session.sign_in(caller);
    let mut out = BytesMut::new();
    let mut at = 0;
    let has_many_arguments = commands.iter().map(Vec::len).sum::<usize>() > UNRESERVED_ARGUMENTS_MAX;
    let mut section = Section::default();
    while at < commands.len() && out.len() < RESP_OUTPUT_BYTES_MAX {
        let reserved = if has_many_arguments {
            Box::pin(section.reserve(&shared, &mut session, commands, at, &mut out)).await
        } else {
            Some(commands)
        };
        let Some(reserved) = reserved else {
            at += 1;
            // The later commands depend on the refused one, as on a `MULTI` or a `SELECT`.
            if session.has_quit() {
                break;
            }
            continue;
        };

        // A run is as many of the next commands as the executor can submit as one request.
        let run = executor::execute_run(&shared, &mut session, reserved, at, &mut out);
        at = trace::scope(trace::Protocol::Resp, Box::pin(run)).await;
        section.release();
        session.charge_state();
        if session.client.account.is_evicted() {
            return None;
        }

        match &mut session.blocked {
            // Waits for a lock or a fill lease (the right to load a missing key) do block. The HTTP server
            // drops this future when the client disconnects, which ends the wait.
            Some(blocked) if blocked.awaits_lock_or_lease() => tokio::select! {
                biased;
                () = session.client.presence.await_any(&[Ending::Killed]) => {
                    blocked.finish_with(Value::err("CLIENT KILL has ended the wait"));
                }
                () = blocked.wait(shared.node()?, &shared.blocked) => {}
            },
            // The other blocking commands do not block over HTTP.
            Some(blocked) => blocked.finish_with(Value::NullArray),
            None => {}
        }
    }

    for _ in at..commands.len() {
        let reason = if session.has_quit() {
            "a preceding command was refused".to_owned()
        } else {
            format!(
                "the replies to the preceding commands reached the limit of {RESP_OUTPUT_BYTES_MAX} bytes"
            )
        };
        let reply = Value::err(format_args!("not executed: {reason}; send this command in another request"));
        session.write_reply(&reply, &mut out);
    }
    Some(out)
}

/// Converts RESP2 replies to JSON text. A tree of JSON values would need up to a hundred times their memory.
struct ReplyReader<'a> {
    remaining: &'a [u8],
    /// Whether the client has asked for strings in base64. Errors and the status `OK` stay plain text.
    base64: bool,
}

impl<'a> ReplyReader<'a> {
    fn result(&mut self) -> JsonReply {
        if self.remaining.first() == Some(&b'-') {
            return Err(String::from_utf8_lossy(&self.line()[1..]).into_owned());
        }
        let mut json = Vec::new();
        self.write_next(&mut json);
        Ok(json)
    }

    /// Returns the individual replies within an `EXEC` reply, or its single error.
    fn results(&mut self) -> Vec<JsonReply> {
        if self.remaining.first() != Some(&b'*') {
            return vec![self.result()];
        }
        let count = std::str::from_utf8(&self.line()[1..]).ok().and_then(|count| count.parse().ok());
        (0..count.unwrap_or(0)).map(|_| self.result()).collect()
    }

    fn write_next(&mut self, json: &mut Vec<u8>) {
        let Some((kind, line)) = self.line().split_first() else { return json.extend_from_slice(b"null") };
        let text = String::from_utf8_lossy(line);
        match (kind, text.parse::<i64>().unwrap_or(-1)) {
            (b':', number) => json.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes()),
            (b'$', len @ 0..) => {
                let (bytes, rest) = self.remaining.split_at((len as usize).min(self.remaining.len()));
                self.remaining = rest.get(2..).unwrap_or_default();
                self.write_bytes(bytes, json);
            }
            (b'*', count @ 0..) => {
                json.push(b'[');
                for index in 0..count {
                    if index > 0 {
                        json.push(b',');
                    }
                    self.write_next(json);
                }
                json.push(b']');
            }
            (b'$' | b'*', _) => json.extend_from_slice(b"null"),
            (b'+', _) if line != b"OK" => self.write_bytes(line, json),
            _ => write_string(&text, json),
        }
    }

    fn line(&mut self) -> &'a [u8] {
        let end =
            self.remaining.windows(2).position(|bytes| bytes == b"\r\n").unwrap_or(self.remaining.len());
        let (line, rest) = self.remaining.split_at(end);
        self.remaining = rest.get(2..).unwrap_or_default();
        line
    }

    fn write_bytes(&self, bytes: &[u8], json: &mut Vec<u8>) {
        if self.base64 {
            return write_string(&BASE64.encode(bytes), json);
        }
        if let Ok(text) = std::str::from_utf8(bytes) {
            return write_string(text, json);
        }

        // No RESP2 reply is an object, so the marker cannot be mistaken for a value.
        json.extend_from_slice(br#"{"value_b64":"#);
        write_string(&BASE64.encode(bytes), json);
        json.push(b'}');
    }
}

fn write_string(text: &str, json: &mut Vec<u8>) {
    serde_json::to_writer(json, text).expect("a string is serialisable, and a vector accepts any bytes");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_binary_strings_are_marked_as_base64() {
        let mut reader = ReplyReader { remaining: b"*2\r\n$1\r\na\r\n$1\r\n\xff\r\n", base64: false };
        assert_eq!(reader.result(), Ok(br#"["a",{"value_b64":"/w=="}]"#.to_vec()));
    }

    #[test]
    fn replies_use_upstash_format() {
        let read = |base64, text: &str| ReplyReader { remaining: text.as_bytes(), base64 }.result();
        for (encoded, plain, base64) in [
            ("+OK\r\n", r#""OK""#, r#""OK""#),
            ("+PONG\r\n", r#""PONG""#, r#""UE9ORw==""#),
            (":-5\r\n", "-5", "-5"),
            ("$2\r\nhi\r\n", r#""hi""#, r#""aGk=""#),
            ("$-1\r\n", "null", "null"),
            ("*2\r\n$0\r\n\r\n*1\r\n:1\r\n", r#"["",[1]]"#, r#"["",[1]]"#),
        ] {
            assert_eq!((read(false, encoded), read(true, encoded)), (Ok(plain.into()), Ok(base64.into())));
        }
        assert_eq!(read(true, "-ERR no\r\n"), Err("ERR no".to_owned()));
    }
}
