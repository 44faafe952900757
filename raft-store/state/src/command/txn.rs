//! `txn`: a single-group transaction with optimistic locking, like Redis's `WATCH`, `MULTI` and `EXEC`.
//!
//! If a watch fails, nothing runs. Unless the transaction has [`Requirements`], a rejected command neither
//! stops nor undoes the others. The commands share one [`crate::reply_budget::ReplyBudget`], which limits the
//! size of their replies.
//!
//! A `Txn` has two more uses. It commits a *dry run*, in which a node has executed a script or commands on
//! a copy of their keys, and then watches the versions that it read. Inside a `Prepare`, it is one group's
//! *share* (its part) of a cross-group transaction.

use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::limits::WORK_BYTES_MAX;

use super::guarded::AdmittedResult;
use super::work::TxnWork;
use super::{
    Command, CommandCodec, Condition, Prepare, Rejection, ReplicatedCommand, Reply, Requirements,
    StoreResult, TxnId,
};
use crate::map::{KeyLocation, TtlMap};

/// The bits of the flags of an encoded [`Txn`].
const IS_DRY_RUN: u8 = 1;
const ALLOWS_OOM: u8 = 2;
const REQUIRES_SUCCESS: u8 = 4;
const REQUIRES_STORED_RESULT: u8 = 8;

/// Commands of one group, applied atomically. The reply is [`Reply::Many`], with one reply per command, in
/// order.
///
/// Nothing is changed in these cases:
/// - The group does not own the slot of some key ([`Rejection::NotOwner`]).
/// - A watched key does not meet its condition ([`Rejection::VersionMismatch`] with the version of the first
///   such key).
/// - The settings of a namespace have changed since the dry run ([`Rejection::VersionMismatch`]).
/// - A large value that a command writes, sent ahead in chunks, is incomplete or gone
///   ([`Rejection::Aborted`]).
/// - The commands could do too much work, counted in stored bytes to process ([`Rejection::TooCostly`]).
/// - The commands would not meet the transaction's [`Requirements`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Txn {
    /// The watched keys, and the condition for each of them.
    pub watched: Vec<(Key, Condition)>,
    /// The commands to apply. They may only access keys, so transactions cannot be nested.
    pub commands: Vec<Command>,
    /// Set if the commands commit a [dry run](crate::map::DryRun). Contains the namespace epoch (the number
    /// of the latest change to namespaces) whose TTL policies the dry run has applied.
    ///
    /// The estimated work of such a transaction is not checked. The dry run has measured the real work on
    /// the watched versions, and has kept it within the limit.
    pub dry_run_epoch: Option<u64>,
    /// Whether a leader whose memory is full may still accept the transaction, using its small memory
    /// reserve. A script with the flag `allow-oom` sets this. It has no effect when the transaction is
    /// applied.
    pub allows_oom: bool,
    /// The ID of a read lock that this transaction releases. A script takes such a lock on its hashes, as a
    /// prepared transaction without writes, so that their fields do not expire between its reads and its
    /// commit. The lock is released just before this transaction runs, and the fields whose expiry time has
    /// passed are removed only after it.
    pub unlocks: Option<TxnId>,
    /// The requirements of the branch of which this is a share.
    pub required: Requirements,
}

impl Txn {
    /// Creates a transaction whose work has not been measured.
    pub fn new(watched: Vec<(Key, Condition)>, commands: Vec<Command>) -> Self {
        let required = Requirements::default();
        Self { watched, commands, dry_run_epoch: None, allows_oom: false, unlocks: None, required }
    }

    /// Returns whether the transaction is rejected with [`Rejection::TooCostly`] if its values are large
    /// enough.
    pub fn may_be_too_costly(&self) -> bool {
        TxnWork::of(self.commands.iter(), |_| WORK_BYTES_MAX + 1).check().is_err()
    }

    /// Returns every key, the watched ones first. A key that is named twice appears twice.
    pub(crate) fn all_keys(&self) -> impl Iterator<Item = &Key> {
        let commands = self.commands.iter().flat_map(Command::own_keys).map(|(key, _)| key);
        self.watched.iter().map(|(key, _)| key).chain(commands)
    }

    /// Splits off the last command if it is a `StoreResult`, which stores the idempotency record of the
    /// transaction. The other commands are those on the clients' keys.
    pub(super) fn split_result(&self) -> (&[Command], Option<&StoreResult>) {
        match &self.commands[..] {
            [commands @ .., Command::StoreResult(store)] => (commands, Some(store)),
            commands => (commands, None),
        }
    }

    /// Checks the ownership of the keys, the conditions and the work. There is no rollback, so this precedes
    /// all writes. Returns the idempotency record that the transaction must store, if it has one.
    pub(super) fn check(&self, map: &TtlMap) -> Result<Option<AdmittedResult<'_>>, Rejection> {
        self.all_keys().try_for_each(|key| map.check_owner(key.slot()))?;
        let record = self.split_result().1.map(|store| store.admit(map)).transpose()?;

        // Every large value that a command refers to must have arrived completely. Otherwise the commit of
        // a rename could delete its source without writing its destination.
        for id in self.commands.iter().filter_map(Command::staged_id) {
            map.staged.get(id)?;
        }
        self.watched
            .iter()
            .try_for_each(|(key, condition)| map.admit(KeyLocation::of(key), *condition).map(drop))?;
        if let Some(epoch) = self.dry_run_epoch {
            let epochs = &map.namespaces().epochs;
            let is_outdated = epoch < epochs.latest()
                && self.all_keys().any(|key| epoch < epochs.changed_at(key.namespace()));
            return if is_outdated { Err(Rejection::VersionMismatch { current: None }) } else { Ok(record) };
        }
        TxnWork::of(self.commands.iter(), |key| map.scan_bytes(key)).check()?;
        Ok(record)
    }

    /// Checks the replies that the commands have got on a scratch map against the requirements. A share does
    /// not know its branch, so the coordinator completes the description of a failed operation.
    pub(super) fn check_replies(
        &self,
        replies: &[Reply],
        record: Option<&AdmittedResult<'_>>,
        map: &TtlMap,
    ) -> Result<(), Rejection> {
        self.required.check_success(&self.commands, replies, false)?;
        record
            .filter(|_| self.required.stored_result)
            .map_or(Ok(()), |record| record.check_fits(replies, map))
    }
}

impl Command {
    /// Returns whether the command is a transaction, or a share of one, with [`Txn::allows_oom`].
    pub fn allows_oom(&self) -> bool {
        self.txn().is_some_and(|txn| txn.allows_oom)
    }

    /// Returns the transaction that the command is, or its share of one.
    pub(crate) fn txn(&self) -> Option<&Txn> {
        match self.without_delegation() {
            Self::Txn(txn) | Self::Prepare(Prepare { txn, .. }) => Some(txn),
            _ => None,
        }
    }
}

impl ReplicatedCommand for Txn {
    const TAG: u8 = 18;
    const NAME: &str = "txn";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let record = self.check(map)?;

        let (commands, _) = self.split_result();
        if self.required.needs_dry_run(commands) {
            map.check_dry_run(commands, |replies, map| self.check_replies(&replies, record.as_ref(), map))?;
        }

        let first_event = map.events().recorded().len();
        let mut replies = map.apply_nested(commands);

        // The commit of a dry run carries that run's keyspace events in `Notify` commands. They replace the
        // events of the writes above.
        map.events().replace_with_carried(first_event, commands);

        if let Some(record) = record {
            replies.push(record.store(&replies, map, None));
        }
        Ok(Reply::Many(replies))
    }
}

impl CommandCodec for Txn {
    fn put(&self, out: &mut Vec<u8>) {
        let mut flags = 0;
        if self.dry_run_epoch.is_some() {
            flags |= IS_DRY_RUN;
        }
        if self.allows_oom {
            flags |= ALLOWS_OOM;
        }
        if self.required.success {
            flags |= REQUIRES_SUCCESS;
        }
        if self.required.stored_result {
            flags |= REQUIRES_STORED_RESULT;
        }
        put_value(out, &(&self.watched, flags, self.unlocks));
        if let Some(epoch) = self.dry_run_epoch {
            put_value(out, &epoch);
        }
        Command::put_nested(out, &self.commands);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (watched, flags, unlocks): (_, u8, _) = input.value()?;
        if flags & !(IS_DRY_RUN | ALLOWS_OOM | REQUIRES_SUCCESS | REQUIRES_STORED_RESULT) != 0 {
            return Err(DecodeError::Unknown { what: "transaction flags", value: flags.into() });
        }
        let dry_run_epoch = if flags & IS_DRY_RUN != 0 { Some(input.value()?) } else { None };
        Ok(Self {
            watched,
            commands: Command::read_nested(input)?,
            dry_run_epoch,
            allows_oom: flags & ALLOWS_OOM != 0,
            unlocks,
            required: Requirements {
                success: flags & REQUIRES_SUCCESS != 0,
                stored_result: flags & REQUIRES_STORED_RESULT != 0,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_survive_encoding() {
        for dry_run_epoch in [None, Some(300)] {
            for allows_oom in [false, true] {
                let txn = Txn { dry_run_epoch, allows_oom, ..Txn::new(Vec::new(), Vec::new()) };
                let mut bytes = Vec::new();
                txn.put(&mut bytes);
                assert_eq!(Txn::read(&mut Decoder::new(bytes.into())).unwrap(), txn);
            }
        }
    }
}
