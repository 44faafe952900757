//! The commands on the entries of a stream. Those about consumers are in `stream_groups`.

use bytes::Bytes;

use super::CollectionReply;
use super::arguments::{exactly, integer, is, refused, syntax, wrong_number};
use super::call::{CollectionCommand, CommandAnswer, Run};
use super::stream::{EntryStream, StreamEntry, StreamId};
use crate::budget::ReplyBudget;
use crate::command::Rejection;

/// The commands of this file. `xread` is the part of the command of that name that is about one stream, and `xlast` answers the
/// largest id so far.
pub(super) const COMMANDS: &[CollectionCommand] = &[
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
pub(super) const ID_REPLY_BYTES: usize = 16;

/// Reads an id that a client names.
pub(super) fn id(text: &[u8]) -> Result<StreamId, Rejection> {
    StreamId::parse(text, 0).ok_or_else(invalid_id)
}

fn invalid_id() -> Rejection {
    refused("Invalid stream ID specified as stream command argument")
}

/// Rejects a command because of what the stream holds. The text begins with Redis's code.
pub(super) fn unfit(why: &'static str) -> Rejection {
    Rejection::Unfit(why.into())
}

/// Takes the last argument away: the time, which the node adds.
pub(super) fn take_time(arguments: &[Bytes]) -> Result<(u64, &[Bytes]), Rejection> {
    let (time, others) = arguments.split_last().ok_or_else(syntax)?;
    Ok((u64::from_le_bytes(*time.first_chunk().ok_or_else(syntax)?), others))
}

pub(super) fn entry_reply((id, fields): StreamEntry, budget: &mut ReplyBudget) -> CommandAnswer {
    budget.charge(ID_REPLY_BYTES)?;
    let fields = CollectionReply::copy_all(fields.iter(), budget)?;
    Ok(CollectionReply::List(vec![id_reply(id), CollectionReply::List(fields)]))
}

pub(super) fn entry_replies(
    entries: impl Iterator<Item = StreamEntry>,
    budget: &mut ReplyBudget,
) -> Result<Vec<CollectionReply>, Rejection> {
    entries.map(|entry| entry_reply(entry, budget)).collect()
}

pub(super) fn id_reply(id: StreamId) -> CollectionReply {
    CollectionReply::Bytes(id.to_string().into())
}

/// `XADD [NOMKSTREAM] [trimming] id field value …`.
fn xadd(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let (now_ms, mut rest) = take_time(arguments)?;
    let (mut is_needed, mut trimming) = (false, None);
    let (name, fields) = loop {
        match rest {
            [word, after @ ..] if is(word, "nomkstream") => (is_needed, rest) = (true, after),
            [word, ..] if is(word, "maxlen") || is(word, "minid") => {
                let (read, after) = Trimming::read(rest)?;
                (trimming, rest) = (Some(read), after);
            }
            [name, fields @ ..] => break (name, fields),
            [] => return Err(wrong_number("xadd")),
        }
    };
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(wrong_number("xadd"));
    }
    let id = new_id(stream, name, now_ms)?;
    if is_needed && stream.is_empty() {
        return Ok(CollectionReply::Null);
    }
    stream.add(id, fields);
    if let Some(trimming) = trimming {
        trimming.apply(stream);
    }
    Ok(id_reply(id))
}

/// Returns the id of a new entry.
fn new_id(stream: &EntryStream, text: &[u8], now_ms: u64) -> Result<StreamId, Rejection> {
    const EXHAUSTED: &str = "ERR The stream has exhausted the last possible ID, unable to add more items";
    const TOO_SMALL: &str =
        "ERR The ID specified in XADD is equal or smaller than the target stream top item";
    let last = stream.last;
    let next_in = |ms: u64| match ms == last.ms {
        true => last.seq.checked_add(1).map(|seq| StreamId { ms, seq }),
        false => Some(StreamId { ms, seq: 0 }),
    };
    if text == b"*" {
        let next = if now_ms > last.ms { Some(StreamId { ms: now_ms, seq: 0 }) } else { last.next() };
        return next.ok_or_else(|| unfit(EXHAUSTED));
    }
    let id = match text.strip_suffix(b"-*") {
        Some(ms) => next_in(id(ms)?.ms).ok_or_else(|| unfit(TOO_SMALL))?,
        None => id(text)?,
    };
    // The first entry may get the id 0-1 in this way, and never 0-0.
    let id = if id == StreamId::ZERO && text.ends_with(b"*") { StreamId { ms: 0, seq: 1 } } else { id };
    match id {
        StreamId::ZERO => Err(refused("The ID specified in XADD must be greater than 0-0")),
        id if id <= last => Err(unfit(TOO_SMALL)),
        id => Ok(id),
    }
}

/// How much of a stream is to stay.
#[derive(Debug)]
struct Trimming {
    kept: KeptByTrimming,
    /// The most entries to remove.
    limit: usize,
}

#[derive(Debug)]
enum KeptByTrimming {
    Newest(usize),
    From(StreamId),
}

impl Trimming {
    /// Reads `MAXLEN|MINID [=|~] threshold [LIMIT count]`. Returns what is behind it too.
    fn read(arguments: &[Bytes]) -> Result<(Self, &[Bytes]), Rejection> {
        let (by, mut rest) = arguments.split_first().ok_or_else(syntax)?;
        let mut is_about = false;
        if let [word, after @ ..] = rest
            && (word == "=" || word == "~")
        {
            (is_about, rest) = (word == "~", after);
        }
        let (threshold, mut rest) = rest.split_first().ok_or_else(syntax)?;
        let kept = if is(by, "minid") {
            KeptByTrimming::From(id(threshold)?)
        } else {
            let len = usize::try_from(integer(threshold)?);
            KeptByTrimming::Newest(len.map_err(|_| refused("The MAXLEN argument must be >= 0."))?)
        };
        let mut limit = usize::MAX;
        if let [word, count, after @ ..] = rest
            && is(word, "limit")
        {
            if !is_about {
                return Err(refused("syntax error, LIMIT cannot be used without the special ~ option"));
            }
            let count = usize::try_from(integer(count)?);
            let count = count.map_err(|_| refused("The LIMIT argument must be >= 0."))?;
            (limit, rest) = (if count == 0 { usize::MAX } else { count }, after);
        }
        Ok((Self { kept, limit }, rest))
    }

    /// Removes what is too much. Returns how many entries went.
    fn apply(&self, stream: &mut EntryStream) -> usize {
        let excess = match self.kept {
            KeptByTrimming::Newest(len) => stream.len().saturating_sub(len),
            KeptByTrimming::From(id) => stream.index_of(id),
        };
        let count = excess.min(self.limit);
        stream.trim(count);
        count
    }
}

fn xtrim(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    match arguments.first() {
        Some(by) if is(by, "maxlen") || is(by, "minid") => {}
        _ => return Err(syntax()),
    }
    let (trimming, rest) = Trimming::read(arguments)?;
    if rest.is_empty() { Ok(CollectionReply::count(trimming.apply(stream))) } else { Err(syntax()) }
}

fn xdel(stream: &mut EntryStream, ids: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let ids = ids.iter().map(|text| id(text)).collect::<Result<Vec<_>, _>>()?;
    Ok(CollectionReply::count(ids.into_iter().filter(|id| stream.delete(*id)).count()))
}

/// `XSETID last [ENTRIESADDED count] [MAXDELETEDID id]`.
fn xsetid(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let (last, options) = arguments.split_first().ok_or_else(syntax)?;
    let (pairs, odd) = options.as_chunks::<2>();
    let (last, mut added, mut deleted) = (id(last)?, None, None);
    for [word, value] in pairs {
        match word {
            word if is(word, "entriesadded") => {
                let count = u64::try_from(integer(value)?);
                added = Some(count.map_err(|_| refused("entries_added must be positive"))?);
            }
            word if is(word, "maxdeletedid") => deleted = Some(id(value)?),
            _ => return Err(syntax()),
        }
    }
    if !odd.is_empty() {
        return Err(syntax());
    }
    if deleted.is_some_and(|deleted| deleted > last) {
        return Err(refused("The ID specified in XSETID is smaller than the provided max_deleted_entry_id"));
    }
    if stream.is_empty() {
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
    stream.deleted = deleted.unwrap_or(stream.deleted);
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
    let first = ends(after, b"+")?.0.next().map_or(stream.len(), |next| stream.index_of(next));
    entry_replies(stream.from(first).take(count_of(count)?), budget).map(CollectionReply::List)
}

fn xlast(stream: &EntryStream, _: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(id_reply(stream.last))
}

/// Reads the most entries to answer. 0 stands for all, and so do negative numbers.
pub(super) fn count_of(argument: &[u8]) -> Result<usize, Rejection> {
    Ok(usize::try_from(integer(argument)?).ok().filter(|count| *count > 0).unwrap_or(usize::MAX))
}

/// Reads the ends of a range of ids, both included.
pub(super) fn ends(start: &[u8], end: &[u8]) -> Result<(StreamId, StreamId), Rejection> {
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
    let count = match options {
        [] => usize::MAX,
        [word, count] if is(word, "count") => usize::try_from(integer(count)?).unwrap_or(0),
        _ => return Err(syntax()),
    };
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
