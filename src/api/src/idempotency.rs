//! Idempotency keys: a client may send any number of copies of a request with the same key, and it is
//! executed at most once (`docs/design/retries.md#idempotent-writes`).
//!
//! This module turns what a client has sent into the identity of a request, for both front ends. That
//! identity must be the same in every copy. It therefore contains nothing that a node looks up or that can
//! change between two copies, such as a setting, a stored value or the number of a named namespace.

use quorate_primitives::codec::put_value;
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_primitives::time::ClusterTime;
use quorate_state::command::{IdempotentRequest, Rejection};
use sha2::{Digest, Sha256};

use crate::error::{Error, ErrorKind};

/// Identifies a request across its copies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The id of the caller's user, which scopes the idempotency key. That of `default` is 0.
    pub caller: u64,
    /// The idempotency key chosen by the caller.
    pub name: Vec<u8>,
    /// The time at which the request stops being valid, if the client has stated one.
    pub valid_until: Option<ClusterTime>,
}

/// Where an idempotency key is recognised. In another scope, the same key names another request.
#[derive(Debug, Clone, Copy)]
pub struct RecordScope<'a> {
    /// The namespace of `first_key`, as the client has named it. A namespace that is deleted and created
    /// again gets another number, but a late copy must still find its record.
    pub namespace: &'a str,
    /// The request's first key. Only its slot matters, in which the record is stored.
    pub first_key: &'a Key,
    /// For an operation of a batch, its index there.
    pub position: Option<usize>,
}

impl IdempotencyKey {
    /// Returns the request that this key names in `scope`. `sent` is any unambiguous encoding of what the
    /// client has sent, by which the group detects that the key is used for a different request.
    pub fn request(&self, scope: RecordScope<'_>, sent: &[u8]) -> Box<IdempotentRequest> {
        let stated_ms = self.valid_until.map_or([0; 8], |time| time.as_ms().to_le_bytes());
        let digest = hash(&[&stated_ms, sent]);
        Box::new(IdempotentRequest::new(self.record_key(scope), digest, self.valid_until))
    }

    /// Returns the key of the record that this key names in `scope`.
    pub fn record_key(&self, scope: RecordScope<'_>) -> Key {
        // The owner is a small number in the record's key, below `IDEMPOTENCY_RECORDS`, the bit that marks
        // the namespaces of records. Each owner has its own share of the memory budget for records. Users
        // whose ids map to the same owner have one share in common. Owner 0 is the user `default`, as in a
        // cluster without tokens.
        let owner = match self.caller {
            0 => 0,
            caller => 1 + (caller % u64::from(IDEMPOTENCY_RECORDS - 1)) as u16,
        };

        let mut prefix = Vec::with_capacity(24 + scope.namespace.len());
        put_value(&mut prefix, &(self.caller, scope.namespace, scope.position));
        scope.first_key.idempotency_record(owner, &hash(&[&prefix, &self.name]))
    }
}

/// Returns the first half of the SHA-256 digest of the parts, which is enough to rule out a collision.
fn hash(parts: &[&[u8]]) -> [u8; 16] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }

    let digest = hasher.finalize();
    std::array::from_fn(|at| digest[at])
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
        Rejection::ReadNotStored { .. } => Error::not_applied(ErrorKind::TooLarge, detail()),
        Rejection::Skipped => Error::not_applied(ErrorKind::Conflict, detail()),
        // The outcome is unknown, because an earlier copy may have been applied, although this one was not.
        Rejection::RequestExpired { .. } => Error::unknown(ErrorKind::RequestExpired, detail()),
        Rejection::ResultNotStored => Error::unknown(ErrorKind::TooLarge, detail()),
        _ => return None,
    })
}

#[cfg(test)]
mod capacity_tests;
