//! Access control: checks each command, its channels and the keys of its plan against the connection's token.
//!
//! The token of a connection is checked again before each run of commands. If it was deleted or has expired,
//! the connection loses its rights and its transaction. The error texts are those of Redis 7.0.

pub(crate) mod channels;
mod permissions;

use std::sync::Arc;

use bytes::Bytes;
use quorate_state::map::KeyRef;

use quorate_redis::commands::spec::Spec;
use quorate_redis::errors;
use quorate_redis::plan::{Context, Keyspace, Plan};
use crate::server::no_subcommand;
use crate::session::Session;
use crate::command_table::What;
use quorate_redis::protocol::Value;
use quorate_net::auth::{Caller, Denied, Gate, Grant, GuardedProtocol, Now, Verb};
use quorate_util::clock;
use permissions::{MissingPermission, Permission};

/// The error for a client that has not authenticated.
const NO_AUTH: &str = "NOAUTH Authentication required.";
/// The error for a wrong token.
const WRONG_PASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
/// The error for a key that the token does not allow.
pub(crate) const NO_KEY: &str =
    "NOPERM this user has no permissions to access one of the keys used as arguments";
/// The error for a channel that the token does not allow.
const NO_CHANNEL: &str =
    "NOPERM this user has no permissions to access one of the channels used as arguments";

/// Returns the time in the form that the gate needs.
pub(crate) fn now(wall_ms: u64) -> Now {
    Now { wall_ms, boot_ms: clock::boot_ms() }
}

/// Returns the identity of a connection now. If its token was deleted or has expired, the connection loses
/// its rights.
pub(crate) fn caller(gate: &Gate, session: &mut Session, context: &Context) -> Result<Caller, Denied> {
    if !gate.is_on() {
        return Ok(Caller::Trusted);
    }
    let grant = session.grant.clone().ok_or(Denied::Missing)?;
    match gate.recheck(&grant, now(context.wall_ms)) {
        Ok(()) => gate.may_go_on(&grant, clock::boot_ns()).map(|()| Caller::Granted(grant)),
        Err(Denied::Unsure) => Err(Denied::Unsure),
        Err(_) => {
            // A client must not keep waiting for messages or invalidations that will never come.
            session.closing |= session.subscriptions.is_some();
            session.sign_out();
            Err(Denied::Missing)
        }
    }
}

/// Checks whether the caller may use a command at all. [`check_plan`] checks the keys of its plan.
pub(crate) fn check_command(
    gate: &Gate,
    caller: &Result<Caller, Denied>,
    (what, spec): (What, &Spec),
    context: &Context,
    arguments: &[Bytes],
) -> Result<(), Value> {
    if matches!(caller, Ok(Caller::Trusted)) {
        return Ok(());
    }
    let permission = Permission::of(what, spec, arguments);
    if permission == Permission::Nothing {
        return Ok(());
    }
    let caller = caller.as_ref().map_err(|denied| {
        gate.count(GuardedProtocol::Resp, Some(denied));
        answer(denied)
    })?;
    let decision = permission.check(caller, context.namespace, spec, arguments);
    gate.count(GuardedProtocol::Resp, decision.is_err().then_some(&Denied::Forbidden("")));
    decision.map_err(|missing| match missing {
        MissingPermission::Command => no_command(spec, arguments),
        MissingPermission::Key => Value::Error(NO_KEY.to_owned()),
        MissingPermission::Channel => Value::Error(NO_CHANNEL.to_owned()),
    })
}

/// Returns whether the token of a connection is still valid. A subscriber sends no commands, so its token is checked
/// before each message.
pub(crate) fn may_receive(gate: &Gate, session: &Session) -> bool {
    let is_valid = |grant: &Arc<Grant>| gate.recheck(grant, now(clock::wall_ms())).is_ok();
    !gate.is_on() || session.grant.as_ref().is_some_and(is_valid)
}

/// Returns whether the caller may read or write a key. If not, [`check_command`] and [`check_plan`] make the
/// error.
pub(crate) fn may(caller: &Result<Caller, Denied>, verb: Verb, key: KeyRef<'_>) -> bool {
    caller.as_ref().is_ok_and(|caller| caller.keys(verb, key.namespace(), key.user_key()).is_ok())
}

/// Notes how many commands a caller had carried out.
pub(crate) fn spend(gate: &Gate, session: &Session, commands: usize) {
    if let Some(grant) = &session.grant {
        gate.spend(grant, commands, clock::boot_ns());
    }
}

/// Counts commands that were allowed without [`check_command`], in the same way as that function.
pub(crate) fn count(gate: &Gate, caller: &Result<Caller, Denied>, commands: usize) {
    if !matches!(caller, Ok(Caller::Trusted)) {
        (0..commands).for_each(|_| gate.count(GuardedProtocol::Resp, None));
    }
}

/// Checks whether the caller may carry out a plan.
pub(crate) fn check_plan(
    gate: &Gate,
    caller: &Result<Caller, Denied>,
    spec: &Spec,
    context: &Context,
    plan: &Plan,
) -> Result<(), Value> {
    let caller = match caller {
        Ok(Caller::Trusted) => return Ok(()),
        Ok(caller) => caller,
        Err(denied) => return Err(answer(denied)),
    };
    let decision = match plan {
        // Each step of a command is checked by itself.
        Plan::Now(_) | Plan::Steps(_) => Ok(()),
        Plan::Read { keys, .. } => keys.iter().try_for_each(|key| caller.key(Verb::Read, key)),
        Plan::Write { commands, .. } => commands.iter().try_for_each(|command| caller.command(command)),
        Plan::Take(takes, _) => takes.iter().try_for_each(|take| caller.command(&take.command)),
        Plan::Keyspace(keyspace) => check_keyspace(caller, context, keyspace),
    };
    decision.map_err(|denied| {
        gate.count(GuardedProtocol::Resp, Some(&denied));
        match plan {
            Plan::Keyspace(_) => no_command(spec, &[]),
            _ => Value::Error(NO_KEY.to_owned()),
        }
    })
}

/// Checks a command about all keys. It needs a right to all keys that it can show. If it has a pattern, these
/// are the keys that begin with the pattern's literal prefix.
fn check_keyspace(caller: &Caller, context: &Context, keyspace: &Keyspace) -> Result<(), Denied> {
    let prefix = match keyspace {
        Keyspace::Flush | Keyspace::FlushAll => return caller.cluster(Verb::Admin),
        Keyspace::Scan(plan) => plan.pattern.as_ref().map(|pattern| pattern.literal_prefix()),
        Keyspace::Keys(pattern) => Some(pattern.literal_prefix()),
        Keyspace::Size | Keyspace::Random => None,
    };
    caller.keys(Verb::Read, context.namespace, &prefix.unwrap_or_default())
}

/// Returns the error that answers a refused client.
pub(crate) fn answer(denied: &Denied) -> Value {
    Value::Error(match denied {
        Denied::Missing => NO_AUTH.to_owned(),
        Denied::Wrong | Denied::Expired => WRONG_PASS.to_owned(),
        Denied::Limited { retry_after_ms } => format!("ERR {denied} (in {retry_after_ms} ms)"),
        Denied::Throttled { retry_after_ms } => format!("THROTTLED {denied} (in {retry_after_ms} ms)"),
        Denied::Unsure => format!("{}: {denied}", errors::LOADING),
        Denied::Forbidden(_) => NO_KEY.to_owned(),
    })
}

/// Returns the error that refuses a command, with the command's full name.
fn no_command(spec: &Spec, arguments: &[Bytes]) -> Value {
    let name = match arguments.first().filter(|_| !spec.subcommands.is_empty()) {
        None => spec.name,
        Some(word) => match spec.subcommand(word) {
            Some(subcommand) => subcommand.name,
            // Client libraries probe for newer subcommands and expect this error.
            None => return no_subcommand(&spec.name.to_ascii_uppercase(), word),
        },
    };
    Value::Error(format!("NOPERM this user has no permissions to run the '{name}' command"))
}
