//! `guarded` and `store-result`: writes with an idempotency key, a fence, or both
//! (`docs/design/retries.md#idempotent-writes`).
//!
//! The guards and the write take effect atomically. `guarded` does all of it in one log entry. If the keys
//! are in several groups, the coordinator checks the fence instead, and `store-result` adds the idempotency
//! record to its transaction.

use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;
use quorate_primitives::version::{ClusterVersion, Gate};
use serde::{Deserialize, Serialize};

use super::idempotency_record::{ANY_DIGEST, RecordAdmission, unstored_read};
use super::{
    Access, Branch, Command, CommandCodec, Condition, Fence, IdempotentRequest, LockValue, Rejection,
    ReplicatedCommand, Reply, Txn, put_reply, reply, version_1,
};
use crate::map::{KeyLocation, RequestKind, TtlMap};

/// Execute a branch (an atomic if-then-else on keys) at most once for each idempotency key, and only while a
/// lock has a given fencing token.
///
/// Without an idempotency key, the reply is that of the branch, or [`Rejection::StaleFence`]. With one, it is
/// [`Reply::Stored`] if the request has a record, whether from this copy or from an earlier one. A rejection
/// that depends on the data, such as a failed condition or a stale fencing token, is stored like a success.
///
/// Any other reply describes only this copy:
/// - [`Rejection::IdempotencyKeyReused`], [`Rejection::RequestExpired`], or a
///   [transient](Rejection::is_transient) rejection. Nothing has changed.
/// - A [`Reply::Branched`] that has changed nothing, because all commands were rejected transiently, or
///   because the client [waits for a lock](super::AcquireLock::waits).
/// - A [`Reply::Branched`] that is too large to be stored. Later copies get [`Rejection::ResultNotStored`],
///   or execute the read of a batch again. A request that changes what it has read is refused instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guarded {
    /// The identity of the request, if it has an idempotency key. The boxes in this type keep every
    /// [`Command`] small.
    pub request: Option<Box<IdempotentRequest>>,
    /// A distributed lock, and the fencing token that it must still have. Otherwise neither branch is
    /// executed.
    pub fence: Option<Box<Fence>>,
    /// The kind of command that `branch` stands for.
    pub shape: ReplyShape,
    /// The commands to execute.
    pub branch: Branch,
}

/// The kind of command that a [`Guarded`] stands for, which determines the form of its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplyShape {
    /// A command on its own.
    Single,
    /// A [`Txn`].
    Txn,
    /// A [`Branch`].
    Branch,
}

impl ReplyShape {
    /// Converts the result of a [`Guarded`] to the reply to the command that it stands for.
    pub fn reply(self, result: Reply) -> Reply {
        match (self, result) {
            (Self::Txn, Reply::Branched { succeeded: false, .. }) => {
                Reply::Rejected(Rejection::VersionMismatch { current: None })
            }
            (Self::Txn, Reply::Branched { replies, .. }) => Reply::Many(replies),
            // The result lacks the command's reply only if it is the record of `Guarded::skip`.
            (Self::Single, Reply::Branched { mut replies, .. }) => {
                replies.pop().unwrap_or(Reply::Rejected(Rejection::Skipped))
            }
            (_, result) => result,
        }
    }
}

impl Guarded {
    /// Guards a command on keys, a transaction or a branch. Each of them is expressed as a branch, and
    /// [`ReplyShape::reply`] undoes that for the reply.
    pub fn new(command: Command, fence: Option<Box<Fence>>, request: Option<Box<IdempotentRequest>>) -> Self {
        let (shape, compared, then, otherwise) = match command {
            Command::Branch(branch) => (ReplyShape::Branch, branch.compared, branch.then, branch.otherwise),
            Command::Txn(Txn { watched, commands, .. }) => (ReplyShape::Txn, watched, commands, Vec::new()),
            single => (ReplyShape::Single, Vec::new(), vec![single], Vec::new()),
        };
        Self { request, fence, shape, branch: Branch { compared, then, otherwise } }
    }

    /// Returns the command that gives a request on `key` a record without executing it. No copy executes the
    /// request afterwards: they all get [`Rejection::Skipped`].
    pub fn skip(key: Key, mut request: Box<IdempotentRequest>) -> Self {
        request.digest = ANY_DIGEST;

        // The condition always holds. It only routes the command to the key's group.
        let branch =
            Branch { compared: vec![(key, Condition::None)], then: Vec::new(), otherwise: Vec::new() };
        Self { request: Some(request), fence: None, shape: ReplyShape::Single, branch }
    }

    /// Returns whether the request only deletes keys or releases locks. A part of the memory budget for
    /// idempotency records is reserved for such requests, so that they still succeed when others are
    /// refused.
    pub fn only_deletes(&self) -> bool {
        let mut commands = self.branch.then.iter().chain(&self.branch.otherwise);
        commands.all(|command| matches!(command, Command::Delete(_) | Command::ReleaseLock(_)))
    }

    /// Returns whether this is a read of a batch, which has a record because its key is written later.
    pub fn is_read(&self) -> bool {
        self.shape == ReplyShape::Single && matches!(self.branch.then[..], [Command::Get(_)])
    }

    fn kind(&self, map: &TtlMap) -> RequestKind {
        if map.cluster_version() == ClusterVersion::V1 {
            return version_1::kind(self, map);
        }

        // A former owner may have the same name as the present one, but not the same fencing token.
        let is_owner = |lock, owner| map.is_lock_owner(lock, owner) && self.check_fence(map).is_ok();

        match &self.branch.then[..] {
            [Command::AcquireLock(lock)] if is_owner(&lock.key, &lock.owner) => RequestKind::LockUpkeep,
            [Command::ReleaseLock(lock)] if is_owner(&lock.key, &lock.owner) => RequestKind::LockUpkeep,
            _ if self.only_deletes() => RequestKind::Delete,
            _ => RequestKind::Ordinary,
        }
    }

    fn check_fence(&self, map: &TtlMap) -> Result<(), Rejection> {
        let Some(fence) = &self.fence else { return Ok(()) };

        let found = map.admit_string(KeyLocation::of(&fence.lock), Condition::None)?;
        let lock = found.as_ref().map(LockValue::of).transpose()?;
        fence.check(lock.map(|lock| lock.fence))
    }

    fn execute(&self, admission: Option<RecordAdmission>, map: &mut TtlMap) -> Result<Reply, Rejection> {
        self.check_fence(map)?;
        self.branch.execute(self.shape, self.request.as_deref().zip(admission), map)
    }

    /// Applies a read of a batch. If its result is too large for a record, the record makes the group refuse
    /// the batch's later writes of the key, so every copy can simply read the key again.
    fn apply_read(&self, request: &IdempotentRequest, map: &mut TtlMap) -> Result<Reply, Rejection> {
        match request.replay(map)? {
            Some(Reply::Stored(record)) if unstored_read(&record).is_some() => {
                return self.execute(None, map);
            }
            Some(stored) => return Ok(stored),
            None => {}
        }

        let admission = request.admit(RequestKind::Ordinary, map)?;
        let result = self.execute(None, map).unwrap_or_else(Reply::Rejected);
        if !is_final(&self.branch, &result) {
            return Ok(result);
        }

        let fitting = || request.fitting_record(admission, map.time_ms(), &result, map);
        let (record, reply) = match request.inherited_refusal(map).map_or_else(fitting, Err) {
            Ok(record) => (record.clone(), Reply::Stored(record)),
            Err(refusal) if refusal.is_transient() => return Err(refusal),
            Err(refusal) => (request.marker(admission, map.time_ms(), refusal), result),
        };
        request.store(&record, map);
        Ok(reply)
    }
}

/// Returns whether the client's request ends with this result, so that it must be stored.
fn is_final(branch: &Branch, result: &Reply) -> bool {
    let waits_for_lock = matches!(&branch.then[..], [Command::AcquireLock(lock)] if lock.waits);
    let is_transient = |reply: &Reply| match reply {
        Reply::Rejected(rejection) => rejection.is_transient(),
        // `AcquireLock` replies with `Found` if it does not get the lock.
        Reply::Found(None) if mutant!(UnstoredReservedRefusal) => true,
        Reply::Found(_) => waits_for_lock,
        _ => false,
    };
    match result {
        Reply::Branched { replies, .. } => replies.is_empty() || !replies.iter().all(is_transient),
        other => !is_transient(other),
    }
}

impl ReplicatedCommand for Guarded {
    const TAG: u8 = 37;
    const NAME: &str = "guarded";
    const KEYED: bool = false;

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [self.fence.as_ref().map(|fence| (&fence.lock, Access::Reads)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let Some(request) = &self.request else { return self.execute(None, map) };
        if self.is_read() && map.cluster_version().has(Gate::UNRECORDED_READS) {
            return self.apply_read(request, map);
        }
        if let Some(stored) = request.replay(map)? {
            return Ok(stored);
        }

        let admission = request.admit(self.kind(map), map)?;
        let result = match request.inherited_refusal(map) {
            Some(refusal) => Reply::Rejected(refusal),
            None => self.execute(Some(admission), map).unwrap_or_else(Reply::Rejected),
        };
        if !is_final(&self.branch, &result) {
            return Ok(result);
        }

        let (record, reply) = request.record_of(admission, map.time_ms(), result, map);
        request.store(&record, map);
        Ok(reply)
    }
}

impl CommandCodec for Guarded {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.request, &self.fence, self.shape));
        self.branch.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (request, fence, shape) = input.value()?;
        Ok(Self { request, fence, shape, branch: Branch::read(input)? })
    }
}

/// Store the result of an idempotent request whose keys are in several groups.
///
/// A *share* is the part of a cross-group transaction that belongs to one group. This command is the last
/// one in the share of the group that stores the record, and that share is prepared after all others. The
/// record thus commits with the writes, and has the versions that the keys really get. If the request
/// already has a record, the share is rejected with [`Rejection::VersionMismatch`].
///
/// The reply is [`Reply::Stored`]. It is [`Reply::Done`] if the result was too large, so that the record
/// only says that the request was executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreResult {
    /// The identity of the request.
    pub request: Box<IdempotentRequest>,
    /// See [`Guarded::only_deletes`].
    pub only_deletes: bool,
    /// The result without the replies of this share. See [`super::IdempotencyRecord::result`].
    pub result: Box<Reply>,
    /// The time of the execution, on the same clock as the times in `result`. `None` means this group's
    /// current time.
    pub time_ms: Option<GroupTime>,
    /// Where the replies to the other commands of this share belong in `result`, in ascending order.
    pub positions: Vec<usize>,
}

/// A [`StoreResult`] that may be executed, once the other commands of its share have been.
pub(super) struct AdmittedResult<'a> {
    store: &'a StoreResult,
    admission: RecordAdmission,
}

impl StoreResult {
    /// Checks that the transaction may run, before it changes anything.
    pub(super) fn admit(&self, map: &TtlMap) -> Result<AdmittedResult<'_>, Rejection> {
        if self.request.find(map)?.is_some() {
            return Err(Rejection::VersionMismatch { current: None });
        }

        let kind = if self.only_deletes { RequestKind::Delete } else { RequestKind::Ordinary };
        Ok(AdmittedResult { store: self, admission: self.request.admit(kind, map)? })
    }
}

impl AdmittedResult<'_> {
    /// Returns the result with `own`, the replies to the other commands of this share, and its time.
    fn complete(&self, own: &[Reply], map: &TtlMap) -> (Reply, GroupTime) {
        let StoreResult { result, time_ms, positions, .. } = self.store;
        let time_ms = time_ms.unwrap_or(map.time_ms());

        // Each group has its own clock, so the times in this share's replies are converted to that of the
        // result.
        let mut result = (**result).clone();
        if let Reply::Branched { replies, .. } = &mut result {
            let by_ms = time_ms.ms_ahead_of(map.time_ms());
            for (&position, reply) in positions.iter().zip(own) {
                replies.insert(position.min(replies.len()), reply.clone().shifted(by_ms));
            }
        }
        (result, time_ms)
    }

    /// Checks that [`Self::store`] would store the whole result.
    pub(super) fn check_fits(&self, own: &[Reply], map: &TtlMap) -> Result<(), Rejection> {
        match self.complete(own, map) {
            // The coordinator sends this in place of a result that is too large already.
            (Reply::Rejected(refusal @ Rejection::ReadNotStored { .. }), _) => Err(refusal),
            (result, time_ms) => {
                self.store.request.fitting_record(self.admission, time_ms, &result, map).map(drop)
            }
        }
    }

    /// Completes the result and stores it. Returns the command's reply. A prepare passes its `scratch` map,
    /// which then gets the record.
    pub(super) fn store(self, own: &[Reply], map: &mut TtlMap, scratch: Option<&mut TtlMap>) -> Reply {
        let request = &self.store.request;
        let (result, time_ms) = self.complete(own, map);
        let is_marker = result == Reply::Rejected(Rejection::ResultNotStored);

        let (record, reply) = request.record_of(self.admission, time_ms, result, map);
        request.store(&record, scratch.unwrap_or(map));
        if matches!(reply, Reply::Stored(_)) && !is_marker { reply } else { Reply::Done }
    }
}

impl ReplicatedCommand for StoreResult {
    const TAG: u8 = 42;
    const NAME: &str = "store-result";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.request.record_key, Access::Writes)), None]
    }

    fn bytes(&self) -> usize {
        self.result.data_bytes()
    }

    /// A transaction splits its last command off, and uses [`Self::admit`] instead.
    fn apply(&self, _: &mut TtlMap) -> Result<Reply, Rejection> {
        Err(Rejection::InvalidArgument("store-result must be the last command of a transaction".into()))
    }
}

impl CommandCodec for StoreResult {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.request, self.only_deletes, self.time_ms, &self.positions));
        put_reply(out, &self.result);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (request, only_deletes, time_ms, positions) = input.value()?;
        Ok(Self { request, only_deletes, result: Box::new(reply(input)?), time_ms, positions })
    }
}
