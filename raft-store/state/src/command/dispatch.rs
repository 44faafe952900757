//! The trait that every command implements, and the macro that generates the `Command` enum and its
//! dispatch.
//!
//! Each kind of command is a struct that implements `ReplicatedCommand` (its keys and its effect) and
//! `CommandCodec` (its encoding). The parent module passes the list of kinds to `commands!`. The rest of
//! this file has the methods that describe any command, such as the keys that it uses, for the code that
//! routes, admits and applies it. A transaction or a branch contains other commands, which are called
//! *nested*.

use quorate_primitives::codec::{DecodeError, Decoder, put_value, put_varint};
use quorate_primitives::key::Key;
use quorate_primitives::limits::BATCH_COMMANDS_MAX;
use quorate_primitives::version::ClusterVersion;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Command, Condition, Guarded, Prepare, Rejection, Reply, Set};
use crate::growth::Growth;
use crate::map::{KeyLocation, TtlMap};

/// The estimated overhead of a command and its reply per key, excluding the key and value.
const KEY_EXTRA_BYTES: usize = 64;

/// How a command accesses a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The command reveals the value, and changes nothing.
    Reads,
    /// The command changes the key. It reveals at most whether the key existed and how long its value is.
    Writes,
    /// The command changes the key, and reveals its old or new value.
    Both,
}

/// A kind of command that is replicated through the log and applied to the map.
pub(super) trait ReplicatedCommand: CommandCodec {
    /// The first byte of an encoded command of this kind. Tags are persisted in logs and must never be
    /// reused.
    const TAG: u8;
    /// The name of the command in metrics.
    const NAME: &str;
    /// Whether the command only accesses keys. Only such commands may be nested in a transaction or a branch.
    const KEYED: bool = true;

    /// Returns the command's own keys, and how it uses each of them.
    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [None, None]
    }

    /// Returns the command's source keys: any number of further keys that it only reads, such as the
    /// operands of `SUNIONSTORE`. Only a command with source keys may be rejected with
    /// [`Rejection::TooCostly`]; see [`crate::reply_budget::ReplyBudget::charge_work`].
    fn sources(&self) -> &[Key] {
        &[]
    }

    /// Returns how the command may increase memory use.
    fn growth(&self) -> Growth {
        Growth::None
    }

    /// Returns the estimated payload size of the command and its reply, excluding keys.
    fn bytes(&self) -> usize {
        0
    }

    /// Applies the command at the map's group time. A rejected command changes nothing at all.
    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection>;

    /// Like [`Self::apply`]. `at` is the precomputed location of the first key, if the caller has it.
    fn apply_at(&self, _at: Option<KeyLocation<'_>>, map: &mut TtlMap) -> Result<Reply, Rejection> {
        self.apply(map)
    }
}

/// The encoding of a command's fields. Most commands get it from serde. It is written by hand for commands
/// that carry values, so that a decoded value shares the log entry's buffer, and for commands that nest
/// others, to limit the depth.
pub(super) trait CommandCodec: Sized {
    /// Appends the command's fields.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes the command's fields, as written by [`Self::put`].
    fn read(input: &mut Decoder) -> Result<Self, DecodeError>;
}

impl<T: Serialize + DeserializeOwned> CommandCodec for T {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, self);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        input.value()
    }
}

/// Generates the enum [`Command`] from a table of kinds, with the methods that work for every kind.
macro_rules! commands {
    ($($(#[$doc:meta])* $kind:ident,)*) => {
        /// One change to a group's map.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Command {
            $($(#[$doc])* $kind($kind),)*
        }

        /// The position of each kind in the table.
        #[derive(Clone, Copy)]
        enum KindIndex {
            $($kind,)*
        }

        impl Command {
            /// The name of each kind of command in metrics, indexed by [`Command::kind_index`].
            pub const NAMES: [&'static str; [$(KindIndex::$kind),*].len()] = [$(<$kind as ReplicatedCommand>::NAME),*];

            /// Returns the index of the command's kind in [`Command::NAMES`].
            pub fn kind_index(&self) -> usize {
                match self {
                    $(Self::$kind(_) => KindIndex::$kind as usize,)*
                }
            }

            /// Returns the command's own keys and how it accesses each, excluding those of nested commands.
            #[inline]
            pub fn own_keys(&self) -> impl Iterator<Item = (&Key, Access)> {
                let ([first, second], sources) = self.keys_and_sources();
                let sources = sources.iter().map(|key| (key, Access::Reads));
                first.into_iter().chain(second).chain(sources).chain(self.stream_keys())
            }

            /// Returns whether the command may be part of a transaction.
            pub fn can_be_nested(&self) -> bool {
                match self {
                    $(Self::$kind(_) => <$kind as ReplicatedCommand>::KEYED,)*
                }
            }

            fn keys_and_sources(&self) -> ([Option<(&Key, Access)>; 2], &[Key]) {
                match self {
                    $(Self::$kind(c) => (ReplicatedCommand::keys(c), ReplicatedCommand::sources(c)),)*
                }
            }

            fn own_growth(&self) -> Growth {
                match self {
                    $(Self::$kind(c) => ReplicatedCommand::growth(c),)*
                }
            }

            fn own_bytes(&self) -> usize {
                match self {
                    $(Self::$kind(c) => c.bytes(),)*
                }
            }

            /// Applies the command at the map's group time. A rejected command changes nothing. `at` is the
            /// precomputed location of [`Command::key`], if the caller has it. `Set`, the most frequent
            /// command, then need not hash its key again.
            pub(crate) fn apply(&self, at: Option<KeyLocation<'_>>, map: &mut TtlMap) -> Reply {
                map.expire_fields_of(self);
                let before = map.version();
                let work_bytes = self.own_work_bytes(|key| map.scan_bytes(key));
                map.budget.begin_command(work_bytes);
                let outcome = match self {
                    $(Self::$kind(c) => c.apply_at(at, map),)*
                };
                map.emit_command_events(self, before);
                outcome.unwrap_or_else(Reply::Rejected)
            }

            /// Appends the command as [`encode_commands`] encodes it.
            pub fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$kind(c) => {
                        out.push(<$kind as ReplicatedCommand>::TAG);
                        c.put(out);
                    })*
                }
            }

            /// Decodes a command. With `keyed`, only a kind that may be nested is accepted.
            fn read_any(input: &mut Decoder, keyed: bool) -> Result<Self, DecodeError> {
                match input.u8()? {
                    tag if let Some(command) = version_1::read_command(tag, input, keyed)? => Ok(command),
                    $(tag if tag == <$kind as ReplicatedCommand>::TAG && (<$kind as ReplicatedCommand>::KEYED || !keyed) => {
                        <$kind as CommandCodec>::read(input).map(Self::$kind)
                    })*
                    other => Err(DecodeError::Unknown { what: "command", value: other.into() }),
                }
            }
        }
    };
}
pub(super) use commands;

impl Command {
    pub(super) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Self::read_any(input, false)
    }

    pub(super) fn put_nested(out: &mut Vec<u8>, commands: &[Self]) {
        put_varint(out, commands.len() as u64);
        for command in commands {
            command.put(out);
        }
    }

    /// Decodes nested commands. They cannot nest others, so bad input cannot overflow the stack.
    pub(super) fn read_nested(input: &mut Decoder) -> Result<Vec<Self>, DecodeError> {
        let count = input.count()?;
        let mut commands = Vec::with_capacity(count.min(BATCH_COMMANDS_MAX));
        for _ in 0..count {
            commands.push(Self::read_any(input, true)?);
        }
        Ok(commands)
    }

    /// Returns the conditions that the command checks before it does anything, each with its key.
    #[inline]
    pub fn compared(&self) -> &[(Key, Condition)] {
        match self.without_delegation() {
            Self::Txn(txn) | Self::Prepare(Prepare { txn, .. }) => &txn.watched,
            Self::Branch(branch) | Self::Guarded(Guarded { branch, .. }) => &branch.compared,
            _ => &[],
        }
    }

    /// Returns the nested commands, from all branches.
    #[inline]
    pub fn nested(&self) -> impl Iterator<Item = &Self> + Clone {
        let (first, second): (&[Self], &[Self]) = match self.without_delegation() {
            Self::Txn(txn) | Self::Prepare(Prepare { txn, .. }) => (&txn.commands, &[]),
            Self::Branch(branch) | Self::Guarded(Guarded { branch, .. }) => (&branch.then, &branch.otherwise),
            _ => (&[], &[]),
        };
        first.iter().chain(second)
    }

    /// Returns the first key of the command, or `None` for a command about the group itself.
    pub fn key(&self) -> Option<&Key> {
        self.own_keys().next().or_else(|| self.uses().next()).map(|(key, _)| key)
    }

    /// Returns a property of the command's keys, or `None` if it differs between them or there are none.
    #[inline]
    pub fn common<T: PartialEq + Copy>(&self, property: impl Fn(&Key) -> T) -> Option<T> {
        let mut first = None;
        let mut is_common = true;
        self.for_each_key(|key| {
            let own = property(key);
            is_common &= *first.get_or_insert(own) == own;
        });
        first.filter(|_| is_common)
    }

    /// Calls `visit` for each of [`Self::keys`]. The request path uses this, because that iterator takes
    /// three times as long.
    #[inline]
    pub fn for_each_key(&self, mut visit: impl FnMut(&Key)) {
        for (key, _) in self.own_keys() {
            visit(key);
        }
        for (key, _) in self.compared().iter() {
            visit(key);
        }
        for nested in self.nested() {
            for (key, _) in nested.own_keys() {
                visit(key);
            }
        }
    }

    /// Returns every key of the command. The group must own them all. A key may appear more than once. A
    /// command about the group itself has none.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.uses().map(|(key, _)| key)
    }

    /// Returns every key like [`Self::keys`], and how the command uses it. A compared key counts as read.
    pub fn uses(&self) -> impl Iterator<Item = (&Key, Access)> {
        let compared = self.compared().iter().map(|(key, _)| (key, Access::Reads));
        self.own_keys().chain(compared).chain(self.nested().flat_map(Self::own_keys))
    }

    /// Returns the keys that the command may change.
    pub fn written_keys(&self) -> impl Iterator<Item = &Key> {
        self.uses().filter(|(_, access)| *access != Access::Reads).map(|(key, _)| key)
    }

    /// Returns whether the reply may contain stored data, and so be far larger than the command.
    pub fn may_return_data(&self) -> bool {
        match self {
            Self::Get(_) | Self::PfCount(_) | Self::MoveElement(_) | Self::ReadGroup(_) => true,
            // A command that adds elements returns only a number or an id.
            Self::OnCollection(_) => self.own_growth() != Growth::Data,
            _ => self.nested().any(Self::may_return_data),
        }
    }

    /// Returns the `Set` that the command is or wraps, if any. The commands nested in a transaction or a
    /// branch are not considered.
    pub fn as_set(&self) -> Option<&Set> {
        match self {
            Self::Set(set) => Some(set),
            Self::CompareAndSet(compare) => Some(&compare.set),
            Self::Fill(fill) => Some(&fill.set),
            _ => None,
        }
    }

    /// Returns the key whose value the command replaces without reading it, if there is one.
    pub fn overwritten_key(&self) -> Option<&Key> {
        match self {
            Self::Set(set) => Some(&set.key),
            Self::Rename(rename) if rename.from != rename.to => Some(&rename.to),
            Self::Copy(copy) if copy.from != copy.to => Some(&copy.to),
            Self::Store(store) if !store.sources.contains(&store.to) => Some(&store.to),
            _ => None,
        }
    }

    /// Returns whether the command has source keys, and may therefore be rejected with
    /// [`Rejection::TooCostly`]. This does not apply to transactions, which have a method of their own.
    pub fn may_be_too_costly(&self) -> bool {
        !self.keys_and_sources().1.is_empty()
    }

    /// Returns whether the command belongs to the commit protocol of a cross-group transaction or a slot
    /// migration, or is one for which `settles_outcome` is true.
    pub fn is_txn_step(&self) -> bool {
        matches!(self.without_delegation(), Self::Prepare(_) | Self::ReleaseSlots(_) | Self::AcquireSlots(_))
            || matches!(self, Self::ApplyStaged(staged) if staged.is_txn_step)
            || self.settles_outcome()
    }

    /// Returns whether the command settles the outcome of a cross-group transaction or of a proposal, or
    /// deletes a commit record. Such a command never waits, and is accepted when memory or disk is full.
    pub fn settles_outcome(&self) -> bool {
        matches!(
            self,
            Self::Finish(_) | Self::Resolve(_) | Self::Abort(_) | Self::Forget(_) | Self::Recover(_)
        )
    }

    /// Returns whether the command only sets keys and succeeds whatever their current values, provided that
    /// the group owns their slots and they are not locked.
    pub fn is_unconditional_set(&self) -> bool {
        match self {
            Self::Set(set) => set.always_succeeds(),
            Self::Txn(txn) => {
                let is_unconditional =
                    |command: &Self| matches!(command, Self::Set(set) if set.always_succeeds());
                txn.watched.is_empty() && txn.commands.iter().all(is_unconditional)
            }
            _ => false,
        }
    }

    /// Returns how the command, including nested ones, may increase memory use.
    pub fn growth(&self) -> Growth {
        self.nested().map(Self::growth).fold(self.own_growth(), Growth::max)
    }

    /// Returns the estimated payload size of the command and its reply, excluding keys.
    pub fn bytes(&self) -> usize {
        self.own_bytes() + self.nested().map(Self::bytes).sum::<usize>()
    }

    /// Returns the estimated size of the command and its reply, including keys.
    pub fn total_bytes(&self) -> usize {
        let mut bytes = KEY_EXTRA_BYTES + self.bytes();
        self.for_each_key(|key| bytes += KEY_EXTRA_BYTES + key.user_key().len());
        bytes
    }

    /// Returns the most keys that the command may create. A log entry removes expired keys in proportion to
    /// this weight, so that commands cannot create keys faster than expired ones are removed.
    pub(crate) fn weight(&self, version: ClusterVersion) -> usize {
        match self {
            // Version 1 stored the idempotency record as one more key.
            Self::Guarded(guarded) if version == ClusterVersion::V1 => guarded.branch.max_branch_len() + 1,
            Self::Branch(branch) | Self::Guarded(Guarded { branch, .. }) => branch.max_branch_len().max(1),
            Self::CopySlots(copy) => copy.keys.len().max(1),
            Self::Import(import) => import.keys.len().max(1),
            other => other.nested().count().max(1),
        }
    }
}
