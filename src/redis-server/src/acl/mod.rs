//! Access control: checks each command, its channels and the keys of its plan against the connection's token.
//!
//! The token is revalidated before each batch of commands. If it was deleted or has expired, the connection
//! loses its permissions and its open transaction. Error texts are those of Redis 7.0.

mod permissions;

use std::sync::Arc;

use bytes::Bytes;
use permissions::MissingPermission;
pub(crate) use permissions::{may_inspect, may_subscribe};
use quorate_commands::commands::spec::{Permission, Spec};
use quorate_commands::errors;
use quorate_commands::plan::{Context, KeyspaceOp, Plan, WaitPlan};
use quorate_commands::protocol::Value;
use quorate_net::auth::{Authenticator, Caller, Denied, Grant, GuardedProtocol, Now, Verb};
use quorate_state::map::KeyRef;
use quorate_util::clock;

use crate::pubsub::is_sentinel_channel;
use crate::reply::unknown_subcommand;
use crate::session::Session;

const NO_AUTH: &str = "NOAUTH Authentication required.";
const WRONG_PASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
pub(crate) const NO_KEY: &str =
    "NOPERM this user has no permissions to access one of the keys used as arguments";
const NO_CHANNEL: &str =
    "NOPERM this user has no permissions to access one of the channels used as arguments";
const RESERVED_CHANNEL: &str = "NOPERM this channel is reserved for Sentinel events";

pub(crate) fn now(wall_ms: u64) -> Now {
    Now { wall_ms, boot_ms: clock::boot_ms() }
}

/// Returns the connection's current identity. If its token was deleted or has expired, the connection is
/// signed out.
pub(crate) fn caller(
    authenticator: &Authenticator,
    session: &mut Session,
    context: &Context,
) -> Result<Caller, Denied> {
    if !authenticator.is_enabled() {
        return Ok(Caller::Trusted);
    }
    let grant = session.grant.clone().ok_or(Denied::Missing)?;
    match authenticator.recheck(&grant, now(context.wall_ms)) {
        Ok(()) => authenticator.check_rate(&grant, clock::boot_ns()).map(|()| Caller::Granted(grant)),
        Err(Denied::Unconfirmed) => Err(Denied::Unconfirmed),
        Err(_) => {
            // A client must not keep waiting for messages or invalidations that will never come.
            session.closing |= session.subscriptions.is_some();
            session.sign_out();
            Err(Denied::Missing)
        }
    }
}

/// Checks whether the caller may use a command at all. [`check_plan`] checks the keys of its plan.
#[inline(always)]
pub(crate) fn check_command(
    authenticator: &Authenticator,
    caller: &Result<Caller, Denied>,
    spec: &'static Spec,
    context: &Context,
    arguments: &[Bytes],
) -> Result<(), Value> {
    // This applies even to trusted callers: clients connect to whichever address an event names.
    if spec.permission == Some(Permission::Publish)
        && caller.is_ok()
        && arguments.first().is_some_and(|channel| is_sentinel_channel(channel))
    {
        return Err(Value::Error(RESERVED_CHANNEL.to_owned()));
    }
    if matches!(caller, Ok(Caller::Trusted)) {
        return Ok(());
    }
    let permission = permissions::required(spec, arguments);
    if permission == Permission::Nothing {
        return Ok(());
    }
    let caller = caller.as_ref().map_err(|denied| {
        authenticator.count(GuardedProtocol::Resp, Some(denied));
        denied_reply(denied)
    })?;
    let decision = permissions::check(permission, caller, context.namespace, spec, arguments);
    authenticator.count(GuardedProtocol::Resp, decision.is_err().then_some(&Denied::Forbidden("")));
    decision.map_err(|missing| match missing {
        MissingPermission::Command => command_denied(spec, arguments),
        MissingPermission::Key => Value::Error(NO_KEY.to_owned()),
        MissingPermission::Channel => Value::Error(NO_CHANNEL.to_owned()),
    })
}

/// Returns whether a subscriber may still receive messages. It sends no commands, so its token is checked
/// before each message.
pub(crate) fn may_receive(authenticator: &Authenticator, session: &Session) -> bool {
    let is_valid = |grant: &Arc<Grant>| authenticator.recheck(grant, now(clock::wall_ms())).is_ok();
    !authenticator.is_enabled() || session.grant.as_ref().is_some_and(is_valid)
}

/// Returns whether the caller may read or write a key. If not, [`check_command`] and [`check_plan`] make the
/// error.
pub(crate) fn is_key_allowed(caller: &Result<Caller, Denied>, verb: Verb, key: KeyRef<'_>) -> bool {
    caller.as_ref().is_ok_and(|caller| caller.check_prefix(verb, key.namespace(), key.user_key()).is_ok())
}

pub(crate) fn charge_rate_limit(authenticator: &Authenticator, session: &Session, commands: usize) {
    if let Some(grant) = &session.grant {
        authenticator.spend(grant, commands, clock::boot_ns());
    }
}

#[inline(always)]
pub(crate) fn check_plan(
    authenticator: &Authenticator,
    caller: &Result<Caller, Denied>,
    spec: &Spec,
    context: &Context,
    plan: &Plan,
) -> Result<(), Value> {
    let caller = match caller {
        Ok(Caller::Trusted) => return Ok(()),
        Ok(caller) => caller,
        Err(denied) => return Err(denied_reply(denied)),
    };
    let decision = match plan {
        // The steps of a multi-step command are checked individually as they run.
        Plan::Immediate(_) | Plan::Steps(_) => Ok(()),
        Plan::Read { reads, .. } => reads.iter().try_for_each(|(key, _)| caller.check_key(Verb::Read, key)),
        Plan::Write { commands, .. } => commands.iter().try_for_each(|command| caller.check_command(command)),
        Plan::Pop(takes, _) => takes.iter().try_for_each(|take| caller.check_command(&take.command)),
        Plan::Wait(WaitPlan::Lock(lock, _)) => caller.check_key(Verb::Write, &lock.key),
        // A fill lease makes other clients wait, so acquiring one needs write permission.
        Plan::Wait(WaitPlan::Fill(fill)) => {
            caller.check_key(Verb::Read, &fill.key).and_then(|()| caller.check_key(Verb::Write, &fill.key))
        }
        Plan::Keyspace(keyspace) => check_keyspace(caller, context, keyspace),
    };
    decision.map_err(|denied| {
        authenticator.count(GuardedProtocol::Resp, Some(&denied));
        match plan {
            Plan::Keyspace(KeyspaceOp::Accesses(..)) => Value::Error(NO_KEY.to_owned()),
            Plan::Keyspace(_) => command_denied(spec, &[]),
            _ => Value::Error(NO_KEY.to_owned()),
        }
    })
}

/// Checks a keyspace command. The caller needs access to every key that it could return: with a pattern, all
/// keys that start with the pattern's literal prefix.
fn check_keyspace(caller: &Caller, context: &Context, keyspace: &KeyspaceOp) -> Result<(), Denied> {
    let prefix = match keyspace {
        KeyspaceOp::Flush | KeyspaceOp::FlushAll => return caller.check_cluster(Verb::Admin),
        KeyspaceOp::Scan(plan) => plan.pattern.as_ref().map(|pattern| pattern.literal_prefix()),
        KeyspaceOp::Keys(pattern) => Some(pattern.literal_prefix()),
        KeyspaceOp::Accesses(key, _) => return caller.check_key(Verb::Read, key),
        KeyspaceOp::Size | KeyspaceOp::Random => None,
    };
    caller.check_prefix(Verb::Read, context.namespace, &prefix.unwrap_or_default())
}

pub(crate) fn denied_reply(denied: &Denied) -> Value {
    Value::Error(match denied {
        Denied::Missing => NO_AUTH.to_owned(),
        Denied::Invalid | Denied::Expired => WRONG_PASS.to_owned(),
        Denied::Limited { retry_after_ms } => format!("ERR {denied} (in {retry_after_ms} ms)"),
        Denied::Throttled { retry_after_ms } => format!("THROTTLED {denied} (in {retry_after_ms} ms)"),
        Denied::Unconfirmed => format!("{}: {denied}", errors::LOADING),
        Denied::Forbidden(_) => NO_KEY.to_owned(),
    })
}

fn command_denied(spec: &Spec, arguments: &[Bytes]) -> Value {
    let name = match arguments.first() {
        Some(arg) if !spec.subcommands.is_empty() => match spec.subcommand(arg) {
            Some(subcommand) => subcommand.name,
            // Client libraries probe for newer subcommands and expect an "unknown subcommand" error.
            None => return unknown_subcommand(&spec.name.to_ascii_uppercase(), arg),
        },
        _ => spec.name,
    };
    Value::Error(format!("NOPERM this user has no permissions to run the '{name}' command"))
}
