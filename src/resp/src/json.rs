//! Commands that came as JSON over HTTP, answered as JSON. They are carried out as those of a connection that lasts
//! as long as the request.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use serde_json::{Value as Json, json};

use crate::connection::Leave;
use quorate_redis::protocol::parse::Frame;
use crate::server::{pubsub, unfit_for_queue};
use crate::session::{Face, Session};
use crate::command_table;
use crate::command_table::What;
use quorate_redis::protocol::Value;
use crate::{Resp, RespShared, executor, scripting};
use quorate_net::auth::Caller;
use quorate_common::limits::RESP_OUTPUT_BYTES_MAX;
use quorate_node::{ChannelMessage, JsonCommands, KeyEventMessage, RedisCommands};

/// The error for a request whose replies were dropped by client eviction.
const EVICTED: &str =
    "UNKNOWN The replies were dropped because client buffers exceed --client-memory-max; request less data";

impl RedisCommands for Resp {
    fn run_json(&self, commands: JsonCommands) -> BoxFuture<'static, Vec<Json>> {
        Box::pin(answers(self.shared.clone(), commands))
    }

    fn run_script(&self, message: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(scripting::serve(self.shared.clone(), message))
    }

    fn hear(&self, message: Bytes) -> Bytes {
        // Without an answer, this node counts as one without subscribers.
        pubsub::hear(&self.shared, message).unwrap_or_default()
    }

    fn publish(&self, messages: Vec<ChannelMessage>) -> BoxFuture<'static, ()> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let Some(node) = shared.node() else { return };
            pubsub::publish_everywhere(node, &shared.hub, false, &messages).await;
        })
    }

    fn publish_key_events(&self, events: Vec<KeyEventMessage>) -> BoxFuture<'static, ()> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let Some(node) = shared.node() else { return };
            pubsub::publish_key_events(node, &shared.hub, &events).await;
        })
    }
}

async fn answers(shared: Arc<RespShared>, request: JsonCommands) -> Vec<Json> {
    let JsonCommands { caller, mut commands, is_transaction, base64 } = request;
    if let Some(Value::Error(refused)) = commands.iter().find_map(refused) {
        return vec![json!({ "error": refused })];
    }
    let count = commands.len();
    if is_transaction {
        let word = |name: &'static str| vec![Bytes::from_static(name.as_bytes())];
        commands.insert(0, word("MULTI"));
        commands.push(word("EXEC"));
    }
    let Some(out) = carry_out(shared, caller, &commands).await else {
        return vec![json!({ "error": EVICTED }); if is_transaction { 1 } else { count }];
    };
    let mut reader = AnswerReader { left: &out, base64 };
    if !is_transaction {
        return (0..count).map(|_| reader.result()).collect();
    }
    // The first command that was refused says more than `EXEC`, which was refused because of it.
    let queued: Vec<Json> = (0..=count).map(|_| reader.result()).collect();
    let refused = queued.into_iter().find(|answer| answer.get("error").is_some());
    refused.map_or_else(|| reader.results(), |refused| vec![refused])
}

/// Returns the error for a command that would make answers unreadable.
fn refused(frame: &Frame) -> Option<Value> {
    let Some(name) = frame.first() else { return Some(Value::err("empty command")) };
    match command_table::find(name)?.what {
        What::Server(server) => unfit_for_queue(server, &frame[1..]),
        What::Data(_) => None,
    }
}

/// Executes commands and returns their encoded replies. Returns `None` if the client was evicted.
async fn carry_out(shared: Arc<RespShared>, caller: Caller, commands: &[Frame]) -> Option<BytesMut> {
    let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let client = shared.clients(Face::Plain).enter(nowhere, nowhere);
    let _listed = Leave(shared.clone(), Face::Plain, client.id);
    let mut session = Session::new(client, Face::Plain, &shared.config);
    if let Caller::Granted(grant) = caller {
        session.sign_in(grant);
    }
    let (mut out, mut at) = (BytesMut::new(), 0);
    while at < commands.len() && out.len() < RESP_OUTPUT_BYTES_MAX {
        at = executor::advance(&shared, &mut session, commands, at, &mut out).await;
        if session.client.account.is_evicted() {
            return None;
        }
        // Nobody waits for parts over HTTP.
        session.blocked.iter_mut().for_each(|blocked| blocked.end(Value::NullArray));
    }
    for _ in at..commands.len() {
        session.answer(&Value::err("not carried out: the answers before this one are too long"), &mut out);
    }
    Some(out)
}

/// Reads answers in version 2 of the protocol.
struct AnswerReader<'a> {
    left: &'a [u8],
    base64: bool,
}

impl<'a> AnswerReader<'a> {
    /// Returns the next answer in an object that says whether it is an error.
    fn result(&mut self) -> Json {
        if self.left.first() == Some(&b'-') {
            json!({ "error": self.next() })
        } else {
            json!({ "result": self.next() })
        }
    }

    /// Returns the answers in the answer to `EXEC`, or the error that stands for all.
    fn results(&mut self) -> Vec<Json> {
        if self.left.first() != Some(&b'*') {
            return vec![self.result()];
        }
        let count = std::str::from_utf8(&self.line()[1..]).ok().and_then(|count| count.parse().ok());
        (0..count.unwrap_or(0)).map(|_| self.result()).collect()
    }

    fn next(&mut self) -> Json {
        let line = self.line();
        let Some((kind, line)) = line.split_first() else { return Json::Null };
        let text = String::from_utf8_lossy(line);
        let number = || text.parse::<i64>().unwrap_or(-1);
        match (kind, number()) {
            (b':', _) => json!(number()),
            (b'$', len @ 0..) => {
                let (bytes, rest) = self.left.split_at((len as usize).min(self.left.len()));
                self.left = rest.get(2..).unwrap_or_default();
                self.string(bytes)
            }
            (b'*', count @ 0..) => (0..count).map(|_| self.next()).collect(),
            (b'$' | b'*', _) => Json::Null,
            (b'+', _) if line != b"OK" => self.string(line),
            _ => json!(text),
        }
    }

    fn line(&mut self) -> &'a [u8] {
        let end = self.left.windows(2).position(|bytes| bytes == b"\r\n").unwrap_or(self.left.len());
        let (line, rest) = self.left.split_at(end);
        self.left = rest.get(2..).unwrap_or_default();
        line
    }

    fn string(&self, bytes: &[u8]) -> Json {
        if self.base64 { json!(BASE64_STANDARD.encode(bytes)) } else { json!(String::from_utf8_lossy(bytes)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_have_the_form_that_clients_of_upstash_expect() {
        let read = |base64, text: &str| AnswerReader { left: text.as_bytes(), base64 }.result().to_string();
        for (encoded, plain, base64) in [
            ("+OK\r\n", r#"{"result":"OK"}"#, r#"{"result":"OK"}"#),
            ("+PONG\r\n", r#"{"result":"PONG"}"#, r#"{"result":"UE9ORw=="}"#),
            (":-5\r\n", r#"{"result":-5}"#, r#"{"result":-5}"#),
            ("$2\r\nhi\r\n", r#"{"result":"hi"}"#, r#"{"result":"aGk="}"#),
            ("$-1\r\n", r#"{"result":null}"#, r#"{"result":null}"#),
            ("*2\r\n$0\r\n\r\n*1\r\n:1\r\n", r#"{"result":["",[1]]}"#, r#"{"result":["",[1]]}"#),
            ("-ERR no\r\n", r#"{"error":"ERR no"}"#, r#"{"error":"ERR no"}"#),
        ] {
            assert_eq!((read(false, encoded), read(true, encoded)), (plain.to_owned(), base64.to_owned()));
        }
    }
}
