//! Consumer group commands for streams.
//!
//! The functions receive a missing key as a stream with `is_absent` set, and must change nothing if they
//! fail. The `ReplyBudget` limits the size of the reply: stored data is charged to it before it is
//! returned.

use bytes::Bytes;
use quorate_primitives::time::UnixTime;

use super::entries::{
    ID_REPLY_BYTES, entry_reply, id, id_reply, parse_count, parse_id_range, state_error, take_time,
};
use super::group_tables::{ConsumerGroup, ConsumerGroupId, ConsumerTimes, PendingChanges, PendingEntry};
use super::{EntryStream, StreamId};
use crate::collection::CollectionReply;
use crate::collection::arguments::{exactly, integer, is_keyword, redis_error, syntax_error};
use crate::collection::dispatch::{
    CollectionCommand, CommandResult, Event, ReadFn, Work, WriteFn, read, write,
};
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The command table. Each row has a command's name, its function and its `Work`, which is the processing
/// that it needs beyond the elements that it receives, returns or removes. A write also has its `Growth`,
/// which decides whether a node with full memory accepts it, and its keyspace event. `with_wall_clock`
/// gives the command the leader's wall clock as its last argument. `checks_type_first` says when an
/// error for the key's type precedes errors in the arguments. `xreadgroup` reads one of the streams of an
/// `XREADGROUP`.
pub(crate) const COMMANDS: &[CollectionCommand] = &[
    write("xgroup", WriteFn::Stream(xgroup), Work::Limited, Growth::Data, Event::ByArguments(xgroup_events))
        .checks_type_first(has_valid_options)
        .with_wall_clock(),
    write("xreadgroup", WriteFn::Stream(xreadgroup), Work::Limited, Growth::Metadata, Event::None)
        .with_wall_clock(),
    read("xidle", ReadFn::Stream(xidle), Work::Limited),
    write("xack", WriteFn::Stream(xack), Work::Limited, Growth::None, Event::None),
    write("xclaim", WriteFn::Stream(xclaim), Work::Limited, Growth::Metadata, Event::None).with_wall_clock(),
    write("xautoclaim", WriteFn::Stream(xautoclaim), Work::Scan, Growth::Metadata, Event::None)
        .with_wall_clock(),
    read("xpending", ReadFn::Stream(xpending), Work::Scan).with_wall_clock(),
];

/// The error for a missing stream or group. Commands do not know their key, so the caller adds the names.
pub const NO_GROUP: &str = "NOGROUP No such key or consumer group";
/// The bytes that a pending entry is charged in a reply, besides the name of its consumer: an id and two
/// integers.
pub(crate) const PENDING_REPLY_BYTES: usize = 64;
/// The largest `COUNT` of `XAUTOCLAIM`.
const CLAIMED_MAX: usize = usize::MAX >> 5;
/// The most arguments of `XGROUP CREATE` after the group: `id MKSTREAM ENTRIESREAD count`.
const CREATE_ARGUMENTS_MAX: usize = 4;
/// The longest part of an argument that an error message quotes.
const QUOTED_BYTES_MAX: usize = 128;
/// The number of pending entries that `XAUTOCLAIM` scans for each entry that its `COUNT` allows it to
/// claim.
const PENDING_SCANNED: usize = 10;

fn integer_or(argument: &[u8], message: &'static str) -> Result<i64, Rejection> {
    integer(argument).map_err(|_| redis_error(message))
}

pub(crate) fn subcommand_syntax(command: &str, subcommand: &[u8]) -> Rejection {
    let subcommand = String::from_utf8_lossy(subcommand);
    let message =
        format!("unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP.");
    Rejection::InvalidArgument(message.into())
}

fn xgroup_events(arguments: &[Bytes]) -> &'static [&'static str] {
    match arguments.first().map(|subcommand| subcommand.to_ascii_lowercase()).as_deref() {
        Some(b"create") => &["xgroup-create"],
        Some(b"createconsumer") => &["xgroup-createconsumer"],
        Some(b"delconsumer") => &["xgroup-delconsumer"],
        Some(b"destroy") => &["xgroup-destroy"],
        _ => &["xgroup-setid"],
    }
}

fn xgroup(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let (now_ms, arguments) = take_time(arguments)?;
    let [subcommand, name, rest @ ..] = arguments else { return Err(syntax_error()) };
    if !parse_mkstream(subcommand, rest.get(1..).unwrap_or_default())? && stream.is_absent {
        return Err(state_error(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
             option to create an empty stream automatically.",
        ));
    }

    if is_keyword(subcommand, "destroy") {
        let Some(group) = stream.groups.get(name).map(|group| group.id) else {
            return Ok(CollectionReply::Int(0));
        };
        stream.groups.destroy(group);
        return Ok(CollectionReply::Int(1));
    }

    let last_id = stream.last_id;
    if is_keyword(subcommand, "create") {
        return match rest {
            _ if rest.len() > CREATE_ARGUMENTS_MAX => Err(subcommand_syntax("XGROUP", subcommand)),
            [last, ..] if last == "$" => create(stream, name, last_id),
            [last, ..] => create(stream, name, id(last)?),
            [] => Err(syntax_error()),
        };
    }

    let group = stream.group(name)?.id;
    match rest {
        [last] | [last, _, _] if is_keyword(subcommand, "setid") => {
            let last = match &last[..] {
                b"$" => last_id,
                b"-" => StreamId::ZERO,
                b"+" => StreamId::MAX,
                text => id(text)?,
            };
            stream.groups.set_last_delivered(group, last);
            Ok(CollectionReply::Done)
        }
        [consumer] if is_keyword(subcommand, "createconsumer") => {
            let exists = stream.group(name)?.has_consumer(consumer);
            Ok(CollectionReply::flag(
                !exists && stream.groups.touch_consumer(group, consumer, ConsumerTimes::at(now_ms, false)),
            ))
        }
        [consumer] if is_keyword(subcommand, "delconsumer") => {
            Ok(CollectionReply::count(stream.groups.remove_consumer(group, consumer)))
        }
        _ => Err(subcommand_syntax("XGROUP", subcommand)),
    }
}

/// Returns whether the options of an `XGROUP` command are valid. This decides which error comes first:
/// Redis checks the options, then the key's type, and then the ID.
fn has_valid_options(arguments: &[Bytes]) -> bool {
    match take_time(arguments) {
        Ok((_, [subcommand, _group, _id, options @ ..])) => parse_mkstream(subcommand, options).is_ok(),
        _ => true,
    }
}

/// Parses the options of `XGROUP CREATE` and `XGROUP SETID`. Returns whether `MKSTREAM` is present.
/// `ENTRIESREAD` is only validated, because the value is derived from the stream.
fn parse_mkstream(subcommand: &[u8], mut options: &[Bytes]) -> Result<bool, Rejection> {
    let mut has_mkstream = false;
    while let [option, after @ ..] = options {
        options = match after {
            after if is_keyword(option, "mkstream") && is_keyword(subcommand, "create") => {
                has_mkstream = true;
                after
            }
            [count, after @ ..] if is_keyword(option, "entriesread") => match integer(count)? {
                -1.. => after,
                _ => return Err(redis_error("value for ENTRIESREAD must be positive or -1")),
            },
            _ => return Err(subcommand_syntax("XGROUP", subcommand)),
        };
    }
    Ok(has_mkstream)
}

fn create(stream: &mut EntryStream, name: &Bytes, last: StreamId) -> CommandResult {
    if stream.groups.create(name, last).is_none() {
        return Err(state_error("BUSYGROUP Consumer Group name already exists"));
    }
    stream.is_absent = false;
    Ok(CollectionReply::Done)
}

/// Reads one of the streams of an `XREADGROUP`. The arguments are the group, the consumer, an ID or `>`,
/// the count (0 for no limit), the `NOACK` flag and the time. The reply is null if there are no new
/// entries.
fn xreadgroup(stream: &mut EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (now_ms, arguments) = take_time(arguments)?;
    let [name, consumer, from, count, no_ack] = exactly(arguments)?;
    let count = parse_count(count)?;
    let group = stream.group(name)?;
    if from == "$" {
        return Err(redis_error(
            "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
        ));
    }

    // As in Redis, the largest ID means the same as `>`.
    if from != ">"
        && let Some(start) = id(from)?.next()
    {
        return redeliver(stream, name, consumer, start, count, now_ms, budget);
    }

    let first = group.last_delivered.next().map_or(stream.len(), |next| stream.index_of(next));
    let mut delivered = PendingChanges::new();
    let mut entries = Vec::new();
    let mut last = None;
    for entry in stream.iter_from(first).take(count) {
        let id = entry.0;
        last = Some(id);
        entries.push(entry_reply(entry, budget)?);
        if no_ack != "1" {
            // Each pending entry stores a copy of its consumer's name, so that name is charged as data that
            // the command generates.
            budget.charge(consumer.len())?;
            delivered
                .insert(id, Some(PendingEntry { id, delivered_ms: now_ms, delivery_count: 1, consumer }));
        }
    }

    let group = group.id;
    stream.groups.touch_consumer(group, consumer, ConsumerTimes::at(now_ms, !delivered.is_empty()));
    let Some(last) = last else { return Ok(CollectionReply::Null) };
    stream.groups.set_last_delivered(group, last);
    stream.groups.change_pending(group, &delivered);
    Ok(CollectionReply::List(entries))
}

/// An internal read that replies 1 if `xreadgroup` with the same arguments would find no new entries.
/// Unlike `xreadgroup`, it is not a write, so it need not go through the log.
fn xidle(stream: &EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [name, _consumer, from, ..] = arguments else { return Err(syntax_error()) };
    let first = stream.group(name)?.last_delivered.next().map_or(stream.len(), |next| stream.index_of(next));
    let reads_new = from == ">" || id(from)?.next().is_none();
    Ok(CollectionReply::flag(reads_new && first >= stream.len()))
}

/// Delivers up to `count` pending entries from `start` on to their consumer again. That counts as a delivery,
/// unless the entry has been deleted.
fn redeliver(
    stream: &mut EntryStream,
    name: &[u8],
    consumer: &[u8],
    start: StreamId,
    count: usize,
    now_ms: UnixTime,
    budget: &mut ReplyBudget,
) -> CommandResult {
    let group = stream.group(name)?;
    let mut replies = Vec::new();
    let mut delivered = PendingChanges::new();
    for entry in group.pending_of(consumer, start).take(count) {
        let Some(found) = stream.get(entry.id) else {
            budget.charge(ID_REPLY_BYTES)?;
            replies.push(CollectionReply::List(vec![id_reply(entry.id), CollectionReply::NullArray]));
            continue;
        };
        replies.push(entry_reply(found, budget)?);
        // Each pending entry stores a copy of its consumer's name, so that name is charged as data that the
        // command generates.
        budget.charge(consumer.len())?;
        let delivery_count = entry.delivery_count.saturating_add(1);
        let again = PendingEntry { id: entry.id, delivered_ms: now_ms, delivery_count, consumer };
        delivered.insert(entry.id, Some(again));
    }
    let group = group.id;
    stream.groups.touch_consumer(group, consumer, ConsumerTimes::at(now_ms, false));
    stream.groups.change_pending(group, &delivered);
    Ok(CollectionReply::List(replies))
}

fn xack(stream: &mut EntryStream, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [name, ids @ ..] = arguments else { return Err(syntax_error()) };
    let Some(group) = stream.groups.get(name).map(|group| group.id) else {
        return Ok(CollectionReply::Int(0));
    };
    let mut acknowledged = PendingChanges::new();
    for text in ids {
        acknowledged.insert(id(text)?, None);
    }
    Ok(CollectionReply::count(stream.groups.change_pending(group, &acknowledged)))
}

/// The options of `XCLAIM`.
#[derive(Debug, Default)]
struct ClaimOptions {
    /// The Unix time to record as that of the delivery (`IDLE` or `TIME`). `None` means now.
    delivered_ms: Option<UnixTime>,
    /// `RETRYCOUNT`.
    delivery_count: Option<u64>,
    /// `FORCE`: an entry that is not pending is claimed too.
    is_forced: bool,
    /// `JUSTID`: the reply has no fields, and the delivery count does not increase.
    only_ids: bool,
    /// `LASTID`: the group's last delivered ID is raised to this.
    last: Option<StreamId>,
}

impl ClaimOptions {
    fn parse(mut rest: &[Bytes], now_ms: UnixTime) -> Result<Self, Rejection> {
        let mut options = Self::default();
        loop {
            rest = match rest {
                [] => return Ok(options),
                [option, after @ ..] if is_keyword(option, "force") => {
                    options.is_forced = true;
                    after
                }
                [option, after @ ..] if is_keyword(option, "justid") => {
                    options.only_ids = true;
                    after
                }
                [option, idle, after @ ..] if is_keyword(option, "idle") => {
                    let idle = integer_or(idle, "Invalid IDLE option argument for XCLAIM")?;
                    options.delivered_ms = u64::try_from(idle)
                        .ok()
                        .and_then(|idle| now_ms.as_ms().checked_sub(idle))
                        .map(UnixTime::from_ms);
                    after
                }
                [option, time, after @ ..] if is_keyword(option, "time") => {
                    let time = integer_or(time, "Invalid TIME option argument for XCLAIM")?;
                    options.delivered_ms =
                        u64::try_from(time).ok().map(UnixTime::from_ms).filter(|time| *time <= now_ms);
                    after
                }
                [option, delivery_count, after @ ..] if is_keyword(option, "retrycount") => {
                    let delivery_count =
                        integer_or(delivery_count, "Invalid RETRYCOUNT option argument for XCLAIM")?;
                    options.delivery_count = u64::try_from(delivery_count).ok();
                    after
                }
                [option, last, after @ ..] if is_keyword(option, "lastid") => {
                    options.last = Some(id(last)?);
                    after
                }
                [option, ..] => {
                    let option = String::from_utf8_lossy(&option[..option.len().min(QUOTED_BYTES_MAX)]);
                    let message = format!("Unrecognized XCLAIM option '{option}'");
                    return Err(Rejection::InvalidArgument(message.into()));
                }
            };
        }
    }
}

fn xclaim(stream: &mut EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (now_ms, arguments) = take_time(arguments)?;
    let [name, consumer, idle, rest @ ..] = arguments else { return Err(syntax_error()) };
    let group = stream.group(name)?;
    let idle_ms = u64::try_from(integer_or(idle, "Invalid min-idle-time argument for XCLAIM")?).unwrap_or(0);
    let ids: Vec<StreamId> = rest.iter().map_while(|text| StreamId::parse(text, 0)).collect();
    let options = ClaimOptions::parse(&rest[ids.len()..], now_ms)?;
    let last_delivered = group.last_delivered.max(options.last.unwrap_or_default());
    let mut claims = Claims { consumer, now_ms, idle_ms, options, changes: PendingChanges::new() };
    let mut claimed = Vec::new();
    for id in ids {
        claimed.extend(claims.claim(stream, group, id, budget)?);
    }
    let group = group.id;
    stream.groups.set_last_delivered(group, last_delivered);
    claims.commit(stream, group);
    Ok(CollectionReply::List(claimed))
}

/// The changes of one `XCLAIM` or `XAUTOCLAIM`. They are collected first, because a rejected command must
/// change nothing.
struct Claims<'a> {
    consumer: &'a [u8],
    now_ms: UnixTime,
    /// A pending entry is claimed only if its last delivery was at least this long ago.
    idle_ms: u64,
    options: ClaimOptions,
    changes: PendingChanges<'a>,
}

impl Claims<'_> {
    /// Transfers a pending entry to the consumer if it has been idle long enough. A deleted entry is removed
    /// from the pending list.
    fn claim(
        &mut self,
        stream: &EntryStream,
        group: ConsumerGroup<'_>,
        id: StreamId,
        budget: &mut ReplyBudget,
    ) -> Result<Option<CollectionReply>, Rejection> {
        if stream.find(id).is_none() {
            self.changes.insert(id, None);
            return Ok(None);
        }

        let options = &self.options;
        let consumer = self.consumer;
        // The command may name an ID twice, so its own earlier changes take precedence over the stored
        // state.
        let pending = match self.changes.get(&id) {
            Some(changed) => *changed,
            None => group.pending(id),
        };
        let before = match pending {
            Some(pending) if self.now_ms.ms_since(pending.delivered_ms) < self.idle_ms => {
                return Ok(None);
            }
            Some(pending) => pending.delivery_count,
            // Redis counts the creation of the pending entry as a delivery.
            None if options.is_forced => 1,
            None => return Ok(None),
        };

        let delivery_count =
            options.delivery_count.unwrap_or(before.saturating_add(u64::from(!options.only_ids)));
        let delivered_ms = options.delivered_ms.unwrap_or(self.now_ms);
        // Each pending entry stores a copy of its consumer's name, so that name is charged as data that the
        // command generates.
        budget.charge(consumer.len())?;
        self.changes.insert(id, Some(PendingEntry { id, delivered_ms, delivery_count, consumer }));

        if options.only_ids {
            return Ok(Some(id_reply(id)));
        }
        stream.get(id).map(|entry| entry_reply(entry, budget)).transpose()
    }

    fn commit(self, stream: &mut EntryStream, group: ConsumerGroupId) {
        let has_claimed = self.changes.values().any(Option::is_some);
        stream.groups.touch_consumer(group, self.consumer, ConsumerTimes::at(self.now_ms, has_claimed));
        stream.groups.change_pending(group, &self.changes);
    }
}

fn xautoclaim(stream: &mut EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (now_ms, arguments) = take_time(arguments)?;
    let [name, consumer, idle, start, rest @ ..] = arguments else { return Err(syntax_error()) };
    let idle = integer_or(idle, "Invalid min-idle-time argument for XAUTOCLAIM")?;
    let idle_ms = u64::try_from(idle).unwrap_or(0);
    let start = parse_id_range(start, b"+")?.0;

    // Redis's default `COUNT`.
    let mut count = 100;
    let mut options = ClaimOptions::default();
    let mut rest = rest;
    while let [option, after @ ..] = rest {
        rest = match after {
            _ if is_keyword(option, "justid") => {
                options.only_ids = true;
                after
            }
            [number, after @ ..] if is_keyword(option, "count") => {
                let number = integer(number).ok().and_then(|number| usize::try_from(number).ok());
                let number = number.filter(|number| (1..=CLAIMED_MAX).contains(number));
                count = number.ok_or_else(|| redis_error("COUNT must be > 0"))?;
                after
            }
            _ => return Err(syntax_error()),
        };
    }

    let group = stream.group(name)?;
    let mut claims = Claims { consumer, now_ms, idle_ms, options, changes: PendingChanges::new() };
    let mut next = StreamId::ZERO;
    let mut claimed = Vec::new();
    let mut deleted = Vec::new();

    // Replace the estimate of this command's work, a pass over the whole stream, with a fixed amount for
    // each pending entry that it really scans.
    budget.record_work(0);
    for (scanned, entry) in group.pending_from(start).enumerate() {
        budget.record_work(PENDING_REPLY_BYTES);
        if claimed.len() + deleted.len() >= count || scanned >= count.saturating_mul(PENDING_SCANNED) {
            next = entry.id;
            break;
        }
        if stream.find(entry.id).is_none() {
            budget.charge(ID_REPLY_BYTES)?;
            deleted.push(id_reply(entry.id));
        }
        claimed.extend(claims.claim(stream, group, entry.id, budget)?);
    }

    let group = group.id;
    claims.commit(stream, group);
    Ok(CollectionReply::list([
        id_reply(next),
        CollectionReply::List(claimed),
        CollectionReply::List(deleted),
    ]))
}

fn xpending(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (now_ms, arguments) = take_time(arguments)?;
    let [name, rest @ ..] = arguments else { return Err(syntax_error()) };
    let (idle_ms, rest) = match rest {
        [] => return pending_summary(stream.group(name)?, budget),
        // The extended form is `[IDLE ms] start end count [consumer]`.
        _ if !(3..=6).contains(&rest.len()) => return Err(syntax_error()),
        [option, idle, rest @ ..] if is_keyword(option, "idle") => {
            (u64::try_from(integer(idle)?).unwrap_or(0), rest)
        }
        rest => (0, rest),
    };
    let [start, end, count, rest @ ..] = rest else { return Err(syntax_error()) };
    let count = usize::try_from(integer(count)?).unwrap_or(0);
    let consumer = rest.first();
    let (start, end) = parse_id_range(start, end)?;

    let group = stream.group(name)?;
    let idle = |entry: &PendingEntry<'_>| now_ms.ms_since(entry.delivered_ms);
    let entries: Box<dyn Iterator<Item = PendingEntry<'_>> + '_> = match consumer {
        Some(consumer) => Box::new(group.pending_of(consumer, start)),
        None => Box::new(group.pending_from(start)),
    };

    let mut replies = Vec::new();
    for entry in
        entries.take_while(|entry| entry.id <= end).filter(|entry| idle(entry) >= idle_ms).take(count)
    {
        budget.charge(PENDING_REPLY_BYTES + entry.consumer.len())?;
        let [idle, delivery_count] =
            [idle(&entry), entry.delivery_count].map(|number| CollectionReply::count(number as usize));
        let consumer = CollectionReply::Bytes(Bytes::copy_from_slice(entry.consumer));
        replies.push(CollectionReply::list([id_reply(entry.id), consumer, idle, delivery_count]));
    }

    Ok(CollectionReply::List(replies))
}

fn pending_summary(group: ConsumerGroup<'_>, budget: &mut ReplyBudget) -> CommandResult {
    let Some((first, last)) = group.pending_bounds() else {
        use CollectionReply::{Int, Null, NullArray};
        return Ok(CollectionReply::list([Int(0), Null, Null, NullArray]));
    };
    let mut consumers = Vec::new();
    for (name, _) in group.consumers() {
        let count = group.pending_count(name);
        if count > 0 {
            budget.charge(PENDING_REPLY_BYTES + name.len())?;
            let row = [Bytes::copy_from_slice(name), Bytes::from(count.to_string())];
            consumers.push(CollectionReply::list(row.map(CollectionReply::Bytes)));
        }
    }
    let count = CollectionReply::count(group.pending_len());
    Ok(CollectionReply::List(vec![count, id_reply(first), id_reply(last), CollectionReply::List(consumers)]))
}
