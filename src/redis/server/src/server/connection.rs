//! Connection commands: `HELLO`, `AUTH`, `PING`, `ECHO`, `SELECT`, `RESET`, `QUIT` and similar.

use bytes::Bytes;
use quorate_auth::acl_log::Denial;
use quorate_auth::{DEFAULT_USER, Denied, GuardedProtocol};
use quorate_commands::planners::args::is_keyword;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::RespVersion;
use quorate_config::Consistency;

use super::{Call, client_command, cluster, info, number};
use crate::acl;
use crate::client_registry::ListenerKind;
use crate::databases::parse_select;

const NO_PASSWORD: &str = "AUTH <password> called without any password configured for the default user. Are you sure your \
                           configuration is correct?";
const NO_AUTH_HELLO: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
                             <user> <pass> option can be used to authenticate the client and select the RESP protocol \
                             version at the same time";

pub(crate) fn ping(arguments: &[Bytes]) -> Value {
    match arguments {
        [] => Value::Simple("PONG"),
        [message] => Value::Bulk(message.clone()),
        _ => Value::err("wrong number of arguments for 'ping' command"),
    }
}

/// Returns whether the node can serve nothing that this connection needs, because it reaches no quorum.
/// Subscriptions and local reads work without one.
pub(super) fn is_unavailable(call: &Call<'_>) -> bool {
    call.node.is_unavailable()
        && !call.session.is_subscribed()
        && call.session.read_consistency() != Consistency::Local
}

/// `PING` in RESP2 subscriber mode.
pub(super) fn pong(arguments: &[Bytes]) -> Value {
    Value::Array(vec![Value::text("pong"), Value::Bulk(arguments.first().cloned().unwrap_or_default())])
}

pub(crate) fn echo(arguments: &[Bytes]) -> Value {
    arguments.first().map_or(Value::Null, |message| Value::Bulk(message.clone()))
}

pub(super) fn quit(call: &mut Call<'_>) -> Value {
    call.session.quit();
    Value::OK
}

pub(super) fn reset(call: &mut Call<'_>) -> Value {
    call.session.reset(&call.shared.config);
    Value::Simple("RESET")
}

pub(super) fn select(call: &mut Call<'_>) -> Result<Value, Value> {
    call.session.select(parse_select(&call.context, call.arguments)?);
    Ok(Value::OK)
}

pub(super) fn unwatch(call: &mut Call<'_>) -> Value {
    call.session.watched.clear();
    Value::OK
}

pub(super) fn readonly(call: &mut Call<'_>, readonly: bool) -> Value {
    if call.session.listener_kind == ListenerKind::Standalone {
        return Value::err("This instance has cluster support disabled");
    }
    call.session.readonly = readonly;
    Value::OK
}

/// `AUTH [user] password`.
pub(super) fn auth(call: &mut Call<'_>) -> Value {
    let arguments = call.arguments;
    match arguments {
        [password] => sign_in(call, None, password).err().unwrap_or(Value::OK),
        [user, password] => sign_in(call, Some(user), password).err().unwrap_or(Value::OK),
        _ => Value::err("syntax error"),
    }
}

/// Authenticates the connection. After a failure, the connection keeps its previous user.
fn sign_in(call: &mut Call<'_>, user: Option<&[u8]>, password: &[u8]) -> Result<(), Value> {
    let authenticator = call.node.authenticator();
    let client = &call.session.client;
    let wall_ms = call.context.wall_ms;
    let (from, now) = (client.addr.ip(), acl::now(wall_ms));
    let result = authenticator.authenticate(user, password, from, now).and_then(|caller| {
        authenticator.check_address(&caller, from, GuardedProtocol::Resp, || now.boot_ms).map(|()| caller)
    });
    authenticator.count(GuardedProtocol::Resp, result.as_ref().err());
    if let Err(Denied::Invalid | Denied::Expired | Denied::Limited { .. }) = result {
        let denial = Denial::new("auth", "toplevel", b"AUTH", user.unwrap_or(DEFAULT_USER.as_bytes()));
        authenticator.log().record(denial, &client.info_line(), wall_ms);
        authenticator.audit_failed_login(user, password, Some(client.addr));
    }
    let caller = result.map_err(|denied| acl::denied_reply(&denied))?;
    if user.is_none() && caller.accepts_any_password() {
        return Err(Value::err(NO_PASSWORD));
    }

    // The ticket is the connection's claim on its listener's limit. This fails if the user already has too
    // many connections.
    if let Some(ticket) = &call.session.ticket {
        ticket.authenticate(&caller.connection_share()).map_err(Value::err)?;
    }
    call.session.sign_in(caller);
    Ok(())
}

/// The options of a `HELLO`. They include a secret, so this type does not implement `Debug`.
#[derive(Default)]
struct HelloOptions {
    protocol: Option<RespVersion>,
    user: Option<(Bytes, Bytes)>,
    name: Option<Bytes>,
}

/// `HELLO`: applies all of its options, or none of them.
pub(super) fn hello(call: &mut Call<'_>) -> Result<Value, Value> {
    let hello = parse_hello_options(call.arguments)?;
    if let Some((user, password)) = &hello.user {
        sign_in(call, Some(user), password)?;
    } else if call.session.caller.is_none() {
        return Err(Value::Error(NO_AUTH_HELLO.to_owned()));
    }
    if let Some(protocol) = hello.protocol {
        call.session.set_protocol(protocol);
    }
    if let Some(name) = hello.name {
        *call.session.client.name.lock() = name;
    }
    Ok(hello_reply(call))
}

fn parse_hello_options(arguments: &[Bytes]) -> Result<HelloOptions, Value> {
    let mut hello = HelloOptions::default();
    let Some((version, mut options)) = arguments.split_first() else { return Ok(hello) };
    hello.protocol = match number(version) {
        None => return Err(Value::err("Protocol version is not an integer or out of range")),
        Some(2) => Some(RespVersion::Resp2),
        Some(3) => Some(RespVersion::Resp3),
        Some(_) => return Err(Value::Error("NOPROTO unsupported protocol version".to_owned())),
    };

    while let Some((option, rest)) = options.split_first() {
        options = match rest {
            [user, password, rest @ ..] if is_keyword(option, "auth") => {
                hello.user = Some((user.clone(), password.clone()));
                rest
            }
            [name, rest @ ..] if is_keyword(option, "setname") => {
                hello.name = Some(client_command::parse_name(name)?);
                rest
            }
            _ => {
                let option = crate::reply::quoted(option);
                return Err(Value::err(format_args!("Syntax error in HELLO option '{option}'")));
            }
        };
    }

    Ok(hello)
}

fn hello_reply(call: &Call<'_>) -> Value {
    let role = if cluster::master(call).is_some() { "replica" } else { "master" };
    let mut fields = vec![
        (Value::text("server"), Value::text("redis")),
        (Value::text("version"), Value::text(quorate_commands::REDIS_VERSION)),
        (Value::text("proto"), Value::Int(call.session.protocol.number())),
        (Value::text("id"), Value::count(call.session.client.id)),
        (Value::text("mode"), Value::text(info::mode(call))),
        (Value::text("role"), Value::text(role)),
        (Value::text("modules"), Value::Array(Vec::new())),
    ];
    // As in Valkey, the field is absent without a zone.
    let zone = &call.node.config().zone;
    if !zone.is_empty() {
        fields.push((Value::text("availability_zone"), Value::Bulk(zone.clone().into())));
    }
    Value::Map(fields)
}
