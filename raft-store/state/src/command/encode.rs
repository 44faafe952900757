//! Encoding of writes for the log: any command, and a fast path for simple `SET`s that borrow from the
//! client's request.

use bytes::Bytes;
use quorate_base::codec::{put_bytes, put_value, put_varint};
use quorate_base::key::NAMESPACE_BYTES;

use super::{
    Command, CommandKind, CompressionThreshold, Condition, Content, Expiry, KindIndex, Set, put_content,
};
use crate::map::KeyRef;

/// The estimated overhead of a command and its reply per key, excluding the key and value.
const KEY_EXTRA_BYTES: usize = 64;

/// A write that can be encoded in the log's command format.
pub trait Encode {
    /// Returns the keys of the write.
    fn keys(&self) -> impl Iterator<Item = KeyRef<'_>>;

    /// Returns the estimated size of the write and its reply in bytes.
    fn bytes(&self) -> usize;

    /// Appends the write as [`encode_commands`](super::encode_commands) encodes it.
    fn put(&self, out: &mut Vec<u8>);

    /// Returns the index of the write's kind in [`Command::NAMES`].
    fn kind_index(&self) -> usize;

    /// Returns the write as a command, if it may have several keys.
    fn command(&self) -> Option<&Command> {
        None
    }

    /// Returns a copy of the write as a command.
    fn to_command(&self) -> Command;

    /// Returns the write with its values compressed, or `None` if none qualifies.
    fn compressed(&self, threshold: CompressionThreshold<'_>) -> Option<Command>;
}

impl Encode for Command {
    fn keys(&self) -> impl Iterator<Item = KeyRef<'_>> {
        Self::keys(self).map(KeyRef::from)
    }

    fn bytes(&self) -> usize {
        let keys = Self::keys(self).map(|key| KEY_EXTRA_BYTES + key.user_key().len());
        KEY_EXTRA_BYTES + Self::bytes(self) + keys.sum::<usize>()
    }

    fn put(&self, out: &mut Vec<u8>) {
        Self::put(self, out);
    }

    fn kind_index(&self) -> usize {
        Self::kind_index(self)
    }

    fn command(&self) -> Option<&Command> {
        Some(self)
    }

    fn to_command(&self) -> Command {
        self.clone()
    }

    fn compressed(&self, threshold: CompressionThreshold<'_>) -> Option<Command> {
        self.with_compressed(threshold)
    }
}

/// An unconditional `SET` of octets without an explicit TTL: the most common cache write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimpleSet<'a> {
    /// The key to set.
    pub key: KeyRef<'a>,
    /// The value to store under the key.
    pub value: &'a Bytes,
}

impl Encode for SimpleSet<'_> {
    fn keys(&self) -> impl Iterator<Item = KeyRef<'_>> {
        [self.key].into_iter()
    }

    fn bytes(&self) -> usize {
        KEY_EXTRA_BYTES + self.key.user_key().len() + self.value.len()
    }

    fn put(&self, out: &mut Vec<u8>) {
        let (namespace, user_key) = (self.key.namespace(), self.key.user_key());
        out.push(<Set as CommandKind>::TAG);
        put_varint(out, (NAMESPACE_BYTES + user_key.len()) as u64);
        out.extend_from_slice(&namespace.to_be_bytes());
        out.extend_from_slice(user_key);
        put_content(out, &Content::Octets);
        put_value(out, &(Expiry::Default, Condition::None));
        put_bytes(out, self.value);
    }

    fn kind_index(&self) -> usize {
        KindIndex::Set as usize
    }

    fn to_command(&self) -> Command {
        let (key, value, content) = (self.key.to_key(), self.value.clone(), Content::Octets);
        Command::Set(Set { key, value, content, expiry: Expiry::Default, condition: Condition::None })
    }

    fn compressed(&self, threshold: CompressionThreshold<'_>) -> Option<Command> {
        if (self.value.len() as u64) < threshold(self.key.namespace())? {
            return None;
        }
        self.to_command().with_compressed(threshold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::encode_commands;

    #[test]
    fn simple_set_encodes_like_set_command() {
        let long = "k".repeat(300);
        for (namespace, key, value) in
            [(0, "k", ""), (7, "key", "value"), (600, long.as_str(), long.as_str())]
        {
            let value = Bytes::copy_from_slice(value.as_bytes());
            let simple = SimpleSet { key: KeyRef::new(namespace, key.as_bytes()).unwrap(), value: &value };
            let (key, content) = (simple.key.to_key(), Content::Octets);
            let (expiry, condition) = (Expiry::Default, Condition::None);
            let set = Command::Set(Set { key, value: value.clone(), content, expiry, condition });
            let mut encoded = Vec::new();
            simple.put(&mut encoded);
            assert_eq!(encoded, encode_commands(std::slice::from_ref(&set)));
            assert_eq!(simple.kind_index(), set.kind_index());
        }
    }
}
