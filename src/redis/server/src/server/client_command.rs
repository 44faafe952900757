//! `CLIENT`: lists and kills this node's connections, and configures the current one.

use std::sync::Arc;

use bytes::Bytes;
use quorate_commands::planners::args::is_keyword;
use quorate_commands::protocol::Value;
use quorate_config::ParseConsistencyError;

use super::{Call, flatten, help, number, subcommand_error, tracking};
use crate::client_registry::RespClient;
use crate::limits::RESP_NAME_BYTES_MAX;
use crate::session::ReplyMode;

const HELP: &[&str] = &[
    "CONSISTENCY [linearizable|lease|local]",
    "    Get or set this connection's read consistency (Quorate extension).",
    "CACHING (yes|no)",
    "    Enable or disable tracking of the keys of the next command.",
    "GETNAME",
    "    Return the name of this connection.",
    "GETREDIR",
    "    Return the id of the client that receives this connection's invalidations.",
    "ID",
    "    Return the id of this connection.",
    "INFO",
    "    Return information about this connection.",
    "KILL <ip:port> | ID <id> | ADDR <ip:port> | LADDR <ip:port> | USER <name> | MAXAGE <seconds> | SKIPME (yes|no)",
    "    Close connections to this node.",
    "LIST [TYPE (normal|master|replica|pubsub)] [ID <id> ...]",
    "    List the connections to this node.",
    "NO-EVICT (on|off), NO-TOUCH off",
    "    Accepted, without effect.",
    "REPLY (on|off|skip)",
    "    Control whether this connection receives replies.",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "    Set the name or version of the client library.",
    "SETNAME <name>",
    "    Set the name of this connection.",
    "TRACKING (on|off) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]",
    "    Enable or disable invalidation messages for client-side caching.",
    "TRACKINGINFO",
    "    Return this connection's tracking settings.",
    "UNBLOCK <id> [TIMEOUT|ERROR]",
    "    Unblock a client that is blocked on this node.",
    "UNPAUSE",
    "    Has no effect: clients are never paused.",
];

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
const BAD_NAME: &str = "Client names cannot contain spaces, newlines or special characters.";

fn unblock(call: &Call<'_>, id: &Bytes, reply: Value) -> Value {
    let Some(id) = number(id).and_then(|id| u64::try_from(id).ok()) else {
        return Value::err("value is not an integer or out of range");
    };
    let clients = call.shared.clients(call.session.listener_kind).all();
    Value::flag(clients.iter().any(|client| client.id == id && client.unblock(reply.clone())))
}

/// Runs a `CLIENT` subcommand. Returns `None` if it has no reply.
pub(super) async fn run(call: &mut Call<'_>) -> Option<Value> {
    let (subcommand, arguments) = call.arguments.split_first()?;
    let name = subcommand.to_ascii_lowercase();

    Some(match (name.as_slice(), arguments) {
        (b"reply", [mode]) => return set_reply_mode(call, mode),
        (b"id", []) => Value::count(call.session.client.id),
        (b"info", []) => Value::Verbatim(call.session.client.info_line()),
        (b"list", filter) => list(call, filter),
        (b"getname", []) => {
            Value::bulk_or_null(Some(call.session.client.name.lock().clone()).filter(|name| !name.is_empty()))
        }
        (b"setname", [name]) => flatten(set_name(call, name)),
        (b"setinfo", [option, value]) => flatten(set_info(call, option, value)),
        (b"consistency", []) => Value::text(call.session.consistency.name()),
        (b"consistency", [level]) => consistency(call, level),
        (b"no-touch", [on]) if is_keyword(on, "on") => {
            Value::err("CLIENT NO-TOUCH ON is not supported: the accesses of all connections are recorded")
        }
        (b"no-evict" | b"no-touch", [on]) if is_keyword(on, "on") || is_keyword(on, "off") => Value::OK,
        (b"no-evict" | b"no-touch", [_]) => Value::err("syntax error"),
        (b"unpause", []) => Value::OK,

        (b"getredir", []) => Value::Int(tracking::redirect(call)),
        (b"tracking", [on, options @ ..]) => tracking::track(call, on, options).await,
        (b"trackinginfo", []) => tracking::info(call),
        (b"caching", [mode]) => tracking::caching(call, mode),

        (b"kill", filter @ [_, ..]) => flatten(kill(call, filter)),
        (b"unblock", [id]) => unblock(call, id, Value::NullArray),
        (b"unblock", [id, mode]) if is_keyword(mode, "timeout") => unblock(call, id, Value::NullArray),
        (b"unblock", [id, mode]) if is_keyword(mode, "error") => {
            unblock(call, id, Value::Error(UNBLOCKED.to_owned()))
        }
        (b"unblock", [_, _]) => Value::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),

        (b"help", []) => help("CLIENT", HELP),
        (b"pause", _) => {
            let subcommand = crate::reply::quoted(subcommand);
            Value::err(format_args!("CLIENT {subcommand} is not supported"))
        }
        _ => subcommand_error("CLIENT", subcommand),
    })
}

fn set_reply_mode(call: &mut Call<'_>, mode: &[u8]) -> Option<Value> {
    let replies = match mode {
        mode if is_keyword(mode, "on") => ReplyMode::On,
        mode if is_keyword(mode, "off") => ReplyMode::Off,
        mode if is_keyword(mode, "skip") => ReplyMode::SkipNext,
        _ => return Some(Value::err("syntax error")),
    };
    call.session.replies.set_mode(replies);
    (replies == ReplyMode::On).then_some(Value::OK)
}

fn set_name(call: &Call<'_>, requested: &Bytes) -> Result<Value, Value> {
    *call.session.client.name.lock() = parse_name(requested)?;
    Ok(Value::OK)
}

fn set_info(call: &Call<'_>, option: &[u8], value: &Bytes) -> Result<Value, Value> {
    // `library` holds the name and then the version.
    let index = match option {
        option if is_keyword(option, "lib-name") => 0,
        option if is_keyword(option, "lib-ver") => 1,
        _ => {
            let option = crate::reply::quoted(option);
            return Err(Value::err(format_args!("Unrecognized option '{option}'")));
        }
    };
    if !is_valid_name(value) {
        let option = crate::reply::quoted(option).to_ascii_lowercase();
        return Err(Value::err(format_args!(
            "{option} cannot contain spaces, newlines or special characters."
        )));
    }
    call.session.client.library.lock()[index] = parse_name(value)?;
    Ok(Value::OK)
}

fn consistency(call: &mut Call<'_>, level: &[u8]) -> Value {
    let parsed = std::str::from_utf8(level).map_err(|_| ParseConsistencyError).and_then(str::parse);
    match parsed {
        Ok(consistency) => {
            call.session.consistency = consistency;
            Value::OK
        }
        Err(error) => Value::err(error),
    }
}

fn list(call: &Call<'_>, filter: &[Bytes]) -> Value {
    let all = call.shared.clients(call.session.listener_kind).all();
    let selected: Vec<Arc<RespClient>> = match filter {
        [] => all,
        [arg, kind] if is_keyword(arg, "type") => match ClientType::parse(kind) {
            Ok(kind) => all.into_iter().filter(|client| kind.matches(client)).collect(),
            Err(error) => return error,
        },
        [arg, ids @ ..] if is_keyword(arg, "id") && !ids.is_empty() => {
            let ids: Option<Vec<i64>> = ids.iter().map(number).collect();
            let Some(ids) = ids else { return Value::err("Invalid client ID") };
            all.into_iter().filter(|client| ids.contains(&(client.id as i64))).collect()
        }
        _ => return Value::err("syntax error"),
    };
    Value::Verbatim(selected.iter().map(|client| client.info_line()).collect())
}

/// The `TYPE` filter of `CLIENT LIST` and `CLIENT KILL`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    Subscriber,
    /// A master or replica. No such client connects to Quorate.
    Server,
}

impl ClientType {
    fn parse(arg: &[u8]) -> Result<Self, Value> {
        match arg {
            arg if is_keyword(arg, "normal") => Ok(Self::Normal),
            arg if is_keyword(arg, "pubsub") => Ok(Self::Subscriber),
            arg if ["master", "replica", "slave"].iter().any(|name| is_keyword(arg, name)) => {
                Ok(Self::Server)
            }
            arg => {
                let arg = crate::reply::quoted(arg);
                Err(Value::err(format_args!("Unknown client type '{arg}'")))
            }
        }
    }

    fn matches(self, client: &RespClient) -> bool {
        match self {
            Self::Normal => !client.is_subscriber(),
            Self::Subscriber => client.is_subscriber(),
            Self::Server => false,
        }
    }
}

/// The filter that selects the connections for `CLIENT KILL`.
#[derive(Debug, Default)]
struct KillFilter {
    id: Option<i64>,
    addr: Option<String>,
    local: Option<String>,
    user: Option<String>,
    kind: Option<ClientType>,
    /// Only connections that are at least this old are closed.
    max_age_seconds: Option<u64>,
    skip_me: bool,
}

fn kill(call: &mut Call<'_>, args: &[Bytes]) -> Result<Value, Value> {
    // The old form, `CLIENT KILL addr`, takes only an address.
    let [addr] = args else { return Ok(Value::Int(kill_matching(call, &parse_kill_filter(args)?))) };
    let filter = KillFilter { addr: Some(crate::reply::quoted(addr).into_owned()), ..KillFilter::default() };
    if kill_matching(call, &filter) == 0 { Err(Value::err("No such client")) } else { Ok(Value::OK) }
}

fn parse_kill_filter(mut args: &[Bytes]) -> Result<KillFilter, Value> {
    let mut filter = KillFilter { skip_me: true, ..KillFilter::default() };
    while let [option, value, rest @ ..] = args {
        let text = || Some(crate::reply::quoted(value).into_owned());
        match option {
            option if is_keyword(option, "id") => {
                let id = number(value).filter(|id| *id > 0);
                filter.id = Some(id.ok_or_else(|| Value::err("client-id should be greater than 0"))?);
            }
            option if is_keyword(option, "maxage") => {
                let age =
                    number(value).ok_or_else(|| Value::err("maxage is not an integer or out of range"))?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                filter.max_age_seconds =
                    Some(age.ok_or_else(|| Value::err("maxage should be greater than 0"))?);
            }
            option if is_keyword(option, "addr") => filter.addr = text(),
            option if is_keyword(option, "laddr") => filter.local = text(),
            option if is_keyword(option, "type") => filter.kind = Some(ClientType::parse(value)?),
            option if is_keyword(option, "user") => filter.user = text(),
            option if is_keyword(option, "skipme") && is_keyword(value, "yes") => filter.skip_me = true,
            option if is_keyword(option, "skipme") && is_keyword(value, "no") => filter.skip_me = false,
            _ => return Err(Value::err("syntax error")),
        }
        args = rest;
    }

    if args.is_empty() { Ok(filter) } else { Err(Value::err("syntax error")) }
}

fn kill_matching(call: &mut Call<'_>, filter: &KillFilter) -> i64 {
    let me = call.session.client.id;
    let is_selected = |client: &&Arc<RespClient>| {
        let is_skipped = filter.skip_me && client.id == me;
        !is_skipped
            && filter.kind.is_none_or(|kind| kind.matches(client))
            && filter.id.is_none_or(|id| client.id as i64 == id)
            && filter.max_age_seconds.is_none_or(|age| client.age_seconds() >= age)
            && filter.addr.as_ref().is_none_or(|addr| *addr == client.addr.to_string())
            && filter.local.as_ref().is_none_or(|local| *local == client.local.to_string())
            && filter.user.as_ref().is_none_or(|user| *user == client.user())
    };
    let clients = call.shared.clients(call.session.listener_kind);
    let all = clients.all();
    let mut killed = 0;
    for client in all.iter().filter(is_selected) {
        if client.id == me {
            call.session.quit()
        } else {
            clients.kill(client)
        }
        killed += 1;
    }
    killed
}

fn is_valid_name(name: &[u8]) -> bool {
    name.iter().all(u8::is_ascii_graphic)
}

pub(super) fn parse_name(name: &Bytes) -> Result<Bytes, Value> {
    match name {
        name if !is_valid_name(name) => Err(Value::err(BAD_NAME)),
        // Names have a limit because every connection keeps them and shows them to all clients.
        name if name.len() > RESP_NAME_BYTES_MAX => {
            Err(Value::err(format_args!("client names are at most {RESP_NAME_BYTES_MAX} bytes long")))
        }
        // The name is copied, because the argument would keep the whole read buffer alive.
        name => Ok(Bytes::copy_from_slice(name)),
    }
}
