//! Access control for Redis connections: keeps each connection's user current, and refuses the commands
//! that its [`rules`] do not allow.
//!
//! The user is revalidated before each batch of commands. If it was deleted or disabled, or has expired, the
//! connection closes. Unless the user is unrestricted, a `Guard` then checks each command twice: by its
//! arguments, and by the keys in its plan (the reads and writes into which it is translated). Error texts are
//! those of Redis 7.0.

pub(crate) mod rules;

use bytes::Bytes;
use quorate_auth::acl_log::Denial;
use quorate_auth::{Authenticator, Caller, Denied, GuardedProtocol, KeyAccess, Now, User};
use quorate_commands::command_info;
use quorate_commands::errors;
use quorate_commands::plan::{Context, Plan};
use quorate_commands::planners::spec::Spec;
use quorate_commands::protocol::Value;
use quorate_node::Node;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock;
use rules::{Invocation, Refusal, may_subscribe};

use crate::classify::is_slow_to_plan;
use crate::client_registry::RespClient;
use crate::command_table::{self, CommandEntry, CommandKind, ServerCommand};
use crate::pubsub::{Subscriptions, is_sentinel_channel};
use crate::reply::{UNKNOWN_IN_SCRIPT, unknown_command, unknown_subcommand};
use crate::session::Session;

const NO_AUTH: &str = "NOAUTH Authentication required.";
const WRONG_PASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_KEY: &str = "NOPERM this user has no permissions to access one of the keys used as arguments";
const NO_CHANNEL: &str =
    "NOPERM this user has no permissions to access one of the channels used as arguments";
const NO_FLUSH: &str = "NOPERM the empty prefix would empty the database, and FLUSHDB is disabled";
const RESERVED_CHANNEL: &str = "NOPERM this channel is reserved for Sentinel events";

pub(crate) fn now(wall_ms: UnixTime) -> Now {
    Now::at(wall_ms, clock::boot_ms())
}

/// Returns the connection's current user, after checking that the user is still valid and within its rate
/// limit.
#[inline]
pub(crate) fn caller(
    authenticator: &Authenticator,
    session: &mut Session,
    wall_ms: UnixTime,
) -> Result<Caller, Denied> {
    let caller = current(authenticator, session, wall_ms)?;
    authenticator.check_rate(&caller, clock::boot_ns).map(|()| caller)
}

/// Like [`caller`], without the rate limit.
#[inline]
pub(crate) fn current(
    authenticator: &Authenticator,
    session: &mut Session,
    wall_ms: UnixTime,
) -> Result<Caller, Denied> {
    let Some(known) = &session.caller else { return sign_in_anonymously(authenticator, session, wall_ms) };
    let caller = match authenticator.refresh(known) {
        Ok(None) => known.clone(),
        Ok(Some(fresh)) => {
            session.sign_in(fresh.clone());
            fresh
        }
        Err(_) => return Err(end(session)),
    };
    match authenticator.recheck(&caller, || now(wall_ms)) {
        Ok(()) => Ok(caller),
        // No quorum has recently confirmed this node's list of users. The user may still be valid, so the
        // connection stays open.
        Err(Denied::Unconfirmed) => Err(Denied::Unconfirmed),
        Err(_) => Err(end(session)),
    }
}

impl Session {
    /// Gives the connection a user, or new rules for its user. If the rules differ, the connection closes if
    /// it tracks keys, is a monitor, or has a subscription that is no longer allowed.
    pub(crate) fn sign_in(&mut self, caller: Caller) {
        if self.caller.as_ref().is_none_or(|before| before.selectors() != caller.selectors()) {
            let is_allowed = |topics: &Subscriptions| {
                !topics.is_monitor() && topics.all(|kind, name| may_subscribe(&caller, kind, name))
            };
            if self.tracking.is_some() || !self.subscriptions.as_ref().is_none_or(is_allowed) {
                self.tracking = None;
                self.subscriptions = None;
                self.quit();
            }
            if let Some(queue) = &mut self.queue {
                queue.has_new_rules = true;
            }
        }
        *self.client.caller.lock() = Some(caller.clone());
        self.caller = Some(caller);
    }
}

/// Closes a connection whose user is gone. Otherwise its next commands could run as the user `default`.
fn end(session: &mut Session) -> Denied {
    session.sign_out();
    session.quit();
    Denied::Missing
}

fn sign_in_anonymously(
    authenticator: &Authenticator,
    session: &mut Session,
    wall_ms: UnixTime,
) -> Result<Caller, Denied> {
    let caller = authenticator.anonymous(now(wall_ms))?;
    authenticator.check_address(&caller, session.client.addr.ip(), GuardedProtocol::Resp, clock::boot_ms)?;

    // The ticket is the connection's place within the connection limits, which are also counted per user.
    if let Some(ticket) = &session.ticket {
        // The result can be ignored, because the user `default` has no connection limit of its own.
        let _ = ticket.authenticate(&caller.connection_share());
    }
    session.sign_in(caller.clone());
    Ok(caller)
}

/// Checks the commands of one client, and records those that it refuses.
#[derive(Clone, Copy)]
pub(crate) struct Guard<'a> {
    pub(crate) node: &'a Node,
    pub(crate) caller: &'a Result<Caller, Denied>,
    /// The client, unless the command is part of a script.
    pub(crate) client: Option<&'a RespClient>,
    pub(crate) is_in_transaction: bool,
}

impl Guard<'_> {
    /// Checks a command before it is planned. `args[0]` is its name.
    #[inline(always)]
    pub(crate) fn check_command(
        self,
        entry: &CommandEntry,
        context: &Context,
        args: &[Bytes],
    ) -> Result<(), Value> {
        // No user may publish to a Sentinel channel, because clients connect to whichever address a
        // Sentinel event names.
        if matches!(entry.kind, CommandKind::Server(ServerCommand::Publish | ServerCommand::Spublish))
            && self.caller.is_ok()
            && args.get(1).is_some_and(|channel| is_sentinel_channel(channel))
        {
            return Err(Value::Error(RESERVED_CHANNEL.to_owned()));
        }
        match self.caller {
            Ok(caller) if caller.may_run_anything() => Ok(()),
            _ => self
                .check_enabled(entry.spec, args)
                .and_then(|()| self.check_restricted(entry.spec, context, args)),
        }
    }

    /// Refuses a command that `--disabled-commands` names. The reply is "unknown command", as in Redis
    /// after `rename-command`.
    fn check_enabled(self, spec: &Spec, args: &[Bytes]) -> Result<(), Value> {
        let is_disabled = |name: &[u8]| match self.caller {
            Ok(caller) => caller.is_disabled(name),
            Err(_) => self.node.authenticator().is_disabled(name),
        };
        if rules::is_flush(args) && is_disabled(b"flushdb") {
            return Err(Value::Error(NO_FLUSH.to_owned()));
        }
        let mut calls = [args].into_iter().chain(rules::wrapped(spec.name, &args[1..]));
        match calls.find(|call| call.first().is_some_and(|name| is_disabled(name))) {
            None => Ok(()),
            Some(_) if self.client.is_none() => Err(Value::err(UNKNOWN_IN_SCRIPT)),
            Some(call) => Err(unknown_command(call)),
        }
    }

    fn check_restricted(self, spec: &'static Spec, context: &Context, args: &[Bytes]) -> Result<(), Value> {
        if self.caller.as_ref().is_ok_and(|caller| caller.is_unrestricted()) {
            return Ok(());
        }
        let call = Invocation::new(args, context.namespace);
        let caller = match self.caller {
            Ok(caller) => caller,
            Err(Denied::Forbidden(reason)) => return Err(Value::Error(format!("DENIED {reason}"))),
            // Commands with the flag `no_auth`, such as `AUTH`, need no user.
            Err(_) if call.is_some_and(|call| call.command.flags.contains(&"no_auth")) => return Ok(()),
            Err(denied) => {
                self.node.authenticator().count(GuardedProtocol::Resp, Some(denied));
                return Err(denied_reply(denied));
            }
        };
        match call.map_or(Err(Refusal::Command(spec.name)), |call| rules::check_arguments(caller, call)) {
            Ok(()) => {
                self.node.authenticator().count(GuardedProtocol::Resp, None);
                Ok(())
            }
            // Client libraries probe for newer subcommands and expect an "unknown subcommand" error.
            Err(Refusal::Command(name)) if name == spec.name && spec.resolve(&args[1..]).is_none() => {
                Err(unknown_subcommand(&spec.name.to_ascii_uppercase(), &args[1]))
            }
            Err(refusal) => Err(self.refuse(caller, &refusal, context.wall_ms)),
        }
    }

    /// Checks the keys of a plan. `spec` and `arguments` are those of the command that the client called.
    /// If that is a multi-step command such as `SORT`, the plan may be that of one of its steps.
    #[inline(always)]
    pub(crate) fn check_plan(
        self,
        spec: &'static Spec,
        arguments: &[Bytes],
        context: &Context,
        plan: &Plan,
    ) -> Result<(), Value> {
        match self.caller {
            Ok(caller) if caller.is_unrestricted() => Ok(()),
            Ok(caller) => check_plan(caller, spec, arguments, context.namespace, plan)
                .map_err(|refusal| self.refuse(caller, &refusal, context.wall_ms)),
            Err(denied) => Err(denied_reply(denied)),
        }
    }

    /// Records a refusal, and returns its error reply.
    pub(crate) fn refuse(self, user: &User, refusal: &Refusal, wall_ms: UnixTime) -> Value {
        let (reason, object, mut error) = match refusal {
            Refusal::Command(name) => (
                "command",
                name.as_bytes(),
                format!("NOPERM this user has no permissions to run the '{name}' command"),
            ),
            Refusal::Key(_, key) => ("key", &key[..], NO_KEY.to_owned()),
            Refusal::Channel(channel) => ("channel", &channel[..], NO_CHANNEL.to_owned()),
            Refusal::SortOption(option) => (
                "key",
                &b"*"[..],
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions."),
            ),
        };

        if matches!(refusal, Refusal::Command(_) | Refusal::Key(..)) {
            self.node.namespaces().explain_dead_bindings(user, &mut error);
        }

        let (context, client) = match self.client {
            Some(client) => (if self.is_in_transaction { "multi" } else { "toplevel" }, client.info_line()),
            None => ("lua", format!("user={}", user.name())),
        };
        self.node.authenticator().log().record(
            Denial::new(reason, context, object, user.name().as_bytes()),
            &client,
            wall_ms,
        );
        self.node.authenticator().count(GuardedProtocol::Resp, Some(&Denied::Forbidden("".into())));

        Value::Error(error)
    }
}

fn check_plan(
    user: &User,
    spec: &'static Spec,
    arguments: &[Bytes],
    namespace: NamespaceId,
    plan: &Plan,
) -> Result<(), Refusal> {
    let name = spec.resolve(arguments).unwrap_or(spec).name;
    let command = command_info::by_name(name).ok_or(Refusal::Command(name))?;
    rules::check_plan(user, command, arguments, namespace, plan)
}

/// Checks a command's arguments and its plan against the rules of `user`, without executing the command or
/// recording a refusal. `args[0]` is its name.
pub(crate) fn dry_run(user: &User, context: &Context, args: &[Bytes]) -> Result<(), Refusal> {
    let Some(call) = Invocation::new(args, context.namespace).filter(|_| !user.is_unrestricted()) else {
        return Ok(());
    };
    rules::check_arguments(user, call)?;
    if let Some(CommandKind::Data(command)) = command_table::find(&args[0]).map(|entry| entry.kind)
        && command.spec.resolve(&args[1..]).is_some_and(|called| called.accepts_arity(args.len()))
        && !is_slow_to_plan(&command.spec, &args[1..])
        && let Ok(plan) = command.plan(context, &args[1..])
    {
        check_plan(user, &command.spec, &args[1..], context.namespace, &plan)?;
    }
    Ok(())
}

/// Returns whether a pattern of the caller allows writing some key.
pub(crate) fn may_write(caller: &Result<Caller, Denied>) -> bool {
    caller.as_ref().is_ok_and(|caller| caller.any_selector(|selector| selector.has_keys(KeyAccess::WRITE)))
}

pub(crate) fn denied_reply(denied: &Denied) -> Value {
    Value::Error(match denied {
        Denied::Missing => NO_AUTH.to_owned(),
        Denied::Invalid | Denied::Expired => WRONG_PASS.to_owned(),
        Denied::Limited { retry_after_ms } => format!("ERR {denied} (in {retry_after_ms} ms)"),
        Denied::Throttled { retry_after_ms } => format!("THROTTLED {}", throttled_detail(*retry_after_ms)),
        Denied::Unconfirmed => format!("{}: {denied}", errors::LOADING),
        Denied::Forbidden(reason) => format!("NOPERM {reason}"),
    })
}

/// Returns the text after the code of the error for a user who is over its rate limit.
pub(crate) fn throttled_detail(retry_after_ms: u64) -> String {
    format!("{} (in {retry_after_ms} ms)", Denied::Throttled { retry_after_ms })
}
