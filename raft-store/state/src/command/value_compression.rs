//! LZ4 value compression. The node that receives a write compresses the value, and the node that replies to a
//! client decompresses it. In between it stays compressed: in the log, in memory, in snapshots and between
//! nodes.
//!
//! ```text
//! length  u32   uncompressed length in bytes
//! block         in LZ4's block format
//! ```

use bytes::Bytes;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::{COMPRESSED_VALUE_BYTES_MAX, VALUE_BYTES_CEILING};

use super::{Branch, Command, CompareAndSet, Content, Guarded, Set, Txn};

/// A value is stored compressed only if that saves at least 1/N of its size.
const MIN_SAVING_DIVISOR: usize = 8;

/// Returns the size in bytes from which a namespace's values are compressed. `None` means never.
pub type CompressionThreshold<'a> = &'a dyn Fn(NamespaceId) -> Option<u64>;

pub(crate) fn compress(uncompressed: &[u8]) -> Bytes {
    lz4_flex::block::compress_prepend_size(uncompressed).into()
}

/// Returns a compressed value's original length from its prefix, without validating the data.
pub(crate) fn uncompressed_len(compressed: &[u8]) -> Result<usize, DecodeError> {
    let len = compressed.first_chunk().map(|len| u32::from_le_bytes(*len) as usize);
    len.filter(|len| *len <= VALUE_BYTES_CEILING).ok_or(DecodeError::Invalid("compressed value"))
}

pub(crate) fn decompress(compressed: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let len = uncompressed_len(compressed)?;
    let uncompressed = lz4_flex::block::decompress_size_prepended(compressed).ok();
    uncompressed
        .filter(|uncompressed| uncompressed.len() == len)
        .ok_or(DecodeError::Invalid("compressed value"))
}

impl Set {
    /// Returns the command with its value compressed, if the value reaches the threshold and shrinks enough.
    pub(super) fn compressed(&self, threshold: CompressionThreshold<'_>) -> Option<Self> {
        let is_long = self.value.len() as u64 >= threshold(self.key.namespace())?;
        if !is_long
            || self.value.len() > COMPRESSED_VALUE_BYTES_MAX
            || matches!(self.content, Content::Compressed(_))
        {
            return None;
        }
        let value = compress(&self.value);
        let saves = value.len() <= self.value.len() - self.value.len() / MIN_SAVING_DIVISOR;
        let content = Content::Compressed(Box::new(self.content.clone()));
        saves.then(|| Self { value, content, ..self.clone() })
    }
}

impl Command {
    /// Returns the command with its `Set` values compressed, or `None` if none qualifies. This includes the
    /// values nested in a `Txn` or a branch, but not those in a `Prepare`.
    pub fn with_compressed(&self, threshold: CompressionThreshold<'_>) -> Option<Self> {
        match self {
            Self::Set(set) => set.compressed(threshold).map(Self::Set),
            Self::CompareAndSet(CompareAndSet { only, set }) => {
                let set = set.compressed(threshold)?;
                Some(Self::CompareAndSet(CompareAndSet { only: only.clone(), set: Box::new(set) }))
            }
            Self::Fill(fill) => fill.set.compressed(threshold).map(|set| Self::Fill(fill.with_set(set))),
            Self::Txn(txn) => {
                let commands = all_compressed(&txn.commands, threshold)?;
                Some(Self::Txn(Txn { watched: txn.watched.clone(), commands, ..*txn }))
            }
            Self::Branch(branch) => branch.compressed(threshold).map(Self::Branch),
            Self::Guarded(guarded) => {
                let branch = guarded.branch.compressed(threshold)?;
                Some(Self::Guarded(Guarded { branch, ..guarded.clone() }))
            }
            _ => None,
        }
    }
}

impl Branch {
    fn compressed(&self, threshold: CompressionThreshold<'_>) -> Option<Self> {
        let then = all_compressed(&self.then, threshold);
        let otherwise = all_compressed(&self.otherwise, threshold);
        if then.is_none() && otherwise.is_none() {
            return None;
        }

        let then = then.unwrap_or_else(|| self.then.clone());
        let otherwise = otherwise.unwrap_or_else(|| self.otherwise.clone());
        Some(Self { compared: self.compared.clone(), then, otherwise })
    }
}

fn all_compressed(commands: &[Command], threshold: CompressionThreshold<'_>) -> Option<Vec<Command>> {
    let compressed: Vec<_> = commands.iter().map(|command| command.with_compressed(threshold)).collect();
    let any = compressed.iter().any(Option::is_some);
    any.then(|| {
        compressed.into_iter().zip(commands).map(|(new, old)| new.unwrap_or_else(|| old.clone())).collect()
    })
}

#[cfg(test)]
mod tests {
    use quorate_primitives::key::Key;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Append, Condition, Expiry, Get, Reply, SetRange};
    use crate::map::{Entry, IndexRange, Lookup, TtlMap, ValuePart};

    /// Compresses values from 100 bytes on, and only in namespace 7.
    const FROM: CompressionThreshold<'_> = &|namespace| (namespace == 7).then_some(100);

    fn set(namespace: u16, value: impl Into<Bytes>) -> Set {
        let key = Key::new(namespace, b"key").unwrap();
        let expiry = Expiry::Never;
        let condition = Condition::None;
        Set { key, value: value.into(), content: Content::Text, expiry, condition }
    }

    #[test]
    fn only_long_values_that_shrink_are_compressed() {
        let noise: Vec<u8> = (0..400_u32).map(|n| (n * n * 7 / 5) as u8 ^ (n.pow(3) >> 7) as u8).collect();
        assert_eq!(set(7, "a".repeat(99)).compressed(FROM), None);
        assert_eq!(set(0, "a".repeat(500)).compressed(FROM), None);
        assert!(set(7, vec![0; COMPRESSED_VALUE_BYTES_MAX + 1]).compressed(FROM).is_none());
        assert_eq!(set(7, noise).compressed(FROM), None);
        let compressed = set(7, "a".repeat(500)).compressed(FROM).unwrap();
        assert!(compressed.value.len() < 50);
        assert_eq!((uncompressed_len(&compressed.value), compressed.compressed(FROM)), (Ok(500), None));
        assert_eq!(decompress(&compressed.value).unwrap(), "a".repeat(500).as_bytes());
    }

    #[test]
    fn nested_sets_are_compressed() {
        let get = Command::Get(Get::full(set(7, "").key));
        let long = Command::Set(set(7, "a".repeat(500)));
        let of = |commands: &[Command]| Command::Txn(Txn::new(vec![], commands.to_vec()));
        assert_eq!(of(std::slice::from_ref(&get)).with_compressed(FROM), None);
        let short = long.with_compressed(FROM).unwrap();
        let expected = of(&[get.clone(), short.clone()]);
        assert_eq!(of(&[get.clone(), long.clone()]).with_compressed(FROM), Some(expected));
        let branch = |long| {
            Command::Branch(Branch { compared: vec![], then: vec![get.clone()], otherwise: vec![long] })
        };
        assert_eq!(branch(long).with_compressed(FROM), Some(branch(short)));
    }

    #[test]
    fn corrupt_value_returns_error() {
        let mut value = compress(&[b'x'; 300]).to_vec();
        for invalid in [&[][..], &[1, 2, 3], &[0xff; 9], &value[..value.len() - 1]] {
            assert!(decompress(invalid).is_err());
        }

        // A compressed value begins with its uncompressed length.
        value[0] ^= 1;
        assert!(decompress(&value).is_err());
    }

    #[test]
    fn commands_and_reads_see_uncompressed_value() {
        let mut map = TtlMap::owning_all();
        let uncompressed = set(7, "ab".repeat(300));
        let key = uncompressed.key.clone();
        let long = uncompressed.compressed(FROM).unwrap();
        map.apply(&packed(1, 0, &[Command::Set(long.clone())])).unwrap();
        let Lookup::Hit(found) = map.get(&key) else { panic!("the key should exist") };
        assert_eq!((found.len, found.uncompressed_bytes(), &found.value), (600, 600, &long.value));
        let Entry { value, content, .. } = found.decompressed().unwrap();
        assert_eq!((value, content), (uncompressed.value, Content::Text));
        let Lookup::Hit(slice) = map.get_part(&key, &ValuePart::Range(IndexRange { start: 1, end: 3 }))
        else {
            panic!()
        };
        assert_eq!((&slice.value[..], slice.len, slice.content), (&b"bab"[..], 600, Content::Text));

        let content = Content::Octets;
        let len_max = u64::MAX;
        let condition = Condition::None;
        let append = Append { key: key.clone(), suffix: "c".into(), content, len_max, condition };
        let range = SetRange { key: key.clone(), offset: 0, value: "X".into(), len_max };
        let both = [Command::Append(append), Command::SetRange(range)];
        let replies = map.apply(&packed(2, 0, &both)).unwrap().replies;
        assert!(matches!(&replies[0], Reply::Written(written) if written.len == 601));
        let Lookup::Hit(found) = map.get(&key) else { panic!("the key should exist") };
        assert_eq!((found.value, found.content), (format!("Xb{}c", "ab".repeat(299)).into(), Content::Text));
    }
}
