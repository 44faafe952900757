//! Collection command dispatch: the table of all hash, list, set, sorted set and stream commands.
//!
//! The module of each type lists its commands as `CollectionCommand` rows. A `CollectionCall` is a row with
//! its arguments, which is what the Raft log and read requests carry. Executing a call passes the
//! collection to the row's function.
//!
//! Two limits apply to a call. Its `ReplyBudget` limits the bytes of the reply. Its *work* is an estimate
//! of the stored bytes that it processes without returning them, by which the state machine keeps one log
//! entry from taking too long.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_varint};
use quorate_primitives::limits::{
    DECIMAL_WORK_BYTES, HEAVY_READ_ARGUMENTS, HEAVY_READ_BYTES, VALUE_BYTES_CEILING,
};
use quorate_primitives::time::{GroupTime, UnixTime};

use super::selection::{Selection, Selector};
use super::stream::{delete, entries, groups, info};
use super::zset::commands;
use super::{
    Collection, CollectionKind, CollectionReply, Dict, EntryStream, Hash, PagedList, SortedSet, geo, hash,
    hash_expiry, list, set,
};
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The result of a collection command. A rejected command has modified nothing.
pub(super) type CommandResult = Result<CollectionReply, Rejection>;

/// A command on one collection: an entry in the command table of its type.
#[derive(Debug)]
pub struct CollectionCommand {
    /// The lower-case name. It is persisted in the Raft log.
    pub name: &'static str,
    handler: Handler,
    work: Work,
    /// The last argument, if any, that the proposing node must append to the client's arguments.
    pub implicit_argument: Option<ImplicitArgument>,
    /// Whether the command sets or returns field expiry times. Those are in group time; see
    /// [`CollectionCall::at`].
    pub(super) uses_group_time: bool,
    /// Returns whether Redis checks the key's type before it checks these arguments. They are then not
    /// validated in advance, because a key of another type must get `WRONGTYPE` instead of the argument
    /// error.
    checks_type_first: fn(&[Bytes]) -> bool,
    /// Returns `true` if the arguments are known to be valid. `CollectionCall::new` then need not validate
    /// them by executing the command on an empty collection.
    accepts: fn(&[Bytes]) -> bool,
    /// For a read that returns consecutive elements, the function that finds them.
    selector: Option<Selector>,
}

/// An input that is not deterministic, and is therefore logged as a command's last argument: a little-endian
/// `u64`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImplicitArgument {
    /// The seed for picking random elements.
    Seed,
    /// The leader's wall clock. The proposing node appends an empty argument, because its own clock may be
    /// wrong, and the key's group fills in the time. A script's commands are logged with the time that the
    /// script has used, so that they have the same effect when they are replayed.
    WallClock,
}

#[derive(Debug)]
enum Handler {
    Read(ReadFn),
    Write(WriteFn, Growth, Event),
}

/// The function that implements a read. It receives the arguments after the key, and charges the stored data
/// that it returns or duplicates to the budget.
#[derive(Debug)]
pub(super) enum ReadFn {
    Hash(fn(&Hash, &[Bytes], &mut ReplyBudget) -> CommandResult),
    List(fn(&PagedList, &[Bytes], &mut ReplyBudget) -> CommandResult),
    Set(fn(&Dict, &[Bytes], &mut ReplyBudget) -> CommandResult),
    Zset(fn(&SortedSet, &[Bytes], &mut ReplyBudget) -> CommandResult),
    Stream(fn(&EntryStream, &[Bytes], &mut ReplyBudget) -> CommandResult),
}

/// Like [`ReadFn`], for a write.
#[derive(Debug)]
pub(super) enum WriteFn {
    Hash(fn(&mut Hash, &[Bytes], &mut ReplyBudget) -> CommandResult),
    List(fn(&mut PagedList, &[Bytes], &mut ReplyBudget) -> CommandResult),
    Set(fn(&mut Dict, &[Bytes], &mut ReplyBudget) -> CommandResult),
    Zset(fn(&mut SortedSet, &[Bytes], &mut ReplyBudget) -> CommandResult),
    Stream(fn(&mut EntryStream, &[Bytes], &mut ReplyBudget) -> CommandResult),
}

/// An upper limit for the work of a command, apart from visiting the elements that it receives, returns or
/// removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// No further work. The size of the request, the reply budget or the number of removed elements limits
    /// all that the command does.
    Limited,
    /// One addition of decimal numbers.
    Decimal,
    /// One pass over the collection.
    Scan,
    /// A geospatial distance is computed for each element, which takes as long as several passes.
    Distances,
}

/// The keyspace events of a write that has changed its collection, with Redis's names.
#[derive(Debug)]
pub(super) enum Event {
    None,
    /// One event with the name of the command.
    Own,
    Named(&'static str),
    ByArguments(fn(&[Bytes]) -> &'static [&'static str]),
}

/// Returns the row of a command that only reads.
pub(super) const fn read(name: &'static str, reader: ReadFn, work: Work) -> CollectionCommand {
    CollectionCommand::new(name, Handler::Read(reader), work)
}

/// Returns the row of a command that may modify its collection. Commands that drain a queue must not have
/// [`Growth::Data`], so that clients can still use them when memory is full.
pub(super) const fn write(
    name: &'static str,
    writer: WriteFn,
    work: Work,
    growth: Growth,
    event: Event,
) -> CollectionCommand {
    CollectionCommand::new(name, Handler::Write(writer, growth, event), work)
}

/// The command tables of all modules. `commands` is that of sorted sets, and the last four are those of
/// streams.
const FAMILIES: [&[CollectionCommand]; 10] = [
    geo::COMMANDS,
    hash::COMMANDS,
    hash_expiry::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    commands::COMMANDS,
    entries::COMMANDS,
    delete::COMMANDS,
    groups::COMMANDS,
    info::COMMANDS,
];

impl CollectionCommand {
    const fn new(name: &'static str, handler: Handler, work: Work) -> Self {
        Self {
            name,
            handler,
            work,
            implicit_argument: None,
            uses_group_time: false,
            checks_type_first: |_| false,
            accepts: |_| false,
            selector: None,
        }
    }

    pub(super) const fn with_seed(self) -> Self {
        Self { implicit_argument: Some(ImplicitArgument::Seed), ..self }
    }

    pub(super) const fn with_wall_clock(self) -> Self {
        Self { implicit_argument: Some(ImplicitArgument::WallClock), ..self }
    }

    /// Marks a command that sets or returns field expiry times. Its arguments count as valid, because the
    /// Redis command layer has already parsed the client's options.
    pub(super) const fn with_group_time(self) -> Self {
        Self { uses_group_time: true, accepts: |_| true, ..self }
    }

    pub(super) const fn checks_type_first(self, checks_type_first: fn(&[Bytes]) -> bool) -> Self {
        Self { checks_type_first, ..self }
    }

    pub(super) const fn accepts(self, accepts: fn(&[Bytes]) -> bool) -> Self {
        Self { accepts, ..self }
    }

    pub(super) const fn selects(self, selector: Selector) -> Self {
        Self { selector: Some(selector), ..self }
    }

    /// Returns whether the command reads a range of elements, which may be the whole collection.
    pub fn reads_range(&self) -> bool {
        self.selector.is_some()
    }

    /// Looks up a command by its lower-case name. It is `const`, so that the rows of Redis commands can be
    /// resolved at compile time.
    pub const fn find(name: &[u8]) -> Option<&'static Self> {
        let mut families: &[&[Self]] = &FAMILIES;
        while let [family, other_families @ ..] = families {
            let mut commands = *family;
            while let [command, others @ ..] = commands {
                if are_equal(command.name.as_bytes(), name) {
                    return Some(command);
                }
                commands = others;
            }
            families = other_families;
        }
        None
    }

    /// Returns the rows of all tables.
    #[cfg(test)]
    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        FAMILIES.into_iter().flatten()
    }

    /// Returns the collection type that the command operates on.
    pub fn kind(&self) -> CollectionKind {
        match self.handler {
            Handler::Read(ReadFn::Hash(_)) | Handler::Write(WriteFn::Hash(_), ..) => CollectionKind::Hash,
            Handler::Read(ReadFn::List(_)) | Handler::Write(WriteFn::List(_), ..) => CollectionKind::List,
            Handler::Read(ReadFn::Set(_)) | Handler::Write(WriteFn::Set(_), ..) => CollectionKind::Set,
            Handler::Read(ReadFn::Zset(_)) | Handler::Write(WriteFn::Zset(_), ..) => {
                CollectionKind::SortedSet
            }
            Handler::Read(ReadFn::Stream(_)) | Handler::Write(WriteFn::Stream(_), ..) => {
                CollectionKind::Stream
            }
        }
    }

    /// Returns how the command may increase memory use.
    pub const fn growth(&self) -> Growth {
        if let Handler::Write(_, growth, _) = self.handler { growth } else { Growth::None }
    }

    /// Returns whether the command may modify the collection.
    pub const fn is_write(&self) -> bool {
        matches!(self.handler, Handler::Write(..))
    }
}

/// Compares two names. `==` on slices is not available in a `const fn`.
const fn are_equal(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    let mut at = 0;
    while at < one.len() && one[at] == other[at] {
        at += 1;
    }
    at == one.len()
}

impl PartialEq for CollectionCommand {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for CollectionCommand {}

/// A command and its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectionCall {
    /// The command's entry in the command table.
    pub command: &'static CollectionCommand,
    /// The arguments after the key.
    pub arguments: Vec<Bytes>,
}

impl CollectionCall {
    /// Creates a call, validating the arguments by a dry run on an empty collection.
    ///
    /// # Errors
    /// If the arguments are invalid for every collection.
    pub fn new(command: &'static CollectionCommand, arguments: Vec<Bytes>) -> Result<Self, Rejection> {
        let call = Self { command, arguments };
        if (command.accepts)(&call.arguments) || (command.checks_type_first)(&call.arguments) {
            return Ok(call);
        }
        match call.execute(&mut command.kind().empty(), &mut ReplyBudget::default()) {
            // These two rejections depend on the collection's contents, so the real one may not cause them.
            Ok(_) | Err(Rejection::Missing | Rejection::InvalidState(_)) => Ok(call),
            Err(error) => Err(error),
        }
    }

    /// Returns the call to execute at `now_ms` and `wall_ms`. A write of field expiry times gets both times
    /// in its last argument, and a stream command gets `wall_ms`.
    pub(crate) fn at(&self, now_ms: GroupTime, wall_ms: UnixTime) -> Cow<'_, Self> {
        let mut call = self.at_unix_time(wall_ms);
        if self.command.uses_group_time && self.command.is_write() {
            call.to_mut()
                .arguments
                .push([now_ms.as_ms().to_le_bytes(), wall_ms.as_ms().to_le_bytes()].concat().into());
        }
        call
    }

    /// Returns whether the call's [`ImplicitArgument::WallClock`] has not been filled in yet.
    #[inline]
    pub(crate) fn needs_unix_time(&self) -> bool {
        self.command.implicit_argument == Some(ImplicitArgument::WallClock)
            && self.arguments.last().is_some_and(Bytes::is_empty)
    }

    /// Returns the call with `wall_ms` as its [`ImplicitArgument::WallClock`], unless it has a time already
    /// or takes none.
    #[inline]
    pub fn at_unix_time(&self, wall_ms: UnixTime) -> Cow<'_, Self> {
        let mut call = Cow::Borrowed(self);
        if self.needs_unix_time()
            && let Some(time) = call.to_mut().arguments.last_mut()
        {
            *time = Bytes::copy_from_slice(&wall_ms.as_ms().to_le_bytes());
        }
        call
    }

    /// Executes a read-only command. `None` means that the key does not exist.
    ///
    /// # Errors
    /// If the collection has another type, if the command fails on it, or if the reply exceeds the budget.
    pub fn execute_read(&self, collection: Option<&Collection>, budget: &mut ReplyBudget) -> CommandResult {
        let Some(collection) = collection else {
            return self.execute_read(Some(&self.command.kind().empty()), budget);
        };
        let Handler::Read(reader) = &self.command.handler else { return Err(Rejection::WrongType) };
        let arguments = &self.arguments[..];
        match (reader, collection) {
            (ReadFn::Hash(run), Collection::Hash(hash)) => run(hash, arguments, budget),
            (ReadFn::List(run), Collection::List(list)) => run(list, arguments, budget),
            (ReadFn::Set(run), Collection::Set(set)) => run(set, arguments, budget),
            (ReadFn::Zset(run), Collection::SortedSet(set)) => run(set, arguments, budget),
            (ReadFn::Stream(run), Collection::Stream(stream)) => run(stream, arguments, budget),
            _ => Err(Rejection::WrongType),
        }
    }

    /// Executes a read-only command if that is cheap enough to do under the map's lock. Returns `None` if
    /// the command may take long, has a large reply or fails. `stored_bytes` is the size of the collection.
    pub(crate) fn try_light_read(
        &self,
        collection: &Collection,
        stored_bytes: usize,
    ) -> Option<CollectionReply> {
        let may_take_long =
            matches!(self.command.work, Work::Scan | Work::Distances) && stored_bytes > HEAVY_READ_BYTES;
        if may_take_long || self.arguments.len() > HEAVY_READ_ARGUMENTS {
            return None;
        }
        self.execute_read(Some(collection), &mut ReplyBudget::new(HEAVY_READ_BYTES)).ok()
    }

    /// Returns which elements the reply consists of, if the command reads a range that is not empty. The
    /// elements are not copied.
    pub fn select(&self, collection: &Collection) -> Option<Selection> {
        let selector = self.command.selector.filter(|_| collection.kind() == self.command.kind())?;
        selector(collection, &self.arguments).filter(|selection| selection.count() > 0)
    }

    /// Executes the command.
    ///
    /// # Errors
    /// The same as [`Self::execute_read`]. The collection is then unchanged.
    pub fn execute(&self, collection: &mut Collection, budget: &mut ReplyBudget) -> CommandResult {
        let arguments = &self.arguments[..];
        let Handler::Write(writer, ..) = &self.command.handler else {
            return self.execute_read(Some(collection), budget);
        };
        match (writer, collection) {
            (WriteFn::Hash(run), Collection::Hash(hash)) => run(hash, arguments, budget),
            (WriteFn::List(run), Collection::List(list)) => run(list, arguments, budget),
            (WriteFn::Set(run), Collection::Set(set)) => run(set, arguments, budget),
            (WriteFn::Zset(run), Collection::SortedSet(set)) => run(set, arguments, budget),
            (WriteFn::Stream(run), Collection::Stream(stream)) => run(stream, arguments, budget),
            _ => Err(Rejection::WrongType),
        }
    }

    /// Executes the command atomically. Returns the reply and whether the collection changed.
    ///
    /// # Errors
    /// The same as [`Self::execute_read`], and if an argument is longer than an element may be.
    pub(crate) fn apply(
        &self,
        collection: &mut Collection,
        budget: &mut ReplyBudget,
    ) -> Result<(CollectionReply, bool), Rejection> {
        if self.arguments.iter().any(|argument| argument.len() > VALUE_BYTES_CEILING) {
            return Err(Rejection::TooLarge);
        }
        let fingerprint = collection.fingerprint();
        let outcome = self.execute(collection, budget);
        let is_changed = !collection.is_unchanged_since(&fingerprint);
        debug_assert!(
            outcome.is_ok() || !is_changed,
            "rejected {} modified the collection",
            self.command.name
        );
        Ok((outcome?, is_changed))
    }

    /// Returns an upper limit for the work of the call, in bytes. `scan_bytes` returns the work of one pass
    /// over the collection.
    pub(crate) fn work_bytes(&self, scan_bytes: impl FnOnce() -> usize) -> usize {
        match self.command.work {
            Work::Limited => 0,
            Work::Decimal => DECIMAL_WORK_BYTES,
            Work::Scan => scan_bytes(),
            Work::Distances => scan_bytes().saturating_mul(4),
        }
    }

    /// Returns the names of the keyspace events that the call emits if it changes the collection.
    pub(crate) fn events(&self) -> &'static [&'static str] {
        let Handler::Write(.., event) = &self.command.handler else { return &[] };
        match event {
            Event::None => &[],
            Event::Own => std::slice::from_ref(&self.command.name),
            Event::Named(name) => std::slice::from_ref(name),
            Event::ByArguments(events) => events(&self.arguments),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.arguments.iter().map(Bytes::len).sum()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.command.name.as_bytes());
        put_varint(out, self.arguments.len() as u64);
        for argument in &self.arguments {
            put_bytes(out, argument);
        }
    }

    pub(crate) fn decode(input: &mut Decoder) -> Result<Self, DecodeError> {
        let command = CollectionCommand::find(&input.bytes()?);
        let command = command.ok_or(DecodeError::Invalid("collection command"))?;
        let arguments = (0..input.count()?).map(|_| input.bytes()).collect::<Result<_, _>>()?;
        Ok(Self { command, arguments })
    }
}
