//! `CLIENT`: the connections of this node, and the settings of this one.

use std::sync::Arc;

use bytes::Bytes;

use super::client_args::{is, is_long, is_name, name, number, too_long};
use super::{Call, help, no_subcommand, tracking, wrong_number};
use quorate_common::config::NoConsistency;
use crate::clients::RespClient;
use crate::session::ReplyMode;
use quorate_redis::protocol::Value;

const HELP: &[&str] = &[
    "CONSISTENCY [linearizable|lease|local]",
    "    How fresh reads of this connection are (Quorate's own).",
    "CACHING (yes|no)",
    "    Whether the keys of the next command are tracked.",
    "GETNAME",
    "    The name of this connection.",
    "GETREDIR",
    "    Who hears in place of this connection that keys have changed.",
    "ID",
    "    The number of this connection.",
    "INFO",
    "    What LIST shows of this connection.",
    "KILL <ip:port> | ID <id> | ADDR <ip:port> | LADDR <ip:port> | USER <name> | SKIPME (yes|no)",
    "    End connections of this node.",
    "LIST [TYPE (normal|master|replica|pubsub)] [ID <id> ...]",
    "    The connections of this node.",
    "NO-EVICT (on|off), NO-TOUCH (on|off)",
    "    Accepted, without effect.",
    "REPLY (on|off|skip)",
    "    Which answers this connection wants.",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "    The library this connection uses.",
    "SETNAME <name>",
    "    Give this connection a name.",
    "TRACKING (on|off) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]",
    "    Hear which of the keys that this client keeps have changed.",
    "TRACKINGINFO",
    "    What this connection tracks.",
    "UNBLOCK <id> [TIMEOUT|ERROR]",
    "    End the command that waits on a connection of this node.",
    "UNPAUSE",
    "    Accepted: nothing is ever paused.",
];

/// The answer of a command that somebody ended.
const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// `CLIENT UNBLOCK`: ends a command that waits.
fn unblock(call: &Call<'_>, id: &Bytes, answer: Value) -> Value {
    let Some(id) = number(id).and_then(|id| u64::try_from(id).ok()) else {
        return Value::err("value is not an integer or out of range");
    };
    let clients = call.shared.clients(call.session.face).all();
    Value::flag(clients.iter().any(|client| client.id == id && client.unblock(answer.clone())))
}

/// Runs a subcommand. Returns `None` if it has no answer.
pub(super) async fn run(call: &mut Call<'_>) -> Option<Value> {
    let (subcommand, arguments) = call.arguments.split_first()?;
    let word = subcommand.to_ascii_lowercase();
    Some(match (word.as_slice(), arguments) {
        (b"reply", [how]) => return reply(call, how),
        (b"id", []) => Value::Int(i64::try_from(call.session.client.id).unwrap_or(i64::MAX)),
        (b"info", []) => Value::Verbatim(call.session.client.line()),
        (b"list", filter) => list(call, filter),
        (b"getname", []) => {
            Value::bulk_or_null(Some(call.session.client.name.lock().clone()).filter(|name| !name.is_empty()))
        }
        (b"setname", [name]) => set_name(call, name),
        (b"setinfo", [what, value]) => set_info(call, what, value),
        (b"consistency", []) => Value::text(call.session.consistency.name()),
        (b"consistency", [wanted]) => consistency(call, wanted),
        (b"no-evict" | b"no-touch", [on]) if is(on, "on") || is(on, "off") => Value::OK,
        (b"no-evict" | b"no-touch", [_]) => Value::err("syntax error"),
        (b"unpause", []) => Value::OK,
        (b"getredir", []) => Value::Int(tracking::redirect(call)),
        (b"tracking", [on, options @ ..]) => tracking::track(call, on, options).await,
        (b"trackinginfo", []) => tracking::info(call),
        (b"caching", [how]) => tracking::caching(call, how),
        (b"kill", filter @ [_, ..]) => kill(call, filter),
        (b"unblock", [id]) => unblock(call, id, Value::NullArray),
        (b"unblock", [id, how]) if is(how, "timeout") => unblock(call, id, Value::NullArray),
        (b"unblock", [id, how]) if is(how, "error") => unblock(call, id, Value::Error(UNBLOCKED.to_owned())),
        (b"unblock", [_, _]) => Value::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        (b"help", []) => help("CLIENT", HELP),
        (b"pause", _) => {
            let subcommand = crate::reply::quoted(subcommand);
            Value::err(format_args!("CLIENT {subcommand} is not supported"))
        }
        (
            b"reply" | b"id" | b"info" | b"getname" | b"setname" | b"setinfo" | b"consistency" | b"no-evict"
            | b"no-touch" | b"unpause" | b"getredir" | b"tracking" | b"trackinginfo" | b"caching" | b"kill"
            | b"unblock" | b"help",
            _,
        ) => wrong_number("client", subcommand),
        _ => no_subcommand("CLIENT", subcommand),
    })
}

fn reply(call: &mut Call<'_>, how: &[u8]) -> Option<Value> {
    let replies = match how {
        how if is(how, "on") => ReplyMode::On,
        how if is(how, "off") => ReplyMode::Off,
        how if is(how, "skip") => ReplyMode::SkipNext,
        _ => return Some(Value::err("syntax error")),
    };
    // As in Redis, `SKIP` has no effect while answers are off.
    if (call.session.replies, replies) != (ReplyMode::Off, ReplyMode::SkipNext) {
        call.session.replies = replies;
    }
    (replies == ReplyMode::On).then_some(Value::OK)
}

fn set_name(call: &Call<'_>, wanted: &Bytes) -> Value {
    match name(wanted) {
        Ok(name) => {
            *call.session.client.name.lock() = name;
            Value::OK
        }
        Err(refused) => refused,
    }
}

fn set_info(call: &Call<'_>, what: &[u8], value: &Bytes) -> Value {
    let place = match what {
        what if is(what, "lib-name") => 0,
        what if is(what, "lib-ver") => 1,
        _ => {
            let what = crate::reply::quoted(what);
            return Value::err(format_args!("Unrecognized option '{what}'"));
        }
    };
    if !is_name(value) {
        let what = crate::reply::quoted(what).to_ascii_lowercase();
        return Value::err(format_args!("{what} cannot contain spaces, newlines or special characters."));
    }
    if is_long(value) {
        return too_long();
    }
    call.session.client.library.lock()[place] = Bytes::copy_from_slice(value);
    Value::OK
}

fn consistency(call: &mut Call<'_>, wanted: &[u8]) -> Value {
    let parsed = std::str::from_utf8(wanted).map_err(|_| NoConsistency).and_then(str::parse);
    match parsed {
        Ok(consistency) => {
            call.session.consistency = consistency;
            Value::OK
        }
        Err(error) => Value::err(error),
    }
}

fn list(call: &Call<'_>, filter: &[Bytes]) -> Value {
    let all = call.shared.clients(call.session.face).all();
    let chosen: Vec<Arc<RespClient>> = match filter {
        [] => all,
        [word, kind] if is(word, "type") => match ClientType::read(kind) {
            Ok(kind) => all.into_iter().filter(|client| kind.is_of(client)).collect(),
            Err(refused) => return refused,
        },
        [word, ids @ ..] if is(word, "id") && !ids.is_empty() => {
            let ids: Option<Vec<i64>> = ids.iter().map(number).collect();
            let Some(ids) = ids else { return Value::err("Invalid client ID") };
            all.into_iter().filter(|client| ids.contains(&(client.id as i64))).collect()
        }
        _ => return Value::err("syntax error"),
    };
    Value::Verbatim(chosen.iter().map(|client| client.line()).collect())
}

/// A type of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    Subscriber,
    /// Another server. None connects here.
    Server,
}

impl ClientType {
    fn read(word: &[u8]) -> Result<Self, Value> {
        match word {
            word if is(word, "normal") => Ok(Self::Normal),
            word if is(word, "pubsub") => Ok(Self::Subscriber),
            word if ["master", "replica", "slave"].iter().any(|name| is(word, name)) => Ok(Self::Server),
            word => {
                let word = crate::reply::quoted(word);
                Err(Value::err(format_args!("Unknown client type '{word}'")))
            }
        }
    }

    fn is_of(self, client: &RespClient) -> bool {
        match self {
            Self::Normal => !client.is_subscriber(),
            Self::Subscriber => client.is_subscriber(),
            Self::Server => false,
        }
    }
}

/// The filter that selects the connections for `CLIENT KILL`.
#[derive(Debug, Default)]
struct Victims {
    id: Option<i64>,
    addr: Option<String>,
    local: Option<String>,
    user: Option<String>,
    kind: Option<ClientType>,
    spare_me: bool,
}

fn kill(call: &mut Call<'_>, filter: &[Bytes]) -> Value {
    let old_form = filter.len() == 1;
    let victims = if old_form {
        Ok(Victims {
            addr: Some(crate::reply::quoted(&filter[0]).into_owned()),
            ..Victims::default()
        })
    } else {
        victims(filter)
    };
    let victims = match victims {
        Ok(victims) => victims,
        Err(value) => return value,
    };
    let killed = end(call, &victims);
    match (old_form, killed) {
        (true, 0) => Value::err("No such client"),
        (true, _) => Value::OK,
        (false, killed) => Value::Int(killed),
    }
}

fn victims(mut filter: &[Bytes]) -> Result<Victims, Value> {
    let mut victims = Victims { spare_me: true, ..Victims::default() };
    while let [what, value, rest @ ..] = filter {
        let text = || Some(crate::reply::quoted(value).into_owned());
        match what {
            what if is(what, "id") => {
                let id = number(value).filter(|id| *id > 0);
                victims.id = Some(id.ok_or_else(|| Value::err("client-id should be greater than 0"))?);
            }
            what if is(what, "addr") => victims.addr = text(),
            what if is(what, "laddr") => victims.local = text(),
            what if is(what, "type") => victims.kind = Some(ClientType::read(value)?),
            what if is(what, "user") => victims.user = text(),
            what if is(what, "skipme") && is(value, "yes") => victims.spare_me = true,
            what if is(what, "skipme") && is(value, "no") => victims.spare_me = false,
            _ => return Err(Value::err("syntax error")),
        }
        filter = rest;
    }
    if filter.is_empty() { Ok(victims) } else { Err(Value::err("syntax error")) }
}

/// Ends the selected connections and returns how many there were.
fn end(call: &mut Call<'_>, victims: &Victims) -> i64 {
    let me = call.session.client.id;
    let meant = |client: &&Arc<RespClient>| {
        let is_spared = victims.spare_me && client.id == me;
        !is_spared
            && victims.kind.is_none_or(|kind| kind.is_of(client))
            && victims.id.is_none_or(|id| client.id as i64 == id)
            && victims.addr.as_ref().is_none_or(|addr| *addr == client.addr.to_string())
            && victims.local.as_ref().is_none_or(|local| *local == client.local.to_string())
            && victims.user.as_ref().is_none_or(|user| user.as_bytes() == *client.user.lock())
    };
    let clients = call.shared.clients(call.session.face);
    let all = clients.all();
    let mut killed = 0;
    for client in all.iter().filter(meant) {
        if client.id == me {
            call.session.closing = true
        } else {
            clients.kill(client)
        }
        killed += 1;
    }
    killed
}
