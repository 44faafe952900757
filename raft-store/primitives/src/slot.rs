//! Hash slots: CRC16 (XMODEM) of a key or of its `{hash tag}`, modulo 16384, exactly as Redis Cluster
//! does (Redis Cluster specification, "Key distribution model" and "Hash tags").

use std::sync::LazyLock;

use crc::{CRC_16_XMODEM, Crc, Table};
use memchr::memchr;

/// Number of slots of a cluster.
pub const SLOTS: u16 = 16_384;

/// One hash slot, below [`SLOTS`].
pub type Slot = u16;

/// Returns the slot of a user key (without its namespace).
pub fn slot_of(key: &[u8]) -> Slot {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS
}

/// Returns a hash tag that maps to this slot. Every slot has such a tag of two bytes.
pub(crate) fn tag_of(slot: Slot) -> [u8; 2] {
    static TAGS: LazyLock<Box<[[u8; 2]]>> = LazyLock::new(|| {
        let mut tags = vec![[0; 2]; SLOTS.into()];
        let all = (0..=u16::MAX).map(u16::to_be_bytes);
        for tag in all.filter(|tag| !tag.contains(&b'}')) {
            tags[usize::from(crc16(&tag) % SLOTS)] = tag;
        }
        tags.into()
    });
    TAGS[usize::from(slot)]
}

/// Returns the one slot of all keys with this prefix, if the prefix contains their hash tag. Otherwise
/// returns `None`: the keys may be in any slot.
pub fn slot_of_prefix(prefix: &[u8]) -> Option<Slot> {
    hash_tag(prefix).map(|tag| crc16(tag) % SLOTS)
}

/// Returns the bytes between the first `{` and the first `}` after it, if there are any.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = memchr(b'{', key)? + 1;
    let len = memchr(b'}', &key[open..])?;
    (len > 0).then(|| &key[open..open + len])
}

fn crc16(bytes: &[u8]) -> u16 {
    // With 16 tables, the crate processes 16 bytes in each step.
    static CRC: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

    CRC.checksum(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_a_tag() {
        assert!((0..SLOTS).all(|slot| slot_of(&[b"{", &tag_of(slot)[..], b"}x"].concat()) == slot));
    }

    #[test]
    fn crc_matches_specification() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b""), 0);
    }

    /// Computes the CRC bit by bit, as the polynomial defines it.
    fn crc16_by_bit(bytes: &[u8]) -> u16 {
        let bits = bytes.iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1));
        bits.fold(0, |crc, bit| (crc << 1) ^ (0x1021 * ((crc >> 15) ^ u16::from(bit))))
    }

    #[test]
    fn sliced_crc_matches_bitwise_crc() {
        let bytes: Vec<u8> = (0..200u32).map(|n| (n * n * 37 + 11 * n) as u8).collect();
        for len in 0..=bytes.len() {
            assert_eq!(crc16(&bytes[..len]), crc16_by_bit(&bytes[..len]), "{len} bytes");
        }
    }

    #[test]
    fn prefix_with_complete_tag_determines_slot() {
        assert_eq!(slot_of_prefix(b"a{bar}"), Some(slot_of(b"a{bar}b{zap}")));
        for open in [&b""[..], b"bar", b"{bar", b"{}", b"{}{bar}", b"}bar{"] {
            assert_eq!(slot_of_prefix(open), None);
        }
    }

    #[test]
    fn only_the_first_non_empty_tag_counts() {
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"foo{{bar}}zap"), crc16(b"{bar") % SLOTS);
        assert_eq!(slot_of(b"foo{bar}{zap}"), crc16(b"bar") % SLOTS);
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") % SLOTS);
    }
}
