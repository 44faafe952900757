//! The `CACHE.*` extension commands: fill leases against cache stampedes, negative caching, invalidation by
//! tag or prefix, and idempotent writes. They mirror the HTTP API (`docs/guides/read-through.md`).

use std::time::Duration;

use bytes::Bytes;
use quorate_base::key::Key;
use quorate_base::limits::{KEY_BYTES_MAX, TTL_MS_MAX};
use quorate_commands::commands::args::{above_value_max, is_keyword, syntax_error};
use quorate_commands::errors;
use quorate_commands::plan::{Applied, Plan};
use quorate_commands::protocol::Value;
use quorate_common::Few;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{ErrorKind, Result};
use quorate_net::auth::Verb;
use quorate_net::limits::REQUEST_TIMEOUT_MAX;
use quorate_node::limits::{IDEMPOTENCY_KEY_BYTES_MAX, REQUEST_TIMEOUT_DEFAULT};
use quorate_node::{FillLease, FillOptions, FillToken, IdempotencyKey, Read, WriteOk};
use quorate_state::command::{
    Command, Condition, Content, Expiry, Invalidation, Rejection, Reply, Set, Tags,
};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use super::{Call, millis, number};
use crate::command_table::CommandKind;
use crate::databases;
use crate::scripting::offload::charge_decoded;
use crate::{acl, command_table};

const DURATION_MS_MAX: u64 = REQUEST_TIMEOUT_MAX.as_millis() as u64;

/// An option of a `CACHE.*` command. The keyword alone is ambiguous: `FILL` takes a duration or a fill token,
/// depending on the command.
#[derive(Debug, Clone, Copy)]
enum CacheOption {
    Fill,
    Wait,
    Refresh,
    Px,
    Token,
    Tags,
}

/// The options of one command, by their names.
type KnownOptions = &'static [(&'static str, CacheOption)];

const GET_OPTIONS: KnownOptions =
    &[("fill", CacheOption::Fill), ("wait", CacheOption::Wait), ("refresh", CacheOption::Refresh)];
const SET_OPTIONS: KnownOptions =
    &[("px", CacheOption::Px), ("fill", CacheOption::Token), ("tags", CacheOption::Tags)];
const ABSENT_OPTIONS: KnownOptions = &[("px", CacheOption::Px), ("fill", CacheOption::Token)];

/// The parsed options of a command.
#[derive(Debug, Default)]
struct CacheOptions {
    fill_ms: Option<u64>,
    wait_ms: Option<u64>,
    refresh_ms: Option<u64>,
    px_ms: Option<u64>,
    token: Option<FillToken>,
    tags: Option<Tags>,
}

impl CacheOptions {
    fn parse(mut args: &[Bytes], known: KnownOptions) -> Result<Self, Value> {
        let mut options = Self::default();
        while let [name, value, rest @ ..] = args {
            let (_, option) =
                known.iter().find(|(known, _)| is_keyword(name, known)).ok_or_else(syntax_error)?;
            args = rest;
            let ms = |min, max| millis(value, min, max).ok_or_else(out_of_range);
            let is_repeated = match option {
                CacheOption::Fill => options.fill_ms.replace(ms(1, DURATION_MS_MAX)?).is_some(),
                CacheOption::Wait => options.wait_ms.replace(ms(0, DURATION_MS_MAX)?).is_some(),
                CacheOption::Refresh => options.refresh_ms.replace(ms(0, TTL_MS_MAX)?).is_some(),
                CacheOption::Px => options.px_ms.replace(ms(1, TTL_MS_MAX)?).is_some(),
                CacheOption::Token => {
                    let token = number(value).and_then(|token| token.try_into().ok());
                    options.token.replace(token.ok_or_else(out_of_range)?).is_some()
                }
                CacheOption::Tags => {
                    let count = number(value).and_then(|count| usize::try_from(count).ok());
                    let tags =
                        count.and_then(|count| rest.split_at_checked(count)).ok_or_else(out_of_range)?;
                    args = tags.1;
                    options.tags.replace(Tags::of(tags.0).map_err(Value::err)?).is_some()
                }
            };
            if is_repeated {
                return Err(syntax_error());
            }
        }
        if args.is_empty() { Ok(options) } else { Err(syntax_error()) }
    }
}

/// `CACHE.GET key [FILL ms [WAIT ms] [REFRESH ms]]`: returns the value. With `FILL`, returns the value and a
/// fill token. The token is null if another client has the fill lease, and 0 if there is nothing to fetch.
pub(super) async fn get(call: &mut Call<'_>) -> Result<Value, Value> {
    let [key, options @ ..] = call.arguments else { return Err(syntax_error()) };
    let CacheOptions { fill_ms, wait_ms, refresh_ms, .. } = CacheOptions::parse(options, GET_OPTIONS)?;
    if fill_ms.is_none() && !options.is_empty() {
        return Err(syntax_error());
    }
    // A fill lease makes other clients wait, so acquiring one needs write permission.
    let verbs: &[Verb] = if fill_ms.is_some() { &[Verb::Read, Verb::Write] } else { &[Verb::Read] };
    let key = authorized_key(call, key, verbs)?;
    let consistency = Consistency::Linearizable;
    let part = ValuePart::Full;
    let read = Read { key, consistency, max_staleness: None, part };
    let wait_until = Instant::now() + Duration::from_millis(wait_ms.unwrap_or(0));
    let deadline = wait_until + REQUEST_TIMEOUT_DEFAULT;
    let (found, lease) = match fill_ms.map(Duration::from_millis) {
        Some(lease_ttl) => {
            let refresh = Duration::from_millis(refresh_ms.unwrap_or(0));
            let options = FillOptions { lease_ttl, wait_until, refresh };
            call.node.fill_leases().read_or_fill(read, options, deadline).await?
        }
        None => (call.node.read(read, deadline).await?, FillLease::Busy),
    };
    let value = match found.entry {
        None => Value::Null,
        Some(entry) if matches!(entry.content, Content::Collection(_)) => return Err(wrong_type()),
        Some(entry) => Value::Bulk(entry.value),
    };
    let token = match lease {
        FillLease::NotNeeded => Value::Int(0),
        FillLease::Granted(token) => Value::Int(token as i64),
        FillLease::Busy => Value::Null,
    };
    Ok(if fill_ms.is_some() { Value::Array(vec![value, token]) } else { value })
}

/// `CACHE.SET key value [PX ms] [FILL token] [TAGS count tag …]`: returns `OK`, or null if the key has
/// changed since the fill token was issued.
pub(super) async fn set(call: &mut Call<'_>) -> Result<Value, Value> {
    let [key, value, options @ ..] = call.arguments else { return Err(syntax_error()) };
    let CacheOptions { px_ms, token, tags, .. } = CacheOptions::parse(options, SET_OPTIONS)?;
    if value.len() > call.context.value_bytes_max {
        return Err(above_value_max(call.context.value_bytes_max));
    }
    let key = authorized_key(call, key, &[Verb::Write])?;
    let expiry = px_ms.map_or(Expiry::Default, Expiry::JitteredMs);
    let content = Content::Octets.tagged(tags.unwrap_or_default());
    let set = Set { key, value: value.clone(), content, expiry, condition: Condition::None };
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    Ok(write_reply(match token {
        Some(token) => call.node.fill_leases().write_filled(set, token, deadline).await,
        None => call.node.write(Command::Set(set), deadline).await,
    }))
}

/// `CACHE.ABSENT key PX ms [FILL token]`: records that the key does not exist at the origin. Returns `OK`, or
/// null if the key has changed since the fill token was issued.
pub(super) async fn absent(call: &mut Call<'_>) -> Result<Value, Value> {
    let [key, options @ ..] = call.arguments else { return Err(syntax_error()) };
    let CacheOptions { px_ms, token, .. } = CacheOptions::parse(options, ABSENT_OPTIONS)?;
    let ttl_ms = px_ms.ok_or_else(syntax_error)?;
    let key = authorized_key(call, key, &[Verb::Write])?;
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    Ok(write_reply(call.node.fill_leases().write_absent(&key, ttl_ms, token, deadline).await))
}

/// `CACHE.INVALIDATE TAG tag …` or `CACHE.INVALIDATE PREFIX prefix`: invalidates all keys with one of the
/// tags or with the prefix.
pub(super) async fn invalidate(call: &mut Call<'_>) -> Value {
    let namespace = call.context.namespace;
    let (all, covered): (Vec<_>, &[u8]) = match call.arguments {
        [arg, tags @ ..] if is_keyword(arg, "tag") && !tags.is_empty() => match Tags::of(tags) {
            // Any key may have the tag, so this needs write permission for the whole namespace.
            Ok(_) => (tags.iter().map(|tag| Invalidation::Tag(namespace, tag.clone())).collect(), b""),
            Err(error) => return Value::err(error),
        },
        [arg, prefix] if is_keyword(arg, "prefix") && prefix.len() <= KEY_BYTES_MAX => {
            (vec![Invalidation::Prefix(namespace, prefix.clone())], prefix)
        }
        _ => return syntax_error(),
    };
    let caller = acl::caller(call.node.authenticator(), call.session, &call.context);
    if !caller.is_ok_and(|caller| caller.check_prefix(Verb::Write, namespace, covered).is_ok()) {
        return Value::Error(acl::NO_KEY.to_owned());
    }
    match call.node.invalidate(all, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await {
        Ok(()) => Value::OK,
        Err(error) => errors::to_reply(&error),
    }
}

/// `CACHE.ONCE name command [argument …]`: executes the command unless it was already executed with the
/// idempotency key `name`. A retry gets the reply of the first execution.
pub(super) async fn once(call: &mut Call<'_>) -> Result<Value, Value> {
    let [name, args @ ..] = call.arguments else { return Err(syntax_error()) };
    if name.is_empty() || name.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return Err(Value::err(format_args!(
            "the idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
        )));
    }
    let [command_name, arguments @ ..] = args else { return Err(syntax_error()) };
    let unsupported = || Value::err("CACHE.ONCE takes a simple write command, such as INCR or LPUSH");
    let entry = command_table::find(command_name)
        .filter(|entry| entry.spec.accepts_arity(args.len()))
        .ok_or_else(unsupported)?;
    let CommandKind::Data(command) = entry.kind else { return Err(unsupported()) };
    let caller = acl::caller(call.node.authenticator(), call.session, &call.context);
    let plan = databases::plan(call.node, command, &call.context, arguments)?;
    charge_decoded(&mut call.session.decoded_charge, entry.spec, &plan);
    acl::check_plan(call.node.authenticator(), &caller, entry.spec, &call.context, &plan)?;
    let Plan::Write { mut commands, builder } = plan else { return Err(unsupported()) };
    if commands.len() != 1 {
        return Err(unsupported());
    }
    let command = commands.remove(0);
    let caller = caller.map(|caller| caller.name().to_owned()).unwrap_or_default();
    let name = name.to_vec();
    let request = [&[Bytes::from_static(entry.spec.name.as_bytes())], arguments].concat();
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    let done = call
        .node
        .write_idempotent(command, &IdempotencyKey { caller, name, arguments: Some(request) }, deadline)
        .await;
    let WriteOk { reply, time_ms, .. } = done?;
    Ok(builder.build(&call.context, Few::from([Applied { reply, time_ms }])))
}

fn write_reply(written: Result<WriteOk>) -> Value {
    match written {
        Ok(WriteOk { reply: Reply::Rejected(rejection), .. }) => Value::err(rejection),
        Ok(_) => Value::OK,
        Err(error) if error.kind == ErrorKind::VersionMismatch => Value::Null,
        Err(error) => errors::to_reply(&error),
    }
}

fn authorized_key(call: &mut Call<'_>, key: &Bytes, verbs: &[Verb]) -> Result<Key, Value> {
    let key = Key::new(call.context.namespace, key).map_err(Value::err)?;
    let caller = acl::caller(call.node.authenticator(), call.session, &call.context);
    if verbs.iter().all(|verb| acl::is_key_allowed(&caller, *verb, (&key).into())) {
        Ok(key)
    } else {
        Err(Value::Error(acl::NO_KEY.to_owned()))
    }
}

fn out_of_range() -> Value {
    Value::err("value is not an integer or out of range")
}

fn wrong_type() -> Value {
    Value::Error(format!("WRONGTYPE {}", Rejection::WrongType))
}
