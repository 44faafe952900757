//! A command with its arguments, ready to be carried out on the collection of a key.

use bytes::Bytes;

use super::{
    Collection, CollectionKind, CollectionReply, Dict, EntryStream, Items, PART_EXTRA_BYTES_MAX, SortedSet,
};
use super::{geo, hash, list, set};
use super::stream::{entries, groups, info};
use super::zset::commands;
use crate::budget::ReplyBudget;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_varint};
use crate::command::{Growth, Rejection};
use quorate_base::limits::VALUE_BYTES_CEILING;

/// The most that a command adds beside its arguments, such as the digits of a sum or the first dictionary of a sorted set.
const GROWTH_EXTRA_BYTES_MAX: usize = 64 << 10;

/// What a command comes to. A command is rejected before it changes anything; only those of streams may find out later.
pub(super) type CommandAnswer = Result<CollectionReply, Rejection>;

/// A command on one collection: a row in the table of its type's file.
#[derive(Debug)]
pub struct CollectionCommand {
    /// The name in lower case. Logs hold it.
    pub name: &'static str,
    run: Run,
}

/// What a command does with a collection of its type: it looks, or it also changes something. The arguments are those
/// behind the key. Stored data that the command returns or duplicates is charged to the budget.
#[derive(Debug)]
pub(super) enum Run {
    LookAtHash(fn(&Dict, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    EditHash(fn(&mut Dict, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    LookAtList(fn(&Items, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    EditList(fn(&mut Items, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    LookAtSet(fn(&Dict, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    EditSet(fn(&mut Dict, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    LookAtSorted(fn(&SortedSet, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    EditSorted(fn(&mut SortedSet, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    LookAtStream(fn(&EntryStream, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
    EditStream(fn(&mut EntryStream, &[Bytes], &mut ReplyBudget) -> CommandAnswer),
}

/// The commands of each file.
const FAMILIES: [&[CollectionCommand]; 8] = [
    geo::COMMANDS,
    hash::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    commands::COMMANDS,
    entries::COMMANDS,
    groups::COMMANDS,
    info::COMMANDS,
];

/// The commands that change something and need no more memory for it. A queue that fills the memory can so be emptied.
const SPARING: [&str; 16] = [
    "hdel",
    "lpop",
    "lrem",
    "ltrim",
    "rpop",
    "spop",
    "srem",
    "xack",
    "xdel",
    "xtrim",
    "zpopmax",
    "zpopmin",
    "zrem",
    "zremrangebylex",
    "zremrangebyrank",
    "zremrangebyscore",
];

/// The commands with which consumers drain a stream. They add pending entries, so they do need memory.
const CONSUMING: [&str; 3] = ["xautoclaim", "xclaim", "xreadgroup"];

impl CollectionCommand {
    pub(super) const fn new(name: &'static str, run: Run) -> Self {
        Self { name, run }
    }

    /// Returns the command with this name, in lower case.
    pub fn find(name: &[u8]) -> Option<&'static Self> {
        FAMILIES.into_iter().flatten().find(|command| command.name.as_bytes() == name)
    }

    /// Returns the type of the collections that the command is for.
    pub fn kind(&self) -> CollectionKind {
        match self.run {
            Run::LookAtHash(_) | Run::EditHash(_) => CollectionKind::Hash,
            Run::LookAtList(_) | Run::EditList(_) => CollectionKind::List,
            Run::LookAtSet(_) | Run::EditSet(_) => CollectionKind::Set,
            Run::LookAtSorted(_) | Run::EditSorted(_) => CollectionKind::SortedSet,
            Run::LookAtStream(_) | Run::EditStream(_) => CollectionKind::Stream,
        }
    }

    /// Returns how the command may increase memory use.
    pub fn growth(&self) -> Growth {
        if !self.edits() || SPARING.contains(&self.name) {
            Growth::None
        } else if CONSUMING.contains(&self.name) {
            Growth::Metadata
        } else {
            Growth::Data
        }
    }

    /// Returns whether the command may change something.
    pub fn edits(&self) -> bool {
        match self.run {
            Run::EditHash(_)
            | Run::EditList(_)
            | Run::EditSet(_)
            | Run::EditSorted(_)
            | Run::EditStream(_) => true,
            Run::LookAtHash(_)
            | Run::LookAtList(_)
            | Run::LookAtSet(_)
            | Run::LookAtSorted(_)
            | Run::LookAtStream(_) => false,
        }
    }
}

/// A command and its arguments.
#[derive(Debug, Clone)]
pub struct CollectionCall {
    /// The command.
    pub command: &'static CollectionCommand,
    /// Its arguments behind the key.
    pub arguments: Vec<Bytes>,
}

impl CollectionCall {
    /// Creates a call, unless no collection could make anything of its arguments: that shows on an empty one.
    ///
    /// # Errors
    /// If the arguments are wrong.
    pub fn new(command: &'static CollectionCommand, arguments: Vec<Bytes>) -> Result<Self, Rejection> {
        let call = Self { command, arguments };
        if call.checks_type_first() {
            return Ok(call);
        }
        match call.edit(&mut command.kind().empty(), &mut ReplyBudget::default()) {
            Ok(_) | Err(Rejection::Missing | Rejection::Unfit(_)) => Ok(call),
            Err(wrong) => Err(wrong),
        }
    }

    /// Returns whether Redis reports `WRONGTYPE` before an argument error that it also reports for a missing key.
    fn checks_type_first(&self) -> bool {
        match self.command.name {
            "geosearch" | "geoquery" | "xread" => true,
            "xgroup" => groups::has_valid_options(&self.arguments),
            _ => false,
        }
    }

    /// Answers a command that only looks. `None` stands for a key that is absent.
    ///
    /// # Errors
    /// If the collection has another type, if the command fails on it, or if the reply exceeds the budget.
    pub fn look(&self, collection: Option<&Collection>, budget: &mut ReplyBudget) -> CommandAnswer {
        let Some(collection) = collection else {
            return self.look(Some(&self.command.kind().empty()), budget);
        };
        let arguments = &self.arguments[..];
        match (&self.command.run, collection) {
            (Run::LookAtHash(run), Collection::Hash(hash)) => run(hash, arguments, budget),
            (Run::LookAtList(run), Collection::List(list)) => run(list, arguments, budget),
            (Run::LookAtSet(run), Collection::Set(set)) => run(set, arguments, budget),
            (Run::LookAtSorted(run), Collection::SortedSet(set)) => run(set, arguments, budget),
            (Run::LookAtStream(run), Collection::Stream(stream)) => run(stream, arguments, budget),
            _ => Err(Rejection::WrongType),
        }
    }

    /// Carries the command out.
    ///
    /// # Errors
    /// The same as [`Self::look`]. The collection may be changed in part then, so the caller drops it.
    pub fn edit(&self, collection: &mut Collection, budget: &mut ReplyBudget) -> CommandAnswer {
        let arguments = &self.arguments[..];
        match (&self.command.run, &mut *collection) {
            (Run::EditHash(run), Collection::Hash(hash)) => run(hash, arguments, budget),
            (Run::EditList(run), Collection::List(list)) => run(list, arguments, budget),
            (Run::EditSet(run), Collection::Set(set)) => run(set, arguments, budget),
            (Run::EditSorted(run), Collection::SortedSet(set)) => run(set, arguments, budget),
            (Run::EditStream(run), Collection::Stream(stream)) => run(stream, arguments, budget),
            _ => self.look(Some(collection), budget),
        }
    }

    /// Carries the command out wholly or not at all. Returns the answer, and whether the collection has changed.
    ///
    /// # Errors
    /// The same as [`Self::look`], and if the collection would become too large.
    pub(crate) fn apply(
        &self,
        collection: &mut Collection,
        budget: &mut ReplyBudget,
    ) -> Result<(CollectionReply, bool), Rejection> {
        let (mark, before) = (collection.mark(), self.may_fail_late(collection).then(|| collection.clone()));
        let rejection = match self.edit(collection, budget) {
            Ok(_) if collection.put_len() > VALUE_BYTES_CEILING => Rejection::TooLarge,
            Ok(answer) => return Ok((answer, !collection.is_as(&mark))),
            Err(rejection) => rejection,
        };
        if let Some(before) = before {
            *collection = before;
        }
        debug_assert!(collection.is_as(&mark), "a rejected {} has changed something", self.command.name);
        Err(rejection)
    }

    /// Returns whether the command may be rejected after it has changed something.
    fn may_fail_late(&self, collection: &Collection) -> bool {
        // A sorted set holds each member twice.
        let growth_max =
            2 * (self.bytes() + self.arguments.len() * PART_EXTRA_BYTES_MAX) + GROWTH_EXTRA_BYTES_MAX;
        collection.kind() == CollectionKind::Stream && self.command.name != "xadd"
            || collection.put_len() + growth_max > VALUE_BYTES_CEILING
    }

    /// Returns the bytes of the arguments.
    pub(crate) fn bytes(&self) -> usize {
        self.arguments.iter().map(Bytes::len).sum()
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.command.name.as_bytes());
        put_varint(out, self.arguments.len() as u64);
        self.arguments.iter().for_each(|argument| put_bytes(out, argument));
    }

    pub(crate) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let command = CollectionCommand::find(&input.bytes()?);
        let command = command.ok_or(DecodeError::Invalid("command of a collection"))?;
        let arguments = (0..input.count()?).map(|_| input.bytes()).collect::<Result<_, _>>()?;
        Ok(Self { command, arguments })
    }
}

impl PartialEq for CollectionCall {
    fn eq(&self, other: &Self) -> bool {
        (self.command.name, &self.arguments) == (other.command.name, &other.arguments)
    }
}

impl Eq for CollectionCall {}
