//! Stored keys: a two-byte namespace ID followed by the user's key.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::KEY_BYTES_MAX;
use crate::slot::{Slot, slot_of, tag_of};

/// A namespace ID; 0 is `default`.
pub type NamespaceId = u16;

/// The namespace that always exists.
pub const DEFAULT_NAMESPACE: NamespaceId = 0;

/// The number of numbered namespaces, which are the Redis databases. Number 0 is the default namespace. Each
/// exists as soon as it is used.
pub const NUMBERED_NAMESPACES: NamespaceId = 1024;

/// The bit that marks an internal namespace of fill leases. A fill lease is the exclusive right to fetch
/// one missing key from the origin. No other namespace has this bit.
pub const FILL_LEASES: NamespaceId = 1 << 15;
/// The bit that marks an internal namespace of stored replies to idempotent requests. All namespace IDs from
/// this value up are reserved for the server.
pub const IDEMPOTENCY_RECORDS: NamespaceId = 1 << 14;

/// Returns whether a namespace contains idempotency records. The meta group's internal namespaces have the
/// bit [`IDEMPOTENCY_RECORDS`] too, but also the bit [`FILL_LEASES`].
#[inline]
pub fn has_records(namespace: NamespaceId) -> bool {
    namespace & (IDEMPOTENCY_RECORDS | FILL_LEASES) == IDEMPOTENCY_RECORDS
}

/// The prefix of every lock's key. Other keys may have it too.
pub const LOCK_PREFIX: &[u8] = b"lock:";

/// Returns `false` if these bytes certainly contain no key of a lock. For encoded commands, this is much
/// faster than decoding them.
pub fn may_contain_lock(encoded: &[u8]) -> bool {
    memchr::memmem::find(encoded, LOCK_PREFIX).is_some()
}

/// The length of the namespace ID with which a stored key begins.
pub const NAMESPACE_BYTES: usize = size_of::<NamespaceId>();

/// The reason why a key is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key has more than [`KEY_BYTES_MAX`] bytes.
    #[error("key of {0} bytes exceeds the limit of {KEY_BYTES_MAX} bytes; use a shorter key")]
    TooLong(usize),
    /// Stored or received bytes are too short to hold a namespace.
    #[error("a stored key has no namespace prefix")]
    Malformed,
    /// The name of a lock is empty.
    #[error("a lock needs a name")]
    UnnamedLock,
}

/// The longest stored key that needs no allocation. At this length, `Stored::Inline` is as large as
/// `Stored::Shared`.
const INLINE_BYTES_MAX: usize = 36;

/// A namespace and a user key, ordered by namespace first.
#[derive(Clone)]
pub struct Key(Stored);

/// The bytes of a key: inline if they are short, and otherwise in a reference-counted buffer. The slot is
/// stored too, because every layer of a request needs it.
#[derive(Clone)]
enum Stored {
    Inline { slot: Slot, len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Shared { slot: Slot, bytes: Bytes },
}

impl Key {
    /// Validates a user key and copies it. A long one gets an allocation of exactly the required size.
    ///
    /// # Errors
    ///
    /// [`KeyError::TooLong`] if the user key exceeds [`KEY_BYTES_MAX`].
    #[inline]
    pub fn new(namespace: NamespaceId, user_key: &[u8]) -> Result<Self, KeyError> {
        check_user_key(user_key)?;
        Ok(Self::copy_of(namespace, user_key, slot_of(user_key), |parts| parts.concat().into()))
    }

    /// Copies a valid user key that is in `slot`. If the key is too long to be stored inline, `concatenate`
    /// joins the namespace ID and the user key in a buffer of the caller's choice.
    #[inline]
    pub fn copy_of(
        namespace: NamespaceId,
        user_key: &[u8],
        slot: Slot,
        concatenate: impl FnOnce([&[u8]; 2]) -> Bytes,
    ) -> Self {
        debug_assert_eq!(slot, slot_of(user_key));
        let len = NAMESPACE_BYTES + user_key.len();
        if len > INLINE_BYTES_MAX {
            return Self(Stored::Shared { slot, bytes: concatenate([&namespace.to_be_bytes(), user_key]) });
        }
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..NAMESPACE_BYTES].copy_from_slice(&namespace.to_be_bytes());
        bytes[NAMESPACE_BYTES..len].copy_from_slice(user_key);
        Self(Stored::Inline { slot, len: len as u8, bytes })
    }

    /// Reads the bytes that [`Key::as_bytes`] returned. A long key shares their buffer.
    ///
    /// # Errors
    ///
    /// [`KeyError::Malformed`] if the bytes are too short for a namespace id, and [`KeyError::TooLong`] if
    /// the user key exceeds [`KEY_BYTES_MAX`].
    #[inline]
    pub fn from_stored(bytes: Bytes) -> Result<Self, KeyError> {
        let (namespace, user_key) = bytes.split_first_chunk().ok_or(KeyError::Malformed)?;
        check_user_key(user_key)?;
        Ok(Self::copy_of(NamespaceId::from_be_bytes(*namespace), user_key, slot_of(user_key), |_| {
            bytes.clone()
        }))
    }

    /// Returns the key of a distributed lock.
    ///
    /// # Errors
    ///
    /// [`KeyError::UnnamedLock`] if the name is empty, and [`KeyError::TooLong`] if the name and the lock
    /// prefix exceed [`KEY_BYTES_MAX`].
    pub fn lock(namespace: NamespaceId, name: &[u8]) -> Result<Self, KeyError> {
        if name.is_empty() {
            return Err(KeyError::UnnamedLock);
        }
        Self::new(namespace, &[LOCK_PREFIX, name].concat())
    }

    /// Returns the internal key that stores this key's fill lease. Both are in the same slot.
    pub fn fill_lease(&self) -> Self {
        Self::copy_of(self.namespace() | FILL_LEASES, self.user_key(), self.slot(), |parts| {
            parts.concat().into()
        })
    }

    /// Returns the internal key that stores the reply to an idempotent request on this key. Both are in the
    /// same slot. `owner` stands for the requesting user, and is below [`IDEMPOTENCY_RECORDS`]. Each owner
    /// has an internal namespace of its own, so that the memory of its records can be counted.
    pub fn idempotency_record(&self, owner: NamespaceId, request: &[u8]) -> Self {
        // The hash tag in braces puts the record's key into the slot of this key.
        let user_key = [&b"{"[..], &tag_of(self.slot()), b"}", request].concat();
        Self::copy_of(owner | IDEMPOTENCY_RECORDS, &user_key, self.slot(), |parts| parts.concat().into())
    }

    /// Returns the stored form: the namespace ID followed by the user key.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Stored::Inline { len, bytes, .. } => &bytes[..usize::from(*len)],
            Stored::Shared { bytes, .. } => bytes,
        }
    }

    /// Returns the namespace.
    #[inline]
    pub fn namespace(&self) -> NamespaceId {
        NamespaceId::from_be_bytes([self.as_bytes()[0], self.as_bytes()[1]])
    }

    /// Returns the user key, without the namespace ID.
    #[inline]
    pub fn user_key(&self) -> &[u8] {
        &self.as_bytes()[NAMESPACE_BYTES..]
    }

    /// Returns the hash slot. It depends only on the user key, so it is the same in every namespace.
    #[inline]
    pub fn slot(&self) -> Slot {
        let (Stored::Inline { slot, .. } | Stored::Shared { slot, .. }) = self.0;
        slot
    }

    /// Returns the same key in memory of its own, so that it keeps no larger buffer alive.
    pub fn detached(&self) -> Self {
        Self::copy_of(self.namespace(), self.user_key(), self.slot(), |parts| parts.concat().into())
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

/// Checks that a user key is not too long. As in Redis, it may be empty.
///
/// # Errors
///
/// [`KeyError::TooLong`] if the user key exceeds [`KEY_BYTES_MAX`].
pub fn check_user_key(user_key: &[u8]) -> Result<(), KeyError> {
    if user_key.len() <= KEY_BYTES_MAX { Ok(()) } else { Err(KeyError::TooLong(user_key.len())) }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_stored(Bytes::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace(), self.user_key().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_length_is_validated_for_new_and_stored_keys() {
        // A stored key begins with its two-byte namespace.
        assert_eq!(Key::from_stored(Bytes::from_static(b"\0\0")), Ok(Key::new(0, b"").unwrap()));
        assert_eq!(Key::new(0, &[b'k'; KEY_BYTES_MAX + 1]), Err(KeyError::TooLong(KEY_BYTES_MAX + 1)));
        for short in [&b""[..], b"\0"] {
            assert_eq!(Key::from_stored(Bytes::copy_from_slice(short)), Err(KeyError::Malformed));
        }
        let longest = Key::new(7, &[b'k'; KEY_BYTES_MAX]).unwrap();
        let stored = Bytes::copy_from_slice(longest.as_bytes());
        assert_eq!(Key::from_stored(stored.clone()), Ok(longest));
        assert!(Key::from_stored([&stored[..], b"k"].concat().into()).is_err());
    }

    #[test]
    fn idempotency_record_shares_slot_with_key() {
        for name in [&b"a"[..], b"", b"{t}b", b"}{", b"{}x"] {
            let key = Key::new(3, name).unwrap();
            assert_eq!(key.idempotency_record(0, b"id").slot(), key.slot());
        }
    }

    #[test]
    fn slot_is_independent_of_namespace() {
        let a = Key::new(1, b"foo").unwrap();
        let b = Key::new(0x0102, b"foo").unwrap();
        assert_eq!((a.slot(), a.user_key()), (b.slot(), b.user_key()));
        assert_eq!(b.namespace(), 0x0102);
        assert!(a < b);
    }
}
