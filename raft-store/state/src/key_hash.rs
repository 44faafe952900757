//! The fixed key hash that orders the entries of a slot: the upper half of SipHash-1-3, keyed by the
//! namespace (Aumasson and Bernstein, "SipHash: a fast short-input PRF", 2012, with the round counts that
//! Rust's and Ruby's hash tables use).
//!
//! The hash is part of the snapshot format, because snapshots store entries in hash order. A CRC would do for
//! random keys, but not against hash flooding: a client can trivially generate many keys with the same CRC.
//! Here each additional 32-bit collision costs about 2³² attempts.

use bytes::BytesMut;
use quorate_primitives::key::{Key, NamespaceId, has_records};
use quorate_primitives::slot::{Slot, slot_of};
use siphasher::sip::SipHasher13;

/// The hash of a key, which determines its position in its slot. Keys with equal hashes are ordered by key.
pub(crate) type KeyHash = u32;

/// A borrowed key, ordered as [`Key`] is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRef<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) user_key: &'a [u8],
}

impl<'a> KeyRef<'a> {
    /// A key that comes before all other keys with the same hash.
    pub(crate) const FIRST: Self = Self { namespace: 0, user_key: &[] };

    /// Wraps a field or member name of a collection for hashing. Unlike a key, it may have any length.
    pub(crate) fn of_name(name: &'a [u8]) -> Self {
        Self { namespace: 0, user_key: name }
    }

    /// Returns the namespace.
    pub fn namespace(&self) -> NamespaceId {
        self.namespace
    }

    /// Returns whether this is the key of an idempotency record.
    #[inline]
    pub(crate) fn is_record(&self) -> bool {
        has_records(self.namespace)
    }

    /// Returns the key's bytes as the client gave them, without the namespace.
    pub fn user_key(&self) -> &'a [u8] {
        self.user_key
    }

    /// Returns the same slot as [`Key::slot`].
    pub fn slot(&self) -> Slot {
        slot_of(self.user_key)
    }

    pub(crate) fn to_key(self) -> Key {
        Key::new(self.namespace, self.user_key).expect("a stored key has a valid length")
    }

    /// Copies the key, which is in `slot`. A long key is allocated from `buffer`, so that many keys can
    /// share one allocation. `buffer` must be empty.
    pub(crate) fn to_key_in(self, slot: Slot, buffer: &mut BytesMut) -> Key {
        Key::copy_of(self.namespace, self.user_key, slot, |parts| {
            for part in parts.iter() {
                buffer.extend_from_slice(part);
            }
            buffer.split().freeze()
        })
    }
}

/// The location of a key in a map: its slot and hash.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyLocation<'a> {
    pub(crate) slot: Slot,
    pub(crate) hash: KeyHash,
    pub(crate) key: KeyRef<'a>,
}

impl<'a> KeyLocation<'a> {
    #[inline]
    pub(crate) fn of(key: &'a Key) -> Self {
        let borrowed = key.into();
        Self { slot: key.slot(), hash: hash_of(borrowed), key: borrowed }
    }
}

impl<'a> From<KeyRef<'a>> for KeyLocation<'a> {
    fn from(key: KeyRef<'a>) -> Self {
        Self { slot: key.slot(), hash: hash_of(key), key }
    }
}

impl<'a> From<&'a Key> for KeyRef<'a> {
    #[inline]
    fn from(key: &'a Key) -> Self {
        Self { namespace: key.namespace(), user_key: key.user_key() }
    }
}

pub(crate) fn hash_of(key: KeyRef<'_>) -> KeyHash {
    let hash = (siphash13(key.namespace.into(), key.user_key) >> 32) as u32;
    // Tests have few keys, so weaken the hash to provoke collisions, both of the whole hash and of its
    // upper 16 bits, by which the map first searches for a key.
    if cfg!(test) { hash & 0xc000_0003 } else { hash }
}

fn siphash13(key: u64, bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(key, 0).hash(bytes)
}

#[cfg(test)]
mod tests {
    use std::hash::Hasher as _;

    use super::*;

    /// Rust's own hasher computes the same function today, but does not promise to keep it.
    #[test]
    fn is_siphash_1_3() {
        for len in 0..40u8 {
            let bytes: Vec<u8> = (0..len).collect();
            let mut std = std::hash::DefaultHasher::new();
            std.write(&bytes);
            assert_eq!(siphash13(0, &bytes), std.finish(), "{len} bytes");
        }
    }

    /// Snapshots are ordered by this hash, so changing it requires a new format version.
    #[test]
    fn hash_values_are_stable() {
        let hashes = [(0, &b"k"[..]), (0, b"user:1000"), (7, b"a key longer than eight bytes")];
        let hashes = hashes.map(|(namespace, key)| siphash13(namespace, key));
        assert_eq!(hashes, [0x3420_63e1_1d6c_3cad, 0x887d_7c14_b4f1_2be0, 0x724d_2ce1_0d16_5eb8]);
    }
}
