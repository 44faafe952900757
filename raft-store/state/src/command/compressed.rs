//! Values that are compressed with LZ4. The node that takes a write compresses them, and the node that answers a client
//! makes them plain again. In between they stay as they are: in the log, in memory, in snapshots and between nodes.
//!
//! ```text
//! length  u32   of the plain value in bytes
//! block         in LZ4's block format
//! ```

use bytes::Bytes;

use super::{Branch, Command, Content, Set, Txn};
use quorate_base::codec::DecodeError;
use quorate_base::key::NamespaceId;
use quorate_base::limits::VALUE_BYTES_CEILING;

/// Compressing a value must save at least one in this many of its bytes. Otherwise it stays plain.
const SAVED_PARTS: usize = 8;

/// Says from which size on the values of a namespace are compressed, in bytes. `None` means never.
pub type CompressFrom<'a> = &'a dyn Fn(NamespaceId) -> Option<u64>;

/// Returns a compressed value, however long it is.
pub(crate) fn compress(plain: &[u8]) -> Bytes {
    lz4_flex::block::compress_prepend_size(plain).into()
}

/// Returns the length of the plain value. The value may be damaged nevertheless.
pub(crate) fn plain_len(compressed: &[u8]) -> Result<usize, DecodeError> {
    let len = compressed.first_chunk().map(|len| u32::from_le_bytes(*len) as usize);
    len.filter(|len| *len <= VALUE_BYTES_CEILING).ok_or(DecodeError::Invalid("compressed value"))
}

/// Returns the plain value.
pub(crate) fn decompress(compressed: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let len = plain_len(compressed)?;
    let plain = lz4_flex::block::decompress_size_prepended(compressed).ok();
    plain.filter(|plain| plain.len() == len).ok_or(DecodeError::Invalid("compressed value"))
}

impl Set {
    /// Returns the command with its value compressed, if the value is long enough and that saves enough.
    pub(super) fn compressed(&self, from: CompressFrom<'_>) -> Option<Self> {
        let is_long = self.value.len() as u64 >= from(self.key.namespace())?;
        if !is_long || matches!(self.content, Content::Compressed(_)) {
            return None;
        }
        let value = compress(&self.value);
        let saves = value.len() <= self.value.len() - self.value.len() / SAVED_PARTS;
        let content = Content::Compressed(Box::new(self.content.clone()));
        saves.then(|| Self { value, content, ..self.clone() })
    }
}

impl Command {
    /// Returns the command with the values that it sets compressed, if any of them is.
    pub(super) fn with_compressed(&self, from: CompressFrom<'_>) -> Option<Self> {
        match self {
            Self::Set(set) => set.compressed(from).map(Self::Set),
            Self::Txn(Txn { watched, commands }) => {
                let commands = all_compressed(commands, from)?;
                Some(Self::Txn(Txn { watched: watched.clone(), commands }))
            }
            Self::Branch(Branch { compared, then, otherwise }) => {
                let some = [then, otherwise].map(|commands| all_compressed(commands, from));
                let [new_then, new_otherwise] = some;
                if new_then.is_none() && new_otherwise.is_none() {
                    return None;
                }
                let then = new_then.unwrap_or_else(|| then.clone());
                let otherwise = new_otherwise.unwrap_or_else(|| otherwise.clone());
                Some(Self::Branch(Branch { compared: compared.clone(), then, otherwise }))
            }
            _ => None,
        }
    }
}

fn all_compressed(commands: &[Command], from: CompressFrom<'_>) -> Option<Vec<Command>> {
    let some: Vec<_> = commands.iter().map(|command| command.with_compressed(from)).collect();
    let any = some.iter().any(Option::is_some);
    any.then(|| some.into_iter().zip(commands).map(|(new, old)| new.unwrap_or_else(|| old.clone())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Append, Condition, Expiry, Get, Reply, SetRange};
    use quorate_base::key::Key;
    use crate::map::{Ends, Entry, Lookup, TtlMap, ValuePart};

    const FROM: CompressFrom<'_> = &|namespace| (namespace == 7).then_some(100);

    fn set(namespace: u16, value: impl Into<Bytes>) -> Set {
        let key = Key::new(namespace, b"key").unwrap();
        let (expiry, condition) = (Expiry::Never, Condition::None);
        Set { key, value: value.into(), content: Content::Text, expiry, condition }
    }

    #[test]
    fn only_long_values_that_shrink_are_compressed() {
        let noise: Vec<u8> = (0..400_u32).map(|n| (n * n * 7 / 5) as u8 ^ (n.pow(3) >> 7) as u8).collect();
        assert_eq!(set(7, "a".repeat(99)).compressed(FROM), None);
        assert_eq!(set(0, "a".repeat(500)).compressed(FROM), None);
        assert_eq!(set(7, noise).compressed(FROM), None);
        let compressed = set(7, "a".repeat(500)).compressed(FROM).unwrap();
        assert!(compressed.value.len() < 50);
        assert_eq!((plain_len(&compressed.value), compressed.compressed(FROM)), (Ok(500), None));
        assert_eq!(decompress(&compressed.value).unwrap(), "a".repeat(500).as_bytes());
    }

    #[test]
    fn transactions_and_branches_have_their_values_compressed() {
        let (get, long) = (Command::Get(Get::whole(set(7, "").key)), Command::Set(set(7, "a".repeat(500))));
        let of = |commands: &[Command]| Command::Txn(Txn { watched: vec![], commands: commands.to_vec() });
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
    fn a_damaged_value_is_an_error_and_nothing_worse() {
        let mut value = compress(&[b'x'; 300]).to_vec();
        for wrong in [&[][..], &[1, 2, 3], &[0xff; 9], &value[..value.len() - 1]] {
            assert!(decompress(wrong).is_err());
        }
        value[0] ^= 1;
        assert!(decompress(&value).is_err());
    }

    #[test]
    fn commands_and_reads_see_the_plain_value() {
        let (mut map, plain) = (TtlMap::owning_all(), set(7, "ab".repeat(300)));
        let key = plain.key.clone();
        let long = plain.compressed(FROM).unwrap();
        map.apply(&packed(1, 0, &[Command::Set(long.clone())])).unwrap();
        let Lookup::Hit(found) = map.get(&key) else { panic!("it is there") };
        assert_eq!((found.len, found.plain_bytes(), &found.value), (600, 600, &long.value));
        let Entry { value, content, .. } = found.plain().unwrap();
        assert_eq!((value, content), (plain.value, Content::Text));
        let Lookup::Hit(part) = map.get_part(&key, &ValuePart::Between(Ends { start: 1, end: 3 })) else {
            panic!()
        };
        assert_eq!((&part.value[..], part.len, part.content), (&b"bab"[..], 600, Content::Text));

        let (content, len_max, condition) = (Content::Octets, u64::MAX, Condition::None);
        let append = Append { key: key.clone(), suffix: "c".into(), content, len_max, condition };
        let range = SetRange { key: key.clone(), offset: 0, value: "X".into(), len_max };
        let both = [Command::Append(append), Command::SetRange(range)];
        let replies = map.apply(&packed(2, 0, &both)).unwrap().replies;
        assert!(matches!(&replies[0], Reply::Written(written) if written.len == 601));
        let Lookup::Hit(found) = map.get(&key) else { panic!("it is there") };
        assert_eq!((found.value, found.content), (format!("Xb{}c", "ab".repeat(299)).into(), Content::Text));
    }
}
