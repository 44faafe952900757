//! The `CACHE.*` commands on keys. They mirror the HTTP API (`docs/guides/caching.md`), and provide:
//! - Fill leases against cache stampedes. Of the clients that miss a key, one gets a *fill token* and with
//!   it the exclusive right to fetch the value from the origin database. Any write to the key revokes the
//!   token.
//! - Negative caching, which records that a key does not exist at the origin (`CACHE.ABSENT`).
//! - Idempotent writes (`CACHE.ONCE`).

use std::time::Duration;

use bytes::Bytes;
use quorate_api::idempotency::{IdempotencyKey, RecordScope, idempotency_error};
use quorate_primitives::Few;
use quorate_primitives::codec::put_bytes;
use quorate_primitives::limits::{IDEMPOTENCY_KEY_BYTES_MAX, TTL_MS_MAX};
use quorate_state::command::{
    Command, Condition, Content, Expiry, Fill, Guarded, Rejection, RenewFillLease, Reply, Set, Tags,
};
use quorate_state::map::Entry;

use super::args::{
    PlanResult, at_least, exactly, fallback_reply, integer_in, is_collection, is_keyword, key, read_value,
    rejected, syntax_error, value, write_one,
};
use super::spec::{DataCommand, GROW, KeyPositions, Property, READ_FAST, Spec, WRITE_FAST};
use crate::limits::WAIT_MS_MAX;
use crate::plan::{Applied, Context, FillPlan, Plan, WaitPlan, WriteReplyBuilder};
use crate::protocol::Value;

const NULL_IF_CHANGED: &str =
    "Not in Redis. Returns null if the key has changed since the fill token was issued.";
const ZERO_IF_ENDED: &str = "Not in Redis. Returns 1, or 0 if the lease has already ended.";

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("cache", "cache.absent", -4, GROW, KeyPositions::ONE)
        .docs("", "O(1)", "Record that a key does not exist at the origin (negative caching): `key PX ms [FILL token] [TAGS count tag …]`.")
        .differs(NULL_IF_CHANGED)
        .planned_by(absent),
    Spec::new("cache", "cache.get", -2, READ_FAST, KeyPositions::ONE)
        .docs(
            "",
            "O(1)",
            "Read a key, or acquire the fill lease to fetch it from the origin: `key [FILL ms [WAIT ms] [REFRESH ms]]`.",
        )
        .differs("Not in Redis. With FILL, returns the value and the fill token. See `docs/guides/caching.md`.")
        .planned_by(get),
    // The declared key is the first argument of the nested command, which almost always is its key.
    Spec::new("cache", "cache.once", -4, GROW, KeyPositions { first: 3, last: 3, step: 1 })
        .with(&[Property::NoMulti])
        .docs("", "O(1)", "Execute a command at most once per idempotency key: `name command …`.")
        .differs("Not in Redis. Accepts simple write commands, not scripts.")
        .planned_by(once),
    Spec::new("cache", "cache.release", 3, WRITE_FAST, KeyPositions::ONE)
        .docs("", "O(1)", "Release your own fill lease: `key token`.")
        .differs(ZERO_IF_ENDED)
        .planned_by(release),
    Spec::new("cache", "cache.renew", 4, WRITE_FAST, KeyPositions::ONE)
        .docs("", "O(1)", "Restart the TTL of your own fill lease: `key token ms`.")
        .differs(ZERO_IF_ENDED)
        .planned_by(renew),
    Spec::new("cache", "cache.set", -3, GROW, KeyPositions::ONE)
        .docs("", "O(1)", "Store a value fetched from the origin: `key value [PX ms] [FILL token] [TAGS count tag …]`.")
        .differs(NULL_IF_CHANGED)
        .planned_by(set),
];

/// The options of a command. `FILL` is a duration for `CACHE.GET`, and a fill token for the others.
#[derive(Debug, Default)]
struct Options {
    /// The duration of the fill lease in ms (`CACHE.GET`), or the fill token.
    fill: Option<u64>,
    /// How long to wait while another client has the fill lease.
    wait_ms: Option<u64>,
    /// A value that is this close to its expiry time is fetched again.
    refresh_ms: Option<u64>,
    /// The TTL of the value, or of the record that there is none.
    px_ms: Option<u64>,
    /// Labels by which the key can later be invalidated, along with others.
    tags: Option<Tags>,
}

impl Options {
    /// Parses the options in `known`, each of which may occur once.
    fn parse(mut args: &[Bytes], known: &[&str]) -> Result<Self, Value> {
        let mut options = Self::default();
        while let [name, value, rest @ ..] = args {
            args = rest;
            let is_repeated = match known.iter().copied().find(|known| is_keyword(name, known)) {
                Some("fill") => options.fill.replace(integer_in(value, 0..=u64::MAX)?).is_some(),
                Some("wait") => options.wait_ms.replace(integer_in(value, 0..=WAIT_MS_MAX)?).is_some(),
                Some("refresh") => options.refresh_ms.replace(integer_in(value, 0..=TTL_MS_MAX)?).is_some(),
                Some("px") => options.px_ms.replace(integer_in(value, 1..=TTL_MS_MAX)?).is_some(),
                Some("tags") => {
                    let (tags, after) = rest.split_at(integer_in(value, 0..=rest.len() as u64)? as usize);
                    args = after;
                    options.tags.replace(Tags::of(tags).map_err(Value::err)?).is_some()
                }
                _ => return Err(syntax_error()),
            };
            if is_repeated {
                return Err(syntax_error());
            }
        }
        if args.is_empty() { Ok(options) } else { Err(syntax_error()) }
    }
}

fn get(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], options) = at_least(args)?;
    let key = key(context, name)?;
    if options.is_empty() {
        return Ok(read_value(key, Value::Null, Value::Bulk));
    }
    let Options { fill, wait_ms, refresh_ms, .. } = Options::parse(options, &["fill", "wait", "refresh"])?;
    let lease_ms = fill.ok_or_else(syntax_error)?;
    if !(1..=WAIT_MS_MAX).contains(&lease_ms) {
        return Err(rejected(&Rejection::NotANumber));
    }
    Ok(Plan::Wait(WaitPlan::Fill(FillPlan {
        key,
        lease_ttl: Duration::from_millis(lease_ms),
        wait: Duration::from_millis(wait_ms.unwrap_or(0)),
        refresh: Duration::from_millis(refresh_ms.unwrap_or(0)),
    })))
}

/// Builds the reply to `CACHE.GET` with `FILL`. The token is `None` if another client has the fill lease, and
/// 0 if there is nothing to fetch.
pub fn fill_reply(entry: Option<Entry>, token: Option<u64>) -> Value {
    if entry.as_ref().is_some_and(is_collection) {
        return rejected(&Rejection::WrongType);
    }
    let value = Value::bulk_or_null(entry.map(|entry| entry.value));
    Value::Array(vec![value, token.map_or(Value::Null, Value::count)])
}

fn set(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, new_value], options) = at_least(args)?;
    let Options { px_ms, fill, tags, .. } = Options::parse(options, &["px", "fill", "tags"])?;
    let set = Set {
        key: key(context, name)?,
        value: value(context, new_value)?,
        content: Content::Octets.tagged(tags.unwrap_or_default()),
        expiry: px_ms.map_or(Expiry::Default, Expiry::JitteredMs),
        condition: Condition::None,
    };
    let command = match fill {
        Some(token) => Command::Fill(Fill::value(set, token)),
        None => Command::Set(set),
    };
    Ok(write_one(command, ok_unless_changed))
}

fn absent(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], options) = at_least(args)?;
    let Options { px_ms, fill, tags, .. } = Options::parse(options, &["px", "fill", "tags"])?;
    let marker = Fill::marker(
        key(context, name)?,
        Fill::ABSENT,
        px_ms.ok_or_else(syntax_error)?,
        tags.unwrap_or_default(),
        fill,
    );
    Ok(write_one(Command::Fill(marker), ok_unless_changed))
}

fn renew(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, token, ttl] = exactly(args)?;
    renew_for(context, name, token, integer_in(ttl, 1..=WAIT_MS_MAX)?)
}

fn release(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, token] = exactly(args)?;
    renew_for(context, name, token, 0)
}

/// Plans a restart of a fill lease's TTL. A TTL of 0 releases the lease. The state machine answers
/// `VersionMismatch` if the lease has already ended.
fn renew_for(context: &Context, name: &Bytes, token: &Bytes, ttl_ms: u64) -> PlanResult {
    let renew = RenewFillLease::new(key(context, name)?, integer_in(token, 0..=u64::MAX)?, ttl_ms);
    Ok(write_one(Command::RenewFillLease(renew), |reply| match reply {
        Reply::Written(_) | Reply::Deleted { .. } => Value::flag(true),
        Reply::Rejected(Rejection::VersionMismatch { .. }) => Value::flag(false),
        other => fallback_reply(other),
    }))
}

/// Returns `OK`, or null if nothing was stored: the fill lease has ended (`VersionMismatch`), or a tag of
/// the value was invalidated since the token was issued (`Deleted`).
fn ok_unless_changed(reply: Reply) -> Value {
    match reply {
        Reply::Written(_) => Value::OK,
        Reply::Deleted { .. } | Reply::Rejected(Rejection::VersionMismatch { .. }) => Value::Null,
        other => fallback_reply(other),
    }
}

/// Plans `CACHE.ONCE name command …`, where `name` is the idempotency key. The state machine stores the
/// command's reply under it, and a retry gets that reply instead of executing the command again.
fn once(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, command_name], arguments) = at_least(args)?;
    if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&name.len()) {
        return Err(Value::err(format_args!(
            "the idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
        )));
    }
    let unsupported = || Value::err("CACHE.ONCE takes a simple write command, such as INCR or LPUSH");
    // Lock and cache commands are refused, because their stored reply could be outdated when a retry
    // receives it. Commands that are slow to plan are refused, because this planner runs on the event loop.
    let is_simple =
        |spec: &Spec| !["cache", "locks"].contains(&spec.group) && !spec.has(Property::SlowToPlan);
    let nested = super::find(command_name)
        .filter(|nested| is_simple(&nested.spec) && nested.spec.accepts_arity(1 + arguments.len()))
        .ok_or_else(unsupported)?;
    let Plan::Write { commands, builder } = nested.plan(context, arguments)? else {
        return Err(unsupported());
    };
    let [command] = commands.into_inner().map_err(|_| unsupported())?;

    // The arguments identify the request, because another copy may be planned with a new seed or timestamp.
    let mut sent = Vec::new();
    put_bytes(&mut sent, nested.spec.name.as_bytes());
    for argument in arguments {
        put_bytes(&mut sent, argument);
    }

    let key = IdempotencyKey { caller: context.caller, name: name.to_vec(), valid_until: None };
    let first_key = command.key().ok_or_else(unsupported)?;
    let scope = RecordScope { namespace: &context.namespace.to_string(), first_key, position: None };
    let request = key.request(scope, &sent);
    let guarded = Guarded::new(command, None, Some(request));

    let builder = WriteReplyBuilder::new(move |context, applied| {
        if let Some(Applied { reply: Reply::Rejected(rejection), .. }) = applied.first()
            && let Some(error) = idempotency_error(rejection)
        {
            return error.into();
        }
        builder.build(context, applied)
    });
    Ok(Plan::Write { commands: Few::from([Command::Guarded(guarded)]), builder })
}
