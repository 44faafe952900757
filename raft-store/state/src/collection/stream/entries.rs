//! Stream commands that add, remove and read entries, without consumer groups.
//!
//! The functions receive a missing key as a stream with `is_absent` set, and must change nothing if they
//! fail. The `ReplyBudget` limits the size of the reply: stored data is charged to it before it is
//! returned.

use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::time::UnixTime;

use super::delete::Policy;
use super::trim::trim;
use super::{EntryStream, StreamEntry, StreamId};
use crate::collection::arguments::{arity_error, exactly, integer, is_keyword, redis_error, syntax_error};
use crate::collection::dispatch::{
    CollectionCommand, CommandResult, Event, ReadFn, Work, WriteFn, read, write,
};
use crate::collection::selection::{Projection, Selection};
use crate::collection::{Collection, CollectionReply};
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The command table. Each row has a command's name, its function and its `Work`, which is the processing
/// that it needs beyond the elements that it receives, returns or removes. A write also has its `Growth`,
/// which decides whether a node with full memory accepts it, and its keyspace event. `with_wall_clock`
/// gives the command the leader's wall clock as its last argument. `checks_type_first` says when an
/// error for the key's type precedes errors in the arguments. `selects` lets a large reply be built in
/// pieces. `xread` reads one of the streams of an `XREAD`. `xlast` is an internal command that returns the
/// last generated ID.
pub(crate) const COMMANDS: &[CollectionCommand] = &[
    write("xadd", WriteFn::Stream(xadd), Work::Limited, Growth::Data, Event::Own).with_wall_clock(),
    write("xdel", WriteFn::Stream(xdel), Work::Limited, Growth::None, Event::Own),
    write("xtrim", WriteFn::Stream(xtrim), Work::Limited, Growth::None, Event::Own),
    write("xsetid", WriteFn::Stream(xsetid), Work::Limited, Growth::Data, Event::Own),
    read("xlen", ReadFn::Stream(xlen), Work::Limited),
    read("xrange", ReadFn::Stream(xrange), Work::Limited)
        .selects(|stream, arguments| select_range(stream, arguments, false)),
    read("xrevrange", ReadFn::Stream(xrevrange), Work::Limited)
        .selects(|stream, arguments| select_range(stream, arguments, true)),
    read("xread", ReadFn::Stream(xread), Work::Limited).checks_type_first(|_| true),
    read("xlast", ReadFn::Stream(xlast), Work::Limited),
];

/// The bytes that an entry id is charged in a reply: the length of a typical id as text.
pub(crate) const ID_REPLY_BYTES: usize = 16;

pub(crate) fn id(text: &[u8]) -> Result<StreamId, Rejection> {
    StreamId::parse(text, 0).ok_or_else(invalid_id)
}

fn invalid_id() -> Rejection {
    redis_error("Invalid stream ID specified as stream command argument")
}

/// Rejects a command because of the stream's state. The message begins with the Redis error code.
pub(crate) fn state_error(message: &'static str) -> Rejection {
    Rejection::InvalidState(message.into())
}

/// Splits off the last argument, which is the leader's wall clock. It is still empty when a node validates a
/// call or executes it on a missing key. The reply then depends on no time.
pub(crate) fn take_time(arguments: &[Bytes]) -> Result<(UnixTime, &[Bytes]), Rejection> {
    let (time, others) = arguments.split_last().ok_or_else(syntax_error)?;
    if time.is_empty() {
        return Ok((UnixTime::ZERO, others));
    }
    Ok((UnixTime::from_ms(u64::from_le_bytes(*time.first_chunk().ok_or_else(syntax_error)?)), others))
}

pub(crate) fn entry_reply((id, fields): StreamEntry, budget: &mut ReplyBudget) -> CommandResult {
    budget.charge(ID_REPLY_BYTES)?;
    let fields = CollectionReply::copy_all(fields.iter(), budget)?;
    Ok(CollectionReply::List(vec![id_reply(id), CollectionReply::List(fields)]))
}

pub(crate) fn entry_replies(
    entries: impl Iterator<Item = StreamEntry>,
    budget: &mut ReplyBudget,
) -> Result<Vec<CollectionReply>, Rejection> {
    entries.map(|entry| entry_reply(entry, budget)).collect()
}

pub(crate) fn id_reply(id: StreamId) -> CollectionReply {
    CollectionReply::Bytes(id.to_string().into())
}

fn xadd(stream: &mut EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (now_ms, arguments) = take_time(arguments)?;
    let (options, rest) = TrimOptions::parse(arguments, true)?;
    let requested = rest.first().map(|text| NewId::parse(text)).transpose()?;
    options.check_limit()?;
    let fields = rest.get(1..).unwrap_or_default();
    let Some(requested) = requested.filter(|_| !fields.is_empty() && fields.len().is_multiple_of(2)) else {
        return Err(arity_error("xadd"));
    };

    if requested == NewId::Exact(StreamId::ZERO) {
        return Err(redis_error("The ID specified in XADD must be greater than 0-0"));
    }
    if options.must_exist && stream.is_absent {
        return Ok(CollectionReply::Null);
    }

    let id = requested.after(stream.last_id, now_ms)?;
    if matches!(options.policy, None | Some(Policy::KeepRef)) {
        stream.add(id, fields);
        options.trim(stream, budget)?;
    } else {
        // Trimming with `DELREF` or `ACKED` may exceed the budget, and a rejected command must not leave
        // the new entry behind. The changes are therefore made on a clone, which is cheap because it shares
        // its pages.
        let mut changed = stream.clone();
        changed.add(id, fields);
        options.trim(&mut changed, budget)?;
        *stream = changed;
    }

    Ok(id_reply(id))
}

/// The ID argument of `XADD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NewId {
    /// `*`: generate the ID from the current time.
    Now,
    /// `ms-*`: use this timestamp and generate the sequence number.
    NextIn(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, Rejection> {
        match text.strip_suffix(b"-*") {
            _ if text == b"*" => Ok(Self::Now),
            Some(ms) if !ms.contains(&b'-') => Ok(Self::NextIn(id(ms)?.ms)),
            _ => id(text).map(Self::Exact),
        }
    }

    /// Returns the ID of the new entry, which must be greater than `last`.
    fn after(self, last: StreamId, now_ms: UnixTime) -> Result<StreamId, Rejection> {
        let Some(next) = last.next() else {
            return Err(state_error(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            ));
        };
        let id = match self {
            Self::Now => next.max(StreamId { ms: now_ms.as_ms(), seq: 0 }),
            Self::NextIn(ms) if ms == next.ms => next,
            Self::NextIn(ms) => StreamId { ms, seq: 0 },
            Self::Exact(id) => id,
        };
        if id <= last {
            return Err(state_error(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            ));
        }
        Ok(id)
    }
}

/// The options of `XTRIM`, and those of `XADD` before the ID.
#[derive(Debug, Default)]
struct TrimOptions {
    strategy: Option<TrimStrategy>,
    /// Whether `~` was given. It only permits `LIMIT`: trimming is exact either way.
    is_approximate: bool,
    /// The most entries to remove; 0 means no limit.
    limit: Option<usize>,
    /// Whether `NOMKSTREAM` was given, so that `XADD` does not create a missing stream.
    must_exist: bool,
    /// `KEEPREF`, `DELREF` or `ACKED`: what happens to entries that are pending in a consumer group.
    policy: Option<Policy>,
}

#[derive(Debug)]
enum TrimStrategy {
    MaxLen(usize),
    MinId(StreamId),
}

impl TrimOptions {
    /// Parses options in any order, up to the first argument that is not one. Returns the remaining arguments
    /// too.
    fn parse(mut rest: &[Bytes], is_xadd: bool) -> Result<(Self, &[Bytes]), Rejection> {
        let mut options = Self::default();
        loop {
            rest = match rest {
                [by, after @ ..]
                    if !after.is_empty() && (is_keyword(by, "maxlen") || is_keyword(by, "minid")) =>
                {
                    options.parse_threshold(by, after)?
                }
                [option, count, after @ ..] if is_keyword(option, "limit") => {
                    let count = usize::try_from(integer(count)?);
                    options.limit = Some(count.map_err(|_| redis_error("The LIMIT argument must be >= 0."))?);
                    after
                }
                [option, after @ ..] if is_xadd && is_keyword(option, "nomkstream") => {
                    options.must_exist = true;
                    after
                }
                [option, after @ ..]
                    if options.policy.is_none()
                        && let Some(policy) = Policy::from_keyword(option) =>
                {
                    options.policy = Some(policy);
                    after
                }
                _ => return Ok((options, rest)),
            };
        }
    }

    fn parse_threshold<'a>(&mut self, by: &[u8], arguments: &'a [Bytes]) -> Result<&'a [Bytes], Rejection> {
        if self.strategy.is_some() {
            return Err(redis_error(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let (threshold, rest) = match arguments {
            [sign, threshold, rest @ ..] if sign == "=" || sign == "~" => {
                self.is_approximate = sign == "~";
                (threshold, rest)
            }
            _ => arguments.split_first().ok_or_else(syntax_error)?,
        };
        self.strategy = Some(if is_keyword(by, "minid") {
            TrimStrategy::MinId(id(threshold)?)
        } else {
            let len = usize::try_from(integer(threshold)?);
            TrimStrategy::MaxLen(len.map_err(|_| redis_error("The MAXLEN argument must be >= 0."))?)
        });
        Ok(rest)
    }

    fn check_limit(&self) -> Result<(), Rejection> {
        match self.limit {
            Some(1..) if self.strategy.is_none() => {
                Err(redis_error("syntax error, LIMIT cannot be used without specifying a trimming strategy"))
            }
            Some(_) if !self.is_approximate => {
                Err(redis_error("syntax error, LIMIT cannot be used without the special ~ option"))
            }
            _ => Ok(()),
        }
    }

    /// Removes the oldest entries. Returns how many.
    fn trim(&self, stream: &mut EntryStream, budget: &mut ReplyBudget) -> Result<usize, Rejection> {
        let (excess, end) = match self.strategy {
            None => return Ok(0),
            Some(TrimStrategy::MaxLen(len)) => (stream.len().saturating_sub(len), stream.len()),
            Some(TrimStrategy::MinId(id)) => (usize::MAX, stream.index_of(id)),
        };
        let count = excess.min(self.limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX));
        trim(stream, count, end, self.policy.unwrap_or(Policy::KeepRef), budget)
    }
}

fn xtrim(stream: &mut EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (options, rest) = TrimOptions::parse(arguments, false)?;
    if !rest.is_empty() {
        return Err(syntax_error());
    }
    if options.strategy.is_none() && options.limit.unwrap_or(0) == 0 {
        return Err(redis_error("syntax error, XTRIM must be called with a trimming strategy"));
    }
    options.check_limit()?;
    Ok(CollectionReply::count(options.trim(stream, budget)?))
}

fn xdel(stream: &mut EntryStream, ids: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    if stream.is_absent {
        return Ok(CollectionReply::Int(0));
    }
    let ids = ids.iter().map(|text| id(text)).collect::<Result<Vec<_>, _>>()?;
    Ok(CollectionReply::count(stream.delete(&ids)))
}

fn xsetid(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let (last, options) = arguments.split_first().ok_or_else(syntax_error)?;
    let (pairs, odd) = options.as_chunks::<2>();
    let last = id(last)?;

    let mut added = None;
    let mut deleted = StreamId::ZERO;
    for [option, value] in pairs {
        match option {
            option if is_keyword(option, "entriesadded") => {
                let count = u64::try_from(integer(value)?);
                added = Some(count.map_err(|_| redis_error("entries_added must be positive"))?);
            }
            option if is_keyword(option, "maxdeletedid") => {
                deleted = id(value)?;
                if deleted > last {
                    return Err(redis_error(
                        "The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
            }
            _ => return Err(syntax_error()),
        }
    }
    if !odd.is_empty() {
        return Err(syntax_error());
    }

    if stream.is_absent {
        return Err(Rejection::Missing);
    }
    let top = stream.len().checked_sub(1).and_then(|top| stream.id_at(top));
    if top.is_some_and(|top| top > last) {
        return Err(state_error("ERR The ID specified in XSETID is smaller than the target stream top item"));
    }
    if added.is_some_and(|added| added < stream.len() as u64) {
        return Err(state_error(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }

    stream.last_id = last;
    stream.entries_added = added.unwrap_or(stream.entries_added);
    if deleted != StreamId::ZERO {
        stream.max_deleted_id = deleted;
    }
    Ok(CollectionReply::Done)
}

fn xlen(stream: &EntryStream, _: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(stream.len()))
}

fn xrange(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(stream, arguments, false, budget)
}

fn xrevrange(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(stream, arguments, true, budget)
}

/// Returns up to `count` entries after an ID, or the last entry if the ID is `+`. A count of 0 means no
/// limit.
fn xread(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let [after, count] = exactly(arguments)?;
    let first = if after == "+" {
        stream.len().saturating_sub(1)
    } else {
        id(after)?.next().map_or(stream.len(), |next| stream.index_of(next))
    };
    entry_replies(stream.iter_from(first).take(parse_count(count)?), budget).map(CollectionReply::List)
}

fn xlast(stream: &EntryStream, _: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(id_reply(stream.last_id))
}

/// Parses a `COUNT` argument. Zero or a negative number means no limit.
pub(crate) fn parse_count(argument: &[u8]) -> Result<usize, Rejection> {
    Ok(usize::try_from(integer(argument)?).ok().filter(|count| *count > 0).unwrap_or(usize::MAX))
}

pub(crate) fn parse_id_range(start: &[u8], end: &[u8]) -> Result<(StreamId, StreamId), Rejection> {
    let parse = |text: &[u8], seq: u64| StreamId::parse(text, seq).ok_or_else(invalid_id);
    let start = match start {
        b"-" => StreamId::ZERO,
        b"+" => StreamId::MAX,
        [b'(', id @ ..] => {
            parse(id, 0)?.next().ok_or_else(|| redis_error("invalid start ID for the interval"))?
        }
        id => parse(id, 0)?,
    };
    let end = match end {
        b"-" => StreamId::ZERO,
        b"+" => StreamId::MAX,
        [b'(', id @ ..] => {
            parse(id, u64::MAX)?.previous().ok_or_else(|| redis_error("invalid end ID for the interval"))?
        }
        id => parse(id, u64::MAX)?,
    };
    Ok((start, end))
}

fn range(
    stream: &EntryStream,
    arguments: &[Bytes],
    is_reversed: bool,
    budget: &mut ReplyBudget,
) -> CommandResult {
    let Some(indexes) = range_indexes(stream, arguments, is_reversed)? else {
        return Ok(CollectionReply::NullArray);
    };
    let mut entries = entry_replies(stream.iter_from(indexes.start).take(indexes.len()), budget)?;
    if is_reversed {
        entries.reverse();
    }
    Ok(CollectionReply::List(entries))
}

fn select_range(collection: &Collection, arguments: &[Bytes], is_reversed: bool) -> Option<Selection> {
    let Collection::Stream(stream) = collection else { return None };
    let indexes = range_indexes(stream, arguments, is_reversed).ok()??;
    Some(Selection { indexes, is_reversed, projection: Projection::Pairs })
}

/// Returns the indexes of the entries of `XRANGE` or `XREVRANGE`, or `None` if the reply is null.
fn range_indexes(
    stream: &EntryStream,
    arguments: &[Bytes],
    is_reversed: bool,
) -> Result<Option<Range<usize>>, Rejection> {
    let [from, to, options @ ..] = arguments else { return Err(syntax_error()) };
    let (start, end) = if is_reversed { parse_id_range(to, from)? } else { parse_id_range(from, to)? };
    let mut count = usize::MAX;
    for option in options.chunks(2) {
        match option {
            [option, number] if is_keyword(option, "count") => {
                count = usize::try_from(integer(number)?).unwrap_or(0)
            }
            _ => return Err(syntax_error()),
        }
    }
    if count == 0 && !stream.is_absent {
        return Ok(None);
    }
    let first = stream.index_of(start);
    let after = end.next().map_or(stream.len(), |next| stream.index_of(next));
    let len = after.saturating_sub(first);
    let first = if is_reversed { after - len.min(count) } else { first };
    Ok(Some(first..first + len.min(count)))
}
