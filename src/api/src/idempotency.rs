//! Idempotent writes: a client may send any number of copies of a request with the same idempotency key,
//! and it is executed at most once (`docs/design/idempotency.md`).
//!
//! The group stores the result of the first copy in an *idempotency record*, and returns it to the later
//! copies. The HTTP and Redis front ends both call `IdempotencyKey::wrap` to convert a command into an
//! idempotent one, and `ReplyShape::unwrap` to convert the reply back.

use bytes::Bytes;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{put_bytes, put_value};
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_primitives::limits::IDEMPOTENCY_TTL_MS;
use quorate_primitives::time::{ClusterTime, GroupTime};
use quorate_state::command::{
    Append, Branch, Command, Fence, IdempotencyRecord, Idempotent, IdempotentRequest, Rejection, Reply, Txn,
};
use sha2::{Digest, Sha256};

use crate::error::{Error, ErrorKind, Result};

/// Identifies a request across its copies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The id of the caller's user, which scopes the idempotency key. That of `default` is 0.
    pub caller: u64,
    /// The idempotency key chosen by the caller.
    pub name: Vec<u8>,
    /// The cluster time (the meta group's replicated clock) at which the request stops being valid, in ms,
    /// if the client has stated one.
    pub valid_until_ms: Option<ClusterTime>,
    /// The arguments as the client sent them. They are set if a retry of the same arguments may be
    /// converted to a different command, with a new seed, timestamp or TTL. The arguments then identify the
    /// request instead of the command.
    pub arguments: Option<Vec<Bytes>>,
    /// Set if this copy must not be executed, for example because of a rate limit. It gets the stored result
    /// if there is one, and otherwise this error.
    pub refusal: Option<Error>,
}

/// The kind of command that an [`Idempotent`] stands for, which determines the form of its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyShape {
    /// A command on its own.
    Single,
    /// A [`Txn`].
    Txn,
    /// A [`Branch`], which compares keys and then executes one of two lists of commands.
    Branch,
}

/// The reply to a command that was sent as an [`Idempotent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unwrapped {
    /// The reply to the command itself.
    pub reply: Reply,
    /// If the reply is stored in an idempotency record: the group that executed the command, and the time
    /// on that group's replicated clock (ms) at which it did.
    pub stored_at: Option<(GroupId, GroupTime)>,
}

impl IdempotencyKey {
    /// Returns the command that executes `command` at most once, and only while the fencing token `fence`
    /// is current. `position` is the command's index if it is part of a batch.
    ///
    /// The node must still fill in the record's TTL, memory budget and group in the
    /// [request](IdempotentRequest).
    ///
    /// # Errors
    /// If the command has no key.
    pub fn wrap(
        &self,
        command: Command,
        fence: Option<&Fence>,
        position: Option<usize>,
    ) -> Result<(Idempotent, ReplyShape)> {
        let no_key = "an idempotent request must operate on at least one key";
        let first = command.key().ok_or_else(|| Error::not_applied(ErrorKind::BadRequest, no_key))?;
        let record_key = self.record_key(first, position);

        // Every command is expressed as a branch, and `ReplyShape::unwrap` undoes that for the reply.
        let (branch, shape) = match command {
            Command::Branch(branch) => (branch, ReplyShape::Branch),
            Command::Txn(Txn { watched: compared, commands: then, .. }) => {
                (Branch { compared, then, otherwise: Vec::new() }, ReplyShape::Txn)
            }
            single => (
                Branch { compared: Vec::new(), then: vec![single], otherwise: Vec::new() },
                ReplyShape::Single,
            ),
        };

        let request = Box::new(IdempotentRequest {
            record_key,
            digest: self.digest_of(&branch, shape, fence),
            valid_until_ms: self.valid_until_ms,
            ttl_ms: IDEMPOTENCY_TTL_MS,
            budget_bytes: 0,
            group: 0,
        });
        let fence = fence.cloned().map(Box::new);
        Ok((Idempotent { request, fence, follows: None, waits_for_lock: false, branch }, shape))
    }

    /// Returns the key of the record, for a request whose first key is `first`. Each write of a batch has its
    /// own record, whose key depends on its `position`.
    pub fn record_key(&self, first: &Key, position: Option<usize>) -> Key {
        // The owner is a small number in the record's key, below `IDEMPOTENCY_RECORDS`, the bit that marks
        // the namespaces of records. Each owner has its own share of the memory budget for records. Users
        // whose ids map to the same owner have one share in common. Owner 0 is the user `default`, as in a
        // cluster without tokens.
        let owner = match self.caller {
            0 => 0,
            caller => 1 + (caller % u64::from(IDEMPOTENCY_RECORDS - 1)) as u16,
        };

        let mut name = Vec::with_capacity(24 + self.name.len());
        put_value(&mut name, &(self.caller, first.namespace(), position));
        name.extend_from_slice(&self.name);
        first.idempotency_record(owner, &hash(&name))
    }

    /// Returns a digest of what the client has sent. It must not depend on the node that has received it.
    fn digest_of(&self, branch: &Branch, shape: ReplyShape, fence: Option<&Fence>) -> [u8; 16] {
        let mut encoded = Vec::with_capacity(128);
        put_value(&mut encoded, &(shape as u8, self.valid_until_ms, fence));

        if let Some(arguments) = &self.arguments {
            for argument in arguments {
                put_bytes(&mut encoded, argument);
            }
            return hash(&encoded);
        }

        put_value(&mut encoded, &(&branch.compared, branch.then.len()));
        for command in branch.then.iter().chain(&branch.otherwise) {
            match command {
                // Omit the length limit. It is a setting of the node, so it could differ between copies.
                Command::Append(append) => {
                    Command::Append(Append { len_max: 0, ..append.clone() }).put(&mut encoded);
                }
                other => other.put(&mut encoded),
            }
        }
        hash(&encoded)
    }
}

/// Returns the first half of the SHA-256 digest, which is enough to rule out a collision.
fn hash(bytes: &[u8]) -> [u8; 16] {
    let digest = Sha256::digest(bytes);
    std::array::from_fn(|at| digest[at])
}

impl ReplyShape {
    /// Converts the reply to an [`Idempotent`] to the reply to the command that it stands for.
    ///
    /// # Errors
    /// `internal`, if the record is malformed.
    pub fn unwrap(self, reply: Reply) -> Result<Unwrapped> {
        let (result, stored_at) = match reply {
            Reply::Stored(encoded) => {
                let record = IdempotencyRecord::decode(encoded).map_err(|error| {
                    Error::internal(format!("an idempotency record is malformed: {error}"))
                })?;
                (record.result, Some((record.group, record.time_ms)))
            }
            unstored => (unstored, None),
        };

        let reply = match (self, result) {
            (Self::Txn, Reply::Branched { succeeded: false, .. }) => {
                Reply::Rejected(Rejection::VersionMismatch { current: None })
            }
            (Self::Txn, Reply::Branched { replies, .. }) => Reply::Many(replies),
            (Self::Single, Reply::Branched { mut replies, .. }) if !replies.is_empty() => {
                replies.swap_remove(0)
            }
            (_, result) => result,
        };
        Ok(Unwrapped { reply, stored_at })
    }
}

/// Returns the error for a rejection that only an idempotent request can get, or `None` for any other.
pub fn idempotency_error(rejection: &Rejection) -> Option<Error> {
    let detail = || rejection.to_string();
    Some(match rejection {
        Rejection::IdempotencyKeyReused => Error::not_applied(ErrorKind::InvalidValue, detail()),
        Rejection::IdempotencyBudgetFull { retry_after_ms, .. } => {
            Error::not_applied(ErrorKind::QueueFull, detail()).retry_after_ms(*retry_after_ms)
        }
        Rejection::EarlierWriteNotStored => Error::not_applied(ErrorKind::Timeout, detail()),
        // The outcome is unknown, because an earlier copy may have been applied, although this one was not.
        Rejection::RequestExpired => Error::unknown(ErrorKind::RequestExpired, detail()),
        Rejection::ResultNotStored => Error::unknown(ErrorKind::TooLarge, detail()),
        _ => return None,
    })
}

#[cfg(test)]
mod capacity_tests;
