//! `CACHE.…`: what protects the database behind the cache, as over HTTP (`docs/origin.md`).

use std::time::Duration;

use bytes::Bytes;
use quorate_state::command::{Command, Condition, Content, Expiry, Invalidation, Rejection, Reply, Set, Tags};
use quorate_base::key::Key;
use quorate_base::limits::{KEY_BYTES_MAX, TTL_MS_MAX};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use super::Call;
use super::client_args::{is, millis, number};
use quorate_net::auth::Verb;
use quorate_common::error::{ErrorKind, Result};
use quorate_common::limits::{REQUEST_NAME_BYTES_MAX, REQUEST_TIMEOUT_DEFAULT, REQUEST_TIMEOUT_MAX};
use quorate_common::config::consistency::Consistency;
use quorate_node::{FillToken, FillTurn, Read, RequestName, WantedFill, WriteOk};
use quorate_redis::commands::args::too_long;
use quorate_redis::plan::{Applied, Plan};
use quorate_common::Few;
use crate::command_table;
use crate::command_table::What;
use quorate_redis::protocol::Value;
use quorate_redis::errors;
use crate::acl;

const LONGEST_MS: u64 = REQUEST_TIMEOUT_MAX.as_millis() as u64;

/// An option of these commands. Its name does not say all: `FILL` is followed by a time or by a token.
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

/// The options that a client gave.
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
    fn parse(mut words: &[Bytes], known: KnownOptions) -> Result<Self, Value> {
        let mut options = Self::default();
        while let [name, value, rest @ ..] = words {
            let (_, option) = known.iter().find(|(known, _)| is(name, known)).ok_or_else(syntax)?;
            words = rest;
            let ms = |min, max| millis(value, min, max).ok_or_else(out_of_range);
            let is_repeated = match option {
                CacheOption::Fill => options.fill_ms.replace(ms(1, LONGEST_MS)?).is_some(),
                CacheOption::Wait => options.wait_ms.replace(ms(0, LONGEST_MS)?).is_some(),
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
                    words = tags.1;
                    options.tags.replace(Tags::of(tags.0).map_err(Value::err)?).is_some()
                }
            };
            if is_repeated {
                return Err(syntax());
            }
        }
        if words.is_empty() { Ok(options) } else { Err(syntax()) }
    }
}

/// `CACHE.GET key [FILL ms [WAIT ms] [REFRESH ms]]`: the value. With `FILL`, the value and the token of the turn to fetch it. Null in
/// place of the token: somebody else has the turn. 0: there is nothing to fetch.
pub(super) async fn get(call: &mut Call<'_>) -> Value {
    let [key, options @ ..] = call.arguments else { return syntax() };
    read(call, key, options).await.unwrap_or_else(|refused| refused)
}

async fn read(call: &mut Call<'_>, key: &Bytes, options: &[Bytes]) -> Result<Value, Value> {
    let CacheOptions { fill_ms, wait_ms, refresh_ms, .. } = CacheOptions::parse(options, GET_OPTIONS)?;
    if fill_ms.is_none() && !options.is_empty() {
        return Err(syntax());
    }
    // Who gets the turn keeps others waiting.
    let verbs: &[Verb] = if fill_ms.is_some() { &[Verb::Read, Verb::Write] } else { &[Verb::Read] };
    let key = key_of(call, key, verbs)?;
    let (consistency, part) = (Consistency::Linearizable, ValuePart::Whole);
    let read = Read { key, consistency, max_staleness: None, part };
    let wait_until = Instant::now() + Duration::from_millis(wait_ms.unwrap_or(0));
    let deadline = wait_until + REQUEST_TIMEOUT_DEFAULT;
    let found = match fill_ms.map(Duration::from_millis) {
        Some(within) => {
            let refresh = Duration::from_millis(refresh_ms.unwrap_or(0));
            call.node.read_or_fill(read, WantedFill { within, wait_until, refresh }, deadline).await
        }
        None => call.node.read(read, deadline).await.map(|found| (found, FillTurn::Other)),
    };
    let (found, turn) = found.map_err(|error| errors::answer(&error))?;
    let value = match found.entry {
        None => Value::Null,
        Some(entry) if matches!(entry.content, Content::Collection(_)) => return Err(wrong_type()),
        Some(entry) => Value::Bulk(entry.value),
    };
    let token = match turn {
        FillTurn::Nobody => Value::Int(0),
        FillTurn::Yours(token) => Value::Int(token as i64),
        FillTurn::Other => Value::Null,
    };
    Ok(if fill_ms.is_some() { Value::Array(vec![value, token]) } else { value })
}

/// `CACHE.SET key value [PX ms] [FILL token] [TAGS count tag …]`: `OK`, or null if the key has changed since the token was given.
pub(super) async fn set(call: &mut Call<'_>) -> Value {
    let [key, value, options @ ..] = call.arguments else { return syntax() };
    write(call, key, value, options).await.unwrap_or_else(|refused| refused)
}

async fn write(call: &mut Call<'_>, key: &Bytes, value: &Bytes, options: &[Bytes]) -> Result<Value, Value> {
    let CacheOptions { px_ms, token, tags, .. } = CacheOptions::parse(options, SET_OPTIONS)?;
    if value.len() > call.context.value_bytes_max {
        return Err(too_long());
    }
    let key = key_of(call, key, &[Verb::Write])?;
    let expiry = px_ms.map_or(Expiry::Default, Expiry::AboutMs);
    let content = Content::Octets.tagged(tags.unwrap_or_default());
    let set = Set { key, value: value.clone(), content, expiry, condition: Condition::None };
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    Ok(done(match token {
        Some(token) => call.node.write_filled(set, token, deadline).await,
        None => call.node.write(Command::Set(set), deadline).await,
    }))
}

/// `CACHE.ABSENT key PX ms [FILL token]`: notes that there is nothing to fetch. `OK`, or null if the key has changed since the token was
/// given.
pub(super) async fn absent(call: &mut Call<'_>) -> Value {
    let [key, options @ ..] = call.arguments else { return syntax() };
    let noted = async {
        let CacheOptions { px_ms, token, .. } = CacheOptions::parse(options, ABSENT_OPTIONS)?;
        let (ttl_ms, key) = (px_ms.ok_or_else(syntax)?, key_of(call, key, &[Verb::Write])?);
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        Ok(done(call.node.write_absent(&key, ttl_ms, token, deadline).await))
    };
    noted.await.unwrap_or_else(|refused: Value| refused)
}

/// `CACHE.INVALIDATE TAG tag …` or `CACHE.INVALIDATE PREFIX prefix`: all that has one of the tags, or begins so, is gone.
pub(super) async fn invalidate(call: &mut Call<'_>) -> Value {
    let namespace = call.context.namespace;
    let (all, covered): (Vec<_>, &[u8]) = match call.arguments {
        [word, tags @ ..] if is(word, "tag") && !tags.is_empty() => match Tags::of(tags) {
            // Any key may have the tag.
            Ok(_) => (tags.iter().map(|tag| Invalidation::Tag(namespace, tag.clone())).collect(), b""),
            Err(wrong) => return Value::err(wrong),
        },
        [word, prefix] if is(word, "prefix") && prefix.len() <= KEY_BYTES_MAX => {
            (vec![Invalidation::Prefix(namespace, prefix.clone())], prefix)
        }
        _ => return syntax(),
    };
    let caller = acl::caller(call.node.gate(), call.session, &call.context);
    if !caller.is_ok_and(|caller| caller.keys(Verb::Write, namespace, covered).is_ok()) {
        return Value::Error(acl::NO_KEY.to_owned());
    }
    match call.node.invalidate(all, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await {
        Ok(()) => Value::OK,
        Err(error) => errors::answer(&error),
    }
}

/// `CACHE.ONCE name command [argument …]`: carries the command out, unless that was done before under the same name. The answer is that
/// of the command, each time the first one.
pub(super) async fn once(call: &mut Call<'_>) -> Value {
    let [name, words @ ..] = call.arguments else { return syntax() };
    write_once(call, name, words).await.unwrap_or_else(|refused| refused)
}

async fn write_once(call: &mut Call<'_>, name: &Bytes, words: &[Bytes]) -> Result<Value, Value> {
    if name.is_empty() || name.len() > REQUEST_NAME_BYTES_MAX {
        return Err(Value::err(format_args!("a name has 1 to {REQUEST_NAME_BYTES_MAX} bytes")));
    }
    let [word, arguments @ ..] = words else { return Err(syntax()) };
    let not_repeated =
        || Value::err("CACHE.ONCE takes a command that changes keys by itself, such as INCR or LPUSH");
    let known = command_table::find(word).filter(|known| known.spec.takes(words.len())).ok_or_else(not_repeated)?;
    let What::Data(command) = known.what else { return Err(not_repeated()) };
    let caller = acl::caller(call.node.gate(), call.session, &call.context);
    let plan = command.plan(&call.context, arguments)?;
    acl::check_plan(call.node.gate(), &caller, known.spec, &call.context, &plan)?;
    let Plan::Write { mut commands, shape } = plan else { return Err(not_repeated()) };
    let command = commands.pop().filter(|_| commands.is_empty()).ok_or_else(not_repeated)?;
    let caller = caller.map(|caller| caller.name().to_owned()).unwrap_or_default();
    let (name, deadline) = (name.to_vec(), Instant::now() + REQUEST_TIMEOUT_DEFAULT);
    let done = call.node.write_once(command, &RequestName { caller, name }, deadline).await;
    let WriteOk { reply, time_ms, .. } = done.map_err(|error| errors::answer(&error))?;
    Ok(shape.answer(&call.context, Few::from([Applied { reply, time_ms }])))
}

fn done(written: Result<WriteOk>) -> Value {
    match written {
        Ok(WriteOk { reply: Reply::Rejected(rejection), .. }) => Value::err(rejection),
        Ok(_) => Value::OK,
        Err(error) if error.kind == ErrorKind::VersionMismatch => Value::Null,
        Err(error) => errors::answer(&error),
    }
}

fn key_of(call: &mut Call<'_>, key: &Bytes, verbs: &[Verb]) -> Result<Key, Value> {
    let key = Key::new(call.context.namespace, key).map_err(Value::err)?;
    let caller = acl::caller(call.node.gate(), call.session, &call.context);
    match verbs.iter().all(|verb| acl::may(&caller, *verb, (&key).into())) {
        true => Ok(key),
        false => Err(Value::Error(acl::NO_KEY.to_owned())),
    }
}

fn syntax() -> Value {
    Value::err("syntax error")
}

fn out_of_range() -> Value {
    Value::err("value is not an integer or out of range")
}

fn wrong_type() -> Value {
    Value::Error(format!("WRONGTYPE {}", Rejection::WrongType))
}
