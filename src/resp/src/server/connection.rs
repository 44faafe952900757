//! Commands at the beginning and the end of a connection: `HELLO`, `AUTH`, `PING`, `SELECT`, `RESET`, `QUIT`,
//! and the like.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::key::NamespaceId;

use super::client_args::{self, is, number};
use super::{Call, cluster};
use quorate_net::auth;
use quorate_net::auth::{Denied, Grant};
use quorate_redis::commands::args::small_integer;
use quorate_redis::protocol::encode::RespVersion;
use crate::acl;
use quorate_redis::plan::Context;
use crate::session::{Face, USER_DEFAULT};
use quorate_redis::protocol::Value;

/// The version of Redis whose commands and answers this server has.
pub(crate) const REDIS_VERSION: &str = "7.0.15";
/// The version in the answer to `HELLO`. Below this one redis-py, Jedis and others refuse to keep what they have read, though
/// servers can tell them of changes since 6.0.
const HELLO_VERSION: &str = "7.4.0";
/// Redis's answer to a password if none is needed.
const NO_PASSWORD: &str = "AUTH <password> called without any password configured for the default user. Are you sure your \
                           configuration is correct?";
/// Redis's answer to a `HELLO` without a password if one is needed.
const NO_AUTH_HELLO: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
                             <user> <pass> option can be used to authenticate the client and select the RESP protocol \
                             version at the same time";

/// Answers a command that has no effect here.
pub(super) fn ok(_: &Call<'_>) -> Value {
    Value::OK
}

/// `PING [message]`.
pub(crate) fn ping(arguments: &[Bytes]) -> Value {
    match arguments {
        [] => Value::Simple("PONG"),
        [message] => Value::Bulk(message.clone()),
        _ => Value::err("wrong number of arguments for 'ping' command"),
    }
}

/// `PING` on a connection that only hears messages, by version 2 of the protocol.
pub(super) fn pong(arguments: &[Bytes]) -> Value {
    Value::Array(vec![Value::text("pong"), Value::Bulk(arguments.first().cloned().unwrap_or_default())])
}

/// `ECHO message`.
pub(crate) fn echo(arguments: &[Bytes]) -> Value {
    arguments.first().map_or(Value::Null, |message| Value::Bulk(message.clone()))
}

pub(super) fn quit(call: &mut Call<'_>) -> Value {
    call.session.closing = true;
    Value::OK
}

pub(super) fn reset(call: &mut Call<'_>) -> Value {
    call.session.reset();
    Value::Simple("RESET")
}

/// `SELECT index`.
pub(super) fn select(call: &mut Call<'_>) -> Value {
    match chosen(&call.context, call.arguments) {
        Ok(namespace) => {
            call.session.select(namespace);
            Value::OK
        }
        Err(refused) => refused,
    }
}

/// Returns the namespace that the arguments of a `SELECT` name.
pub(crate) fn chosen(context: &Context, arguments: &[Bytes]) -> Result<NamespaceId, Value> {
    let number = small_integer(arguments.first().map_or(&[][..], |number| number))?;
    match NamespaceId::try_from(number) {
        Ok(namespace) if namespace < context.databases => Ok(namespace),
        _ if context.databases == 1 => Err(Value::err("SELECT is not allowed in cluster mode")),
        _ => Err(Value::err("DB index is out of range")),
    }
}

pub(super) fn unwatch(call: &mut Call<'_>) -> Value {
    call.session.watched.clear();
    Value::OK
}

/// `READONLY` and `READWRITE`.
pub(super) fn readonly(call: &mut Call<'_>, readonly: bool) -> Value {
    if call.session.face == Face::Plain {
        return Value::err("This instance has cluster support disabled");
    }
    call.session.readonly = readonly;
    Value::OK
}

/// `AUTH [user] token`. Without `--auth` the default user has no password. So, as in Redis, any password is
/// accepted if the client names that user.
pub(super) fn auth(call: &mut Call<'_>) -> Value {
    let arguments = call.arguments;
    match arguments {
        [token] => sign_in(call, None, token).err().unwrap_or(Value::OK),
        [user, token] => sign_in(call, Some(user), token).err().unwrap_or(Value::OK),
        _ => Value::err("syntax error"),
    }
}

/// Authenticates the connection with a token. The user must be the token's user or the default user. Clients
/// send the default user if they have only a password.
fn sign_in(call: &mut Call<'_>, user: Option<&Bytes>, token: &[u8]) -> Result<(), Value> {
    let gate = call.node.gate();
    let is_default = user.is_none_or(|user| user == USER_DEFAULT);
    if !gate.is_on() {
        return match user {
            Some(_) if is_default => Ok(()),
            Some(_) => Err(acl::answer(&Denied::Wrong)),
            None => Err(Value::err(NO_PASSWORD)),
        };
    }
    let entered = gate.enter(token, call.session.client.addr.ip(), acl::now(call.context.wall_ms));
    let fits = |grant: &Arc<Grant>| is_default || user.is_some_and(|user| user == grant.user.as_bytes());
    let entered = entered.and_then(|grant| if fits(&grant) { Ok(grant) } else { Err(Denied::Wrong) });
    gate.count(auth::GuardedProtocol::Resp, entered.as_ref().err());
    call.session.sign_in(entered.map_err(|denied| acl::answer(&denied))?);
    Ok(())
}

/// `HELLO [version [AUTH user token] [SETNAME name]]`.
pub(super) fn hello(call: &mut Call<'_>) -> Value {
    match understood(call.arguments).and_then(|wishes| granted(call, wishes)) {
        Ok(()) => greeting(call),
        Err(value) => value,
    }
}

/// The options of a `HELLO`. They include a secret, so this type does not implement `Debug`.
#[derive(Default)]
struct Wishes {
    protocol: Option<RespVersion>,
    user: Option<(Bytes, Bytes)>,
    name: Option<Bytes>,
}

/// Applies all options of a `HELLO`, or none of them.
fn granted(call: &mut Call<'_>, wishes: Wishes) -> Result<(), Value> {
    if let Some((user, token)) = &wishes.user {
        sign_in(call, Some(user), token)?;
    } else if call.node.gate().is_on() && call.session.grant.is_none() {
        return Err(Value::Error(NO_AUTH_HELLO.to_owned()));
    }
    if let Some(protocol) = wishes.protocol {
        call.session.speak(protocol);
    }
    if let Some(name) = wishes.name {
        *call.session.client.name.lock() = name;
    }
    Ok(())
}

fn understood(arguments: &[Bytes]) -> Result<Wishes, Value> {
    let mut wishes = Wishes::default();
    let Some((version, mut options)) = arguments.split_first() else { return Ok(wishes) };
    wishes.protocol = match number(version) {
        None => return Err(Value::err("Protocol version is not an integer or out of range")),
        Some(2) => Some(RespVersion::Resp2),
        Some(3) => Some(RespVersion::Resp3),
        Some(_) => return Err(Value::Error("NOPROTO unsupported protocol version".to_owned())),
    };
    while let Some((option, rest)) = options.split_first() {
        options = match rest {
            [user, token, rest @ ..] if is(option, "auth") => {
                wishes.user = Some((user.clone(), token.clone()));
                rest
            }
            [wanted, rest @ ..] if is(option, "setname") => {
                wishes.name = Some(client_args::name(wanted)?);
                rest
            }
            _ => {
                let option = crate::reply::quoted(option);
                return Err(Value::err(format_args!("Syntax error in HELLO option '{option}'")));
            }
        };
    }
    Ok(wishes)
}

fn greeting(call: &Call<'_>) -> Value {
    let mode = match call.session.face {
        Face::Plain => "standalone",
        Face::Cluster => "cluster",
    };
    let role = if cluster::master(call).is_some() { "replica" } else { "master" };
    let id = i64::try_from(call.session.client.id).unwrap_or(i64::MAX);
    Value::Map(vec![
        (Value::text("server"), Value::text("redis")),
        (Value::text("version"), Value::text(HELLO_VERSION)),
        (Value::text("proto"), Value::Int(call.session.protocol.number())),
        (Value::text("id"), Value::Int(id)),
        (Value::text("mode"), Value::text(mode)),
        (Value::text("role"), Value::text(role)),
        (Value::text("modules"), Value::Array(Vec::new())),
    ])
}
