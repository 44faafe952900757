//! The hash commands that set, read or remove field expiry times, and `HGETDEL`.
//!
//! The Redis command layer parses the client's options, and translates commands such as `HPEXPIRE` and
//! `HTTL` into the internal commands here, whose arguments have fixed positions. The argument *expiry* has
//! one of four forms: a TTL in ms, `@` followed by a Unix time in ms, `persist` or `keep`. A TTL of 0
//! deletes the field. When a command that sets expiry times is applied, the group time and the Unix time
//! are appended as its last argument.
//!
//! These commands never see a field whose expiry time has passed, because the map removes such fields
//! first.
//!
//! Expiry times are stored in group time, and `now_ms` is its current value.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_primitives::time::{GroupTime, UnixTime};

use super::arguments::{integer, syntax_error};
use super::dispatch::{CollectionCommand, CommandResult, Event, ReadFn, Work, WriteFn, read, write};
use super::hash::value_of;
use super::{CollectionReply, Hash};
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The command table. Each row has a command's name, its function and its `Work`, which is the processing
/// that it needs beyond the elements that it receives, returns or removes. A write also has its `Growth`,
/// which decides whether a node with full memory accepts it, and its keyspace event. `with_group_time`
/// marks the commands that set or return expiry times.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    write(
        "hexpire",
        WriteFn::Hash(hexpire),
        Work::Limited,
        Growth::Metadata,
        Event::ByArguments(expiry_events),
    )
    .with_group_time(),
    write(
        "hgetex",
        WriteFn::Hash(hgetex),
        Work::Limited,
        Growth::Metadata,
        Event::ByArguments(expiry_events),
    )
    .with_group_time(),
    write("hsetex", WriteFn::Hash(hsetex), Work::Limited, Growth::Data, Event::ByArguments(hsetex_events))
        .with_group_time(),
    write("halign", WriteFn::Hash(halign), Work::Limited, Growth::None, Event::None).with_group_time(),
    write("hpersist", WriteFn::Hash(hpersist), Work::Limited, Growth::None, Event::Own),
    write("hgetdel", WriteFn::Hash(hgetdel), Work::Limited, Growth::None, Event::Named("hdel")),
    read("hdeadlines", ReadFn::Hash(hdeadlines), Work::Limited).with_group_time(),
];

/// Redis's replies for one field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY_TIME: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// What a command does to the expiry time of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldExpiry {
    Keep,
    Persist,
    Delete,
    AfterMs(u64),
}

impl FieldExpiry {
    /// Parses an expiry when the Unix time is `wall_ms`.
    fn parse(argument: &[u8], wall_ms: UnixTime) -> Result<Self, Rejection> {
        let number = |text| u64::try_from(integer(text)?).map_err(|_| syntax_error());
        let ttl_ms = match argument {
            b"keep" => return Ok(Self::Keep),
            b"persist" => return Ok(Self::Persist),
            [b'@', at_ms @ ..] => UnixTime::from_ms(number(at_ms)?).ms_since(wall_ms),
            ttl_ms => number(ttl_ms)?,
        };
        Ok(if ttl_ms == 0 { Self::Delete } else { Self::AfterMs(ttl_ms) })
    }

    fn apply(self, hash: &mut Hash, field: &[u8], now_ms: GroupTime) {
        match self {
            Self::Keep => false,
            Self::Persist => hash.persist(field),
            Self::Delete => hash.remove(field),
            Self::AfterMs(ttl_ms) => hash.set_expiry_time(field, now_ms.plus_ms(ttl_ms)),
        };
    }
}

/// Returns the keyspace event for the expiry in the first argument.
fn expiry_events(arguments: &[Bytes]) -> &'static [&'static str] {
    match expiry_and_time(arguments).map(|parsed| parsed.expiry) {
        Ok(FieldExpiry::Persist) => &["hpersist"],
        Ok(FieldExpiry::Delete) => &["hdel"],
        Ok(FieldExpiry::AfterMs(_)) => &["hexpire"],
        _ => &[],
    }
}

fn hsetex_events(arguments: &[Bytes]) -> &'static [&'static str] {
    match expiry_and_time(arguments).map(|parsed| parsed.expiry) {
        Ok(FieldExpiry::Delete) => &["hset", "hdel"],
        Ok(FieldExpiry::AfterMs(_)) => &["hset", "hexpire"],
        _ => &["hset"],
    }
}

/// The arguments of a command that sets the expiry of fields.
struct ExpiryArguments<'a> {
    expiry: FieldExpiry,
    /// The arguments between the expiry and the time.
    others: &'a [Bytes],
    now_ms: GroupTime,
    wall_ms: UnixTime,
}

/// Parses the expiry, which is the first argument, and the last argument, which contains the group time and
/// the Unix time.
fn expiry_and_time(arguments: &[Bytes]) -> Result<ExpiryArguments<'_>, Rejection> {
    let [expiry, others @ .., times] = arguments else { return Err(syntax_error()) };
    let ([now_ms, wall_ms], []) = times.as_chunks() else { return Err(syntax_error()) };
    let wall_ms = UnixTime::from_ms(u64::from_le_bytes(*wall_ms));
    let expiry = FieldExpiry::parse(expiry, wall_ms)?;
    Ok(ExpiryArguments { expiry, others, now_ms: GroupTime::from_ms(u64::from_le_bytes(*now_ms)), wall_ms })
}

/// `hexpire expiry nx|xx|gt|lt|always field …`
fn hexpire(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let ExpiryArguments { expiry, others, now_ms, .. } = expiry_and_time(arguments)?;
    let (condition, fields) = others.split_first().ok_or_else(syntax_error)?;
    let (new, done) = match expiry {
        FieldExpiry::AfterMs(ttl_ms) => (now_ms.plus_ms(ttl_ms), CHANGED),
        FieldExpiry::Delete => (now_ms, DELETED),
        FieldExpiry::Keep | FieldExpiry::Persist => return Err(syntax_error()),
    };

    let mut replies = Vec::with_capacity(fields.len());
    for field in fields {
        let current = hash.expiry_time(field);
        let is_allowed = match &condition[..] {
            b"nx" => current.is_none(),
            b"xx" => current.is_some(),
            b"gt" => current.is_some_and(|current| new > current),
            b"lt" => current.is_none_or(|current| new < current),
            _ => true,
        };
        replies.push(CollectionReply::Int(if !hash.contains(field) {
            NO_FIELD
        } else if is_allowed {
            expiry.apply(hash, field, now_ms);
            done
        } else {
            CONDITION_NOT_MET
        }));
    }

    Ok(CollectionReply::List(replies))
}

/// `hgetex expiry field …`
fn hgetex(hash: &mut Hash, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let ExpiryArguments { expiry, others: fields, now_ms, .. } = expiry_and_time(arguments)?;
    get_and_expire(hash, fields, expiry, now_ms, budget)
}

fn hgetdel(hash: &mut Hash, fields: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    get_and_expire(hash, fields, FieldExpiry::Delete, GroupTime::ZERO, budget)
}

fn get_and_expire(
    hash: &mut Hash,
    fields: &[Bytes],
    expiry: FieldExpiry,
    now_ms: GroupTime,
    budget: &mut ReplyBudget,
) -> CommandResult {
    // Nothing may change before the whole reply is known to fit into the budget.
    let mut deleted = BTreeSet::new();
    let mut values = Vec::with_capacity(fields.len());
    for field in fields {
        // A field that is named twice counts as already deleted the second time.
        let is_gone = expiry == FieldExpiry::Delete && !deleted.insert(&field[..]);
        values.push(if is_gone { CollectionReply::Null } else { value_of(hash, field, budget)? });
    }
    for field in fields {
        expiry.apply(hash, field, now_ms);
    }
    Ok(CollectionReply::List(values))
}

/// `hsetex expiry fnx|fxx|always field value …`
fn hsetex(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let ExpiryArguments { expiry, others, now_ms, .. } = expiry_and_time(arguments)?;
    let (condition, pairs) = others.split_first().ok_or_else(syntax_error)?;
    let (pairs, []) = pairs.as_chunks::<2>() else { return Err(syntax_error()) };
    let is_allowed = match &condition[..] {
        b"fnx" => !pairs.iter().any(|[field, _]| hash.contains(field)),
        b"fxx" => pairs.iter().all(|[field, _]| hash.contains(field)),
        _ => true,
    };
    if is_allowed {
        hash.fields.insert_all(pairs);
        for [field, _] in pairs {
            expiry.apply(hash, field, now_ms);
        }
    }
    Ok(CollectionReply::flag(is_allowed))
}

/// `halign expiry`: moves all expiry times by the same amount, so that the earliest is at this expiry.
///
/// Only `RESTORE` uses this internal command. Its payload has Unix times, but the command that writes a
/// hash takes the field expiry times as TTLs. `RESTORE` therefore writes the hash first, and then moves the
/// times to their Unix times.
fn halign(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let ExpiryArguments { expiry, now_ms, wall_ms, .. } = expiry_and_time(arguments)?;

    // The TTL is negative if a Unix time has passed, so that the later expiry times keep their Unix times.
    let ttl_ms = match (expiry, &arguments[0][..]) {
        (_, [b'@', at_ms @ ..]) => integer(at_ms)?.saturating_sub_unsigned(wall_ms.as_ms()),
        (FieldExpiry::AfterMs(ttl_ms), _) => ttl_ms.cast_signed(),
        _ => 0,
    };
    if let Some(earliest) = hash.next_expiry_time() {
        hash.shift_expiry_times(ttl_ms.saturating_add(now_ms.ms_ahead_of(earliest)));
    }
    Ok(CollectionReply::Null)
}

fn hpersist(hash: &mut Hash, fields: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::list(fields.iter().map(|field| {
        CollectionReply::Int(if hash.persist(field) { CHANGED } else { why_no_expiry_time(hash, field) })
    })))
}

/// The internal read for `HTTL` and its variants. Replies with the expiry time of each field, in group
/// time.
fn hdeadlines(hash: &Hash, fields: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let expiry_time = |field: &Bytes| {
        hash.expiry_time(field)
            .map_or_else(|| why_no_expiry_time(hash, field), |time| time.as_ms().cast_signed())
    };
    Ok(CollectionReply::ExpiryTimes(fields.iter().map(expiry_time).collect()))
}

fn why_no_expiry_time(hash: &Hash, field: &[u8]) -> i64 {
    if hash.contains(field) { NO_EXPIRY_TIME } else { NO_FIELD }
}
