//! Collection command dispatch: the command table, and a command bound to its arguments.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_varint};
use quorate_base::limits::{DECIMAL_WORK_BYTES, HEAVY_READ_ARGUMENTS, HEAVY_READ_BYTES, VALUE_BYTES_CEILING};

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
    /// The seed or timestamp, if any, that the proposing node must append to the client's arguments.
    pub implicit_argument: Option<ImplicitArgument>,
    /// Whether the command sets or returns field deadlines; see [`CollectionCall::at`].
    pub(super) uses_group_time: bool,
    /// How the command may increase memory use, if it is a write.
    growth: Growth,
    /// Returns whether Redis reports `WRONGTYPE` for these arguments before an argument error that it also reports
    /// for a missing key.
    checks_type_first: fn(&[Bytes]) -> bool,
    /// Returns `true` if the arguments are known to be valid, which saves the dry run.
    accepts: fn(&[Bytes]) -> bool,
    /// The most passes that the command makes over its collection. Visiting an element that it returns or removes does
    /// not count.
    scans: usize,
    /// The work that the command may do whatever its collection is, in bytes.
    fixed_work_bytes: usize,
    /// For a read that returns consecutive elements, the function that finds them.
    selector: Option<Selector>,
}

/// An input that is not deterministic, and is therefore logged as a command's last argument: a little-endian `u64`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImplicitArgument {
    /// The seed for picking random elements.
    Seed,
    /// The wall-clock time in milliseconds.
    WallClock,
}

/// The read-only or mutating function that implements a command. It receives the arguments after the key.
/// Stored data that the command returns or duplicates is charged to the budget.
#[derive(Debug)]
pub(super) enum Handler {
    ReadHash(fn(&Hash, &[Bytes], &mut ReplyBudget) -> CommandResult),
    WriteHash(fn(&mut Hash, &[Bytes], &mut ReplyBudget) -> CommandResult),
    ReadList(fn(&PagedList, &[Bytes], &mut ReplyBudget) -> CommandResult),
    WriteList(fn(&mut PagedList, &[Bytes], &mut ReplyBudget) -> CommandResult),
    ReadSet(fn(&Dict, &[Bytes], &mut ReplyBudget) -> CommandResult),
    WriteSet(fn(&mut Dict, &[Bytes], &mut ReplyBudget) -> CommandResult),
    ReadZset(fn(&SortedSet, &[Bytes], &mut ReplyBudget) -> CommandResult),
    WriteZset(fn(&mut SortedSet, &[Bytes], &mut ReplyBudget) -> CommandResult),
    ReadStream(fn(&EntryStream, &[Bytes], &mut ReplyBudget) -> CommandResult),
    WriteStream(fn(&mut EntryStream, &[Bytes], &mut ReplyBudget) -> CommandResult),
}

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
    pub(super) const fn new(name: &'static str, handler: Handler) -> Self {
        Self {
            name,
            handler,
            implicit_argument: None,
            uses_group_time: false,
            growth: Growth::Data,
            checks_type_first: |_| false,
            accepts: |_| false,
            scans: 0,
            fixed_work_bytes: 0,
            selector: None,
        }
    }

    /// Marks a write as allowed when memory is full, so that clients can still drain a queue.
    pub(super) const fn non_growing(self) -> Self {
        Self { growth: Growth::None, ..self }
    }

    /// Marks a command with which consumers drain a stream. It adds pending entries, so it does need memory.
    /// The same holds for a command that lets fields expire.
    pub(super) const fn consuming(self) -> Self {
        Self { growth: Growth::Metadata, ..self }
    }

    pub(super) const fn with_seed(self) -> Self {
        Self { implicit_argument: Some(ImplicitArgument::Seed), ..self }
    }

    pub(super) const fn with_wall_clock(self) -> Self {
        Self { implicit_argument: Some(ImplicitArgument::WallClock), ..self }
    }

    /// Marks a command on field deadlines. Its planner has validated the arguments.
    pub(super) const fn with_group_time(self) -> Self {
        Self { uses_group_time: true, accepts: |_| true, ..self }
    }

    pub(super) const fn checks_type_first(self, checks_type_first: fn(&[Bytes]) -> bool) -> Self {
        Self { checks_type_first, ..self }
    }

    pub(super) const fn accepts(self, accepts: fn(&[Bytes]) -> bool) -> Self {
        Self { accepts, ..self }
    }

    pub(super) const fn scanning(self) -> Self {
        Self { scans: 1, ..self }
    }

    /// Marks a command that computes a distance for each element, which takes as long as several passes.
    pub(super) const fn scanning_positions(self) -> Self {
        Self { scans: 4, ..self }
    }

    pub(super) const fn adds_decimals(self) -> Self {
        Self { fixed_work_bytes: DECIMAL_WORK_BYTES, ..self }
    }

    pub(super) const fn selects(self, selector: Selector) -> Self {
        Self { selector: Some(selector), ..self }
    }

    /// Returns whether the command reads a range of elements, which may be the whole collection.
    pub fn reads_range(&self) -> bool {
        self.selector.is_some()
    }

    /// Looks up a command by its lower-case name.
    pub fn find(name: &[u8]) -> Option<&'static Self> {
        FAMILIES.into_iter().flatten().find(|command| command.name.as_bytes() == name)
    }

    /// Returns the collection type that the command operates on.
    pub fn kind(&self) -> CollectionKind {
        match self.handler {
            Handler::ReadHash(_) | Handler::WriteHash(_) => CollectionKind::Hash,
            Handler::ReadList(_) | Handler::WriteList(_) => CollectionKind::List,
            Handler::ReadSet(_) | Handler::WriteSet(_) => CollectionKind::Set,
            Handler::ReadZset(_) | Handler::WriteZset(_) => CollectionKind::SortedSet,
            Handler::ReadStream(_) | Handler::WriteStream(_) => CollectionKind::Stream,
        }
    }

    /// Returns how the command may increase memory use.
    pub fn growth(&self) -> Growth {
        if self.is_write() { self.growth } else { Growth::None }
    }

    /// Returns whether the command may modify the collection.
    pub fn is_write(&self) -> bool {
        match self.handler {
            Handler::WriteHash(_)
            | Handler::WriteList(_)
            | Handler::WriteSet(_)
            | Handler::WriteZset(_)
            | Handler::WriteStream(_) => true,
            Handler::ReadHash(_)
            | Handler::ReadList(_)
            | Handler::ReadSet(_)
            | Handler::ReadZset(_)
            | Handler::ReadStream(_) => false,
        }
    }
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
            Ok(_) | Err(Rejection::Missing | Rejection::InvalidState(_)) => Ok(call),
            Err(error) => Err(error),
        }
    }

    /// Returns the call to execute at group time `now_ms`. A write that needs the time gets it as its last argument.
    pub(crate) fn at(&self, now_ms: u64) -> Cow<'_, Self> {
        let mut call = Cow::Borrowed(self);
        if self.command.uses_group_time && self.command.is_write() {
            call.to_mut().arguments.push(Bytes::copy_from_slice(&now_ms.to_le_bytes()));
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
        let arguments = &self.arguments[..];
        match (&self.command.handler, collection) {
            (Handler::ReadHash(run), Collection::Hash(hash)) => run(hash, arguments, budget),
            (Handler::ReadList(run), Collection::List(list)) => run(list, arguments, budget),
            (Handler::ReadSet(run), Collection::Set(set)) => run(set, arguments, budget),
            (Handler::ReadZset(run), Collection::SortedSet(set)) => run(set, arguments, budget),
            (Handler::ReadStream(run), Collection::Stream(stream)) => run(stream, arguments, budget),
            _ => Err(Rejection::WrongType),
        }
    }

    /// Executes a read-only command if it succeeds with little work. `stored_bytes` is the size of the collection.
    pub(crate) fn try_light_read(
        &self,
        collection: &Collection,
        stored_bytes: usize,
    ) -> Option<CollectionReply> {
        let may_take_long = self.command.scans > 0 && stored_bytes > HEAVY_READ_BYTES;
        if may_take_long || self.arguments.len() > HEAVY_READ_ARGUMENTS {
            return None;
        }
        self.execute_read(Some(collection), &mut ReplyBudget::new(HEAVY_READ_BYTES)).ok()
    }

    /// Returns the elements that the command returns, if it reads a range that is not empty.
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
        match (&self.command.handler, &mut *collection) {
            (Handler::WriteHash(run), Collection::Hash(hash)) => run(hash, arguments, budget),
            (Handler::WriteList(run), Collection::List(list)) => run(list, arguments, budget),
            (Handler::WriteSet(run), Collection::Set(set)) => run(set, arguments, budget),
            (Handler::WriteZset(run), Collection::SortedSet(set)) => run(set, arguments, budget),
            (Handler::WriteStream(run), Collection::Stream(stream)) => run(stream, arguments, budget),
            _ => self.execute_read(Some(collection), budget),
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

    /// Returns the most work of the call. `scan_bytes` returns that of one pass over the collection.
    pub(crate) fn work_bytes(&self, scan_bytes: impl FnOnce() -> usize) -> usize {
        match self.command.scans {
            0 => self.command.fixed_work_bytes,
            scans => scan_bytes().saturating_mul(scans),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.arguments.iter().map(Bytes::len).sum()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.command.name.as_bytes());
        put_varint(out, self.arguments.len() as u64);
        self.arguments.iter().for_each(|argument| put_bytes(out, argument));
    }

    pub(crate) fn decode(input: &mut Decoder) -> Result<Self, DecodeError> {
        let command = CollectionCommand::find(&input.bytes()?);
        let command = command.ok_or(DecodeError::Invalid("collection command"))?;
        let arguments = (0..input.count()?).map(|_| input.bytes()).collect::<Result<_, _>>()?;
        Ok(Self { command, arguments })
    }
}
