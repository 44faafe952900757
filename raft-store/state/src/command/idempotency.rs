//! `idempotent` and `store-result`: writes that take effect at most once, even if the client sends them
//! several times (`docs/design/idempotency.md`). Each arrival of a request with the same idempotency key is
//! called a *copy*.
//!
//! The first copy executes the write, and stores the result as an *idempotency record*. Every later copy
//! gets that result, and changes nothing. The write and its record take effect atomically: `idempotent`
//! does both in one log entry, and `store-result` adds the record to a cross-group transaction.

use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;

use super::{
    Access, Branch, Command, CommandCodec, Condition, Fence, IdempotentRequest, LockValue, Rejection,
    ReplicatedCommand, Reply, put_reply, reply,
};
use crate::map::{KeyLocation, TtlMap};

/// Execute a branch (an atomic if-then-else on keys) at most once per idempotency key.
///
/// The reply is [`Reply::Stored`] if the request has a record, whether from this copy or from an earlier
/// one. A rejection that depends on the data, such as a failed condition or a stale fencing token, is
/// stored like a success.
///
/// Any other reply describes only this copy:
/// - [`Rejection::IdempotencyKeyReused`], [`Rejection::RequestExpired`], or a
///   [transient](Rejection::is_transient) rejection. Nothing has changed.
/// - A [`Reply::Branched`] that has changed nothing, because all commands were rejected transiently, or
///   because the client [waits for a lock](Self::waits_for_lock).
/// - A [`Reply::Branched`] that is too large to be stored. Later copies get [`Rejection::ResultNotStored`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Idempotent {
    /// The identity of the request. The boxes in this type keep every [`Command`] small.
    pub request: Box<IdempotentRequest>,
    /// A distributed lock, and the fencing token that it must still have. Otherwise neither branch is
    /// executed.
    pub fence: Option<Box<Fence>>,
    /// In a batch, the key of the idempotency record of the previous write to the same key. This write runs
    /// only if that record exists. Otherwise a retry of the batch would execute the earlier write after
    /// this one.
    pub follows: Option<Box<Key>>,
    /// Whether the client's node tries again if the branch finds a distributed lock taken. That result is
    /// then not stored, so that the next attempt can still succeed. The node clears this flag for its last
    /// attempt.
    pub waits_for_lock: bool,
    /// The commands to execute.
    pub branch: Branch,
}

impl Idempotent {
    /// Returns whether the request only deletes keys or releases locks. A part of the memory budget for
    /// idempotency records is reserved for such requests, so that they still succeed when others are
    /// refused.
    pub fn only_deletes(&self) -> bool {
        let mut commands = self.branch.then.iter().chain(&self.branch.otherwise);
        commands.all(|command| matches!(command, Command::Delete(_) | Command::ReleaseLock(_)))
    }

    /// Returns whether the record may use the reserved part of the memory budget. Besides the requests of
    /// `only_deletes`, the renewal of a lock may.
    fn uses_reserve(&self, map: &TtlMap) -> bool {
        match &self.branch.then[..] {
            [Command::AcquireLock(lock)] => lock.is_renewal(map),
            _ => self.only_deletes(),
        }
    }

    /// Checks the fencing token, and applies the branch.
    fn execute(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if let Some(fence) = &self.fence {
            let found = map.admit_string(KeyLocation::of(&fence.lock), Condition::None)?;
            let lock = found.as_ref().map(LockValue::of).transpose()?;
            fence.check(lock.map(|lock| lock.fence))?;
        }

        self.branch.apply(map)
    }

    /// Returns whether the client's request ends with this result, so that it must be stored.
    fn is_final(&self, result: &Reply) -> bool {
        let is_transient = |reply: &Reply| match reply {
            Reply::Rejected(rejection) => rejection.is_transient(),
            // `AcquireLock` replies with `Found` if another owner has the lock.
            Reply::Found(_) => self.waits_for_lock,
            _ => false,
        };
        match result {
            Reply::Branched { replies, .. } => replies.is_empty() || !replies.iter().all(is_transient),
            other => !is_transient(other),
        }
    }
}

impl ReplicatedCommand for Idempotent {
    const TAG: u8 = 37;
    const NAME: &str = "idempotent";
    const KEYED: bool = false;

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [self.fence.as_ref().map(|fence| (&fence.lock, Access::Reads)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if let Some(stored) = self.request.replay(map)? {
            return Ok(stored);
        }

        self.request.admit(self.uses_reserve(map), map)?;
        if let Some(earlier) = &self.follows
            && map.admit(KeyLocation::of(earlier), Condition::None)?.is_none()
        {
            return Err(Rejection::EarlierWriteNotStored);
        }

        let result = self.execute(map).unwrap_or_else(Reply::Rejected);
        if !self.is_final(&result) {
            return Ok(result);
        }
        Ok(self.request.store(map.time_ms(), result, map))
    }
}

impl CommandCodec for Idempotent {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.request, &self.fence, &self.follows, self.waits_for_lock));
        self.branch.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (request, fence, follows, waits_for_lock) = input.value()?;
        Ok(Self { request, fence, follows, waits_for_lock, branch: Branch::read(input)? })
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
    /// Whether the record may use the reserved part of the memory budget; see [`Idempotent::only_deletes`].
    pub uses_reserve: bool,
    /// The result without the replies of this share. See [`super::IdempotencyRecord::result`].
    pub result: Box<Reply>,
    /// The time of the execution in ms, on the same clock as the times in `result`. `None` means the
    /// current group time, which is this group's replicated clock.
    pub time_ms: Option<GroupTime>,
    /// Where the replies to the other commands of this share belong in `result`, in ascending order.
    pub positions: Vec<usize>,
}

impl StoreResult {
    /// Checks that the transaction may run, before it changes anything.
    pub(super) fn check(&self, map: &TtlMap) -> Result<(), Rejection> {
        if self.request.find(map)?.is_some() {
            return Err(Rejection::VersionMismatch { current: None });
        }
        self.request.admit(self.uses_reserve, map)
    }

    /// Returns a copy of this command whose result is complete. `own` are the replies to the other commands
    /// of this share, which were executed at group time `now_ms`.
    pub(super) fn completed(&self, own: &[Reply], now_ms: GroupTime) -> Command {
        let mut completed = Self { positions: Vec::new(), ..self.clone() };

        if let Reply::Branched { replies, .. } = &mut *completed.result {
            // Each group has its own clock, so the times in this share's replies are converted to that of
            // `result`.
            let by_ms = self.time_ms.unwrap_or(now_ms).ms_ahead_of(now_ms);
            for (&position, reply) in self.positions.iter().zip(own) {
                replies.insert(position.min(replies.len()), reply.clone().shifted(by_ms));
            }
        }
        Command::StoreResult(completed)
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

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.check_owner(self.request.record_key.slot())?;

        let time_ms = self.time_ms.unwrap_or(map.time_ms());
        let is_marker = *self.result == Reply::Rejected(Rejection::ResultNotStored);
        Ok(match self.request.store(time_ms, (*self.result).clone(), map) {
            stored @ Reply::Stored(_) if !is_marker => stored,
            _ => Reply::Done,
        })
    }
}

impl CommandCodec for StoreResult {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.request, self.uses_reserve, self.time_ms, &self.positions));
        put_reply(out, &self.result);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (request, uses_reserve, time_ms, positions) = input.value()?;
        Ok(Self { request, uses_reserve, result: Box::new(reply(input)?), time_ms, positions })
    }
}
