//! The commands on the entries of a stream. Those about consumers are in `stream_groups`.

use bytes::Bytes;

use crate::collection::CollectionReply;
use crate::collection::arguments::{exactly, integer, is, refused, syntax, wrong_number};
use crate::collection::call::{CollectionCommand, CommandAnswer, Run};
use super::{EntryStream, StreamEntry, StreamId};
use crate::budget::ReplyBudget;
use crate::command::Rejection;

/// The commands of this file. `xread` is the part of the command of that name that is about one stream, and `xlast` answers the
/// largest id so far.
pub(crate) const COMMANDS: &[CollectionCommand] = &[
    CollectionCommand::new("xadd", Run::EditStream(xadd)),
    CollectionCommand::new("xdel", Run::EditStream(xdel)),
    CollectionCommand::new("xtrim", Run::EditStream(xtrim)),
    CollectionCommand::new("xsetid", Run::EditStream(xsetid)),
    CollectionCommand::new("xlen", Run::LookAtStream(xlen)),
    CollectionCommand::new("xrange", Run::LookAtStream(xrange)),
    CollectionCommand::new("xrevrange", Run::LookAtStream(xrevrange)),
    CollectionCommand::new("xread", Run::LookAtStream(xread)),
    CollectionCommand::new("xlast", Run::LookAtStream(xlast)),
];

/// The bytes that an entry id is charged in a reply: the length of a typical id as text.
pub(crate) const ID_REPLY_BYTES: usize = 16;

/// Reads an id that a client names.
pub(crate) fn id(text: &[u8]) -> Result<StreamId, Rejection> {
    StreamId::parse(text, 0).ok_or_else(invalid_id)
}

fn invalid_id() -> Rejection {
    refused("Invalid stream ID specified as stream command argument")
}

/// Rejects a command because of what the stream holds. The text begins with Redis's code.
pub(crate) fn unfit(why: &'static str) -> Rejection {
    Rejection::Unfit(why.into())
}

/// Takes the last argument away: the time, which the node adds.
pub(crate) fn take_time(arguments: &[Bytes]) -> Result<(u64, &[Bytes]), Rejection> {
    let (time, others) = arguments.split_last().ok_or_else(syntax)?;
    Ok((u64::from_le_bytes(*time.first_chunk().ok_or_else(syntax)?), others))
}

pub(crate) fn entry_reply((id, fields): StreamEntry, budget: &mut ReplyBudget) -> CommandAnswer {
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

/// `XADD [NOMKSTREAM] [trimming] id field value …`.
fn xadd(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let (now_ms, arguments) = take_time(arguments)?;
    let (options, rest) = TrimOptions::read(arguments, true)?;
    let requested = rest.first().map(|text| NewId::read(text)).transpose()?;
    options.check_limit()?;
    let fields = rest.get(1..).unwrap_or_default();
    let Some(requested) = requested.filter(|_| !fields.is_empty() && fields.len().is_multiple_of(2)) else {
        return Err(wrong_number("xadd"));
    };
    if requested == NewId::Exact(StreamId::ZERO) {
        return Err(refused("The ID specified in XADD must be greater than 0-0"));
    }
    if options.must_exist && stream.is_absent {
        return Ok(CollectionReply::Null);
    }
    let id = requested.after(stream.last, now_ms)?;
    stream.add(id, fields);
    options.trim(stream);
    Ok(id_reply(id))
}

/// The ID argument of `XADD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NewId {
    /// `*`
    Now,
    /// `ms-*`
    NextIn(u64),
    Exact(StreamId),
}

impl NewId {
    fn read(text: &[u8]) -> Result<Self, Rejection> {
        match text.strip_suffix(b"-*") {
            _ if text == b"*" => Ok(Self::Now),
            Some(ms) if !ms.contains(&b'-') => Ok(Self::NextIn(id(ms)?.ms)),
            _ => id(text).map(Self::Exact),
        }
    }

    /// Returns the ID of the new entry, which must be greater than `last`.
    fn after(self, last: StreamId, now_ms: u64) -> Result<StreamId, Rejection> {
        let Some(next) = last.next() else {
            return Err(unfit("ERR The stream has exhausted the last possible ID, unable to add more items"));
        };
        let id = match self {
            Self::Now => next.max(StreamId { ms: now_ms, seq: 0 }),
            Self::NextIn(ms) if ms == next.ms => next,
            Self::NextIn(ms) => StreamId { ms, seq: 0 },
            Self::Exact(id) => id,
        };
        if id <= last {
            return Err(unfit(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            ));
        }
        Ok(id)
    }
}

/// The options of `XTRIM`, and those of `XADD` before the ID.
#[derive(Debug, Default)]
struct TrimOptions {
    kept: Option<KeptByTrimming>,
    is_approximate: bool,
    /// The most entries to remove; 0 means no limit.
    limit: Option<usize>,
    /// `NOMKSTREAM`.
    must_exist: bool,
}

#[derive(Debug)]
enum KeptByTrimming {
    Newest(usize),
    From(StreamId),
}

impl TrimOptions {
    /// Parses options in any order, up to the first argument that is not one. Returns the remaining arguments too.
    fn read(mut rest: &[Bytes], is_xadd: bool) -> Result<(Self, &[Bytes]), Rejection> {
        let mut options = Self::default();
        loop {
            rest = match rest {
                [by, after @ ..] if !after.is_empty() && (is(by, "maxlen") || is(by, "minid")) => {
                    options.read_threshold(by, after)?
                }
                [word, count, after @ ..] if is(word, "limit") => {
                    let count = usize::try_from(integer(count)?);
                    options.limit = Some(count.map_err(|_| refused("The LIMIT argument must be >= 0."))?);
                    after
                }
                [word, after @ ..] if is_xadd && is(word, "nomkstream") => {
                    options.must_exist = true;
                    after
                }
                _ => return Ok((options, rest)),
            };
        }
    }

    /// Parses `[=|~] threshold`. Returns the remaining arguments.
    fn read_threshold<'a>(&mut self, by: &[u8], arguments: &'a [Bytes]) -> Result<&'a [Bytes], Rejection> {
        if self.kept.is_some() {
            return Err(refused(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let (threshold, rest) = match arguments {
            [sign, threshold, rest @ ..] if sign == "=" || sign == "~" => {
                self.is_approximate = sign == "~";
                (threshold, rest)
            }
            _ => arguments.split_first().ok_or_else(syntax)?,
        };
        self.kept = Some(if is(by, "minid") {
            KeptByTrimming::From(id(threshold)?)
        } else {
            let len = usize::try_from(integer(threshold)?);
            KeptByTrimming::Newest(len.map_err(|_| refused("The MAXLEN argument must be >= 0."))?)
        });
        Ok(rest)
    }

    fn check_limit(&self) -> Result<(), Rejection> {
        match self.limit {
            Some(1..) if self.kept.is_none() => {
                Err(refused("syntax error, LIMIT cannot be used without specifying a trimming strategy"))
            }
            Some(_) if !self.is_approximate => {
                Err(refused("syntax error, LIMIT cannot be used without the special ~ option"))
            }
            _ => Ok(()),
        }
    }

    /// Removes the oldest entries. Returns how many.
    fn trim(&self, stream: &mut EntryStream) -> usize {
        let excess = match self.kept {
            None => return 0,
            Some(KeptByTrimming::Newest(len)) => stream.len().saturating_sub(len),
            Some(KeptByTrimming::From(id)) => stream.index_of(id),
        };
        let count = excess.min(self.limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX));
        stream.trim(count);
        count
    }
}

fn xtrim(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let (options, rest) = TrimOptions::read(arguments, false)?;
    if !rest.is_empty() {
        return Err(syntax());
    }
    if options.kept.is_none() && options.limit.unwrap_or(0) == 0 {
        return Err(refused("syntax error, XTRIM must be called with a trimming strategy"));
    }
    options.check_limit()?;
    Ok(CollectionReply::count(options.trim(stream)))
}

fn xdel(stream: &mut EntryStream, ids: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    if stream.is_absent {
        return Ok(CollectionReply::Int(0));
    }
    let ids = ids.iter().map(|text| id(text)).collect::<Result<Vec<_>, _>>()?;
    Ok(CollectionReply::count(ids.into_iter().filter(|id| stream.delete(*id)).count()))
}

/// `XSETID last [ENTRIESADDED count] [MAXDELETEDID id]`.
fn xsetid(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let (last, options) = arguments.split_first().ok_or_else(syntax)?;
    let (pairs, odd) = options.as_chunks::<2>();
    let (last, mut added, mut deleted) = (id(last)?, None, StreamId::ZERO);
    for [word, value] in pairs {
        match word {
            word if is(word, "entriesadded") => {
                let count = u64::try_from(integer(value)?);
                added = Some(count.map_err(|_| refused("entries_added must be positive"))?);
            }
            word if is(word, "maxdeletedid") => {
                deleted = id(value)?;
                if deleted > last {
                    return Err(refused(
                        "The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
            }
            _ => return Err(syntax()),
        }
    }
    if !odd.is_empty() {
        return Err(syntax());
    }
    if stream.is_absent {
        return Err(Rejection::Missing);
    }
    let top = stream.len().checked_sub(1).and_then(|top| stream.from(top).next());
    if top.is_some_and(|(top, _)| top > last) {
        return Err(unfit("ERR The ID specified in XSETID is smaller than the target stream top item"));
    }
    if added.is_some_and(|added| added < stream.len() as u64) {
        return Err(unfit(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    stream.last = last;
    stream.added = added.unwrap_or(stream.added);
    if deleted != StreamId::ZERO {
        stream.deleted = deleted;
    }
    Ok(CollectionReply::Done)
}

fn xlen(stream: &EntryStream, _: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(stream.len()))
}

fn xrange(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let [start, end, options @ ..] = arguments else { return Err(syntax()) };
    range(stream, start, end, options, false, budget)
}

fn xrevrange(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let [end, start, options @ ..] = arguments else { return Err(syntax()) };
    range(stream, start, end, options, true, budget)
}

/// The entries behind an id, at most `count` of them. 0 stands for all.
fn xread(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let [after, count] = exactly(arguments)?;
    let first = id(after)?.next().map_or(stream.len(), |next| stream.index_of(next));
    entry_replies(stream.from(first).take(count_of(count)?), budget).map(CollectionReply::List)
}

fn xlast(stream: &EntryStream, _: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(id_reply(stream.last))
}

/// Reads the most entries to answer. 0 stands for all, and so do negative numbers.
pub(crate) fn count_of(argument: &[u8]) -> Result<usize, Rejection> {
    Ok(usize::try_from(integer(argument)?).ok().filter(|count| *count > 0).unwrap_or(usize::MAX))
}

/// Reads the ends of a range of ids, both included.
pub(crate) fn ends(start: &[u8], end: &[u8]) -> Result<(StreamId, StreamId), Rejection> {
    let start = match start {
        b"-" => StreamId::ZERO,
        b"+" => StreamId::MAX,
        [b'(', id @ ..] => StreamId::parse(id, 0)
            .ok_or_else(invalid_id)?
            .next()
            .ok_or_else(|| refused("invalid start ID for the interval"))?,
        id => StreamId::parse(id, 0).ok_or_else(invalid_id)?,
    };
    let end = match end {
        b"-" => StreamId::ZERO,
        b"+" => StreamId::MAX,
        [b'(', id @ ..] => StreamId::parse(id, u64::MAX)
            .ok_or_else(invalid_id)?
            .before()
            .ok_or_else(|| refused("invalid end ID for the interval"))?,
        id => StreamId::parse(id, u64::MAX).ok_or_else(invalid_id)?,
    };
    Ok((start, end))
}

fn range(
    stream: &EntryStream,
    start: &[u8],
    end: &[u8],
    options: &[Bytes],
    is_reversed: bool,
    budget: &mut ReplyBudget,
) -> CommandAnswer {
    let (start, end) = ends(start, end)?;
    let mut count = usize::MAX;
    for option in options.chunks(2) {
        match option {
            [word, number] if is(word, "count") => count = usize::try_from(integer(number)?).unwrap_or(0),
            _ => return Err(syntax()),
        }
    }
    if count == 0 && !stream.is_absent {
        return Ok(CollectionReply::NoList);
    }
    let first = stream.index_of(start);
    let after = end.next().map_or(stream.len(), |next| stream.index_of(next));
    let len = after.saturating_sub(first);
    let first = if is_reversed { after - len.min(count) } else { first };
    let mut entries = entry_replies(stream.from(first).take(len.min(count)), budget)?;
    if is_reversed {
        entries.reverse();
    }
    Ok(CollectionReply::List(entries))
}
