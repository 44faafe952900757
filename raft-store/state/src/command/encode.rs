//! What a group can be sent: commands, and plain `SET`s whose bytes still stand in a client's request.

use bytes::Bytes;

use super::{Command, CommandKind, CompressFrom, Condition, Content, Expiry, Place, Set, put_content};
use quorate_base::codec::{put_bytes, put_varint};
use quorate_base::key::NAMESPACE_BYTES;
use crate::map::KeyRef;

/// About how many bytes a command and its reply take for each key, besides the key and its value.
const KEY_EXTRA_BYTES: usize = 64;

/// A write that can be encoded as the log holds it.
pub trait Encode {
    /// Returns the keys the write is about.
    fn keys(&self) -> impl Iterator<Item = KeyRef<'_>>;

    /// Returns about how many bytes the write and its reply take.
    fn bytes(&self) -> usize;

    /// Appends the write as [`encode_commands`](super::encode_commands) encodes it.
    fn put(&self, out: &mut Vec<u8>);

    /// Returns the place of its kind in [`Command::NAMES`].
    fn place(&self) -> usize;

    /// Returns the write as a command, if it may have several keys.
    fn command(&self) -> Option<&Command> {
        None
    }

    /// Returns the write with the values that it sets compressed, if any of them is.
    fn compressed(&self, from: CompressFrom<'_>) -> Option<Command>;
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

    fn place(&self) -> usize {
        Self::place(self)
    }

    fn command(&self) -> Option<&Command> {
        Some(self)
    }

    fn compressed(&self, from: CompressFrom<'_>) -> Option<Command> {
        self.with_compressed(from)
    }
}

/// Sets octets without a time to live, whatever the key holds: the write that clients of a cache send most.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlainSet<'a> {
    /// The key.
    pub key: KeyRef<'a>,
    /// Its new value.
    pub value: &'a Bytes,
}

impl Encode for PlainSet<'_> {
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
        Expiry::Default.put(out);
        Condition::None.put(out);
        put_bytes(out, self.value);
    }

    fn place(&self) -> usize {
        Place::Set as usize
    }

    fn compressed(&self, from: CompressFrom<'_>) -> Option<Command> {
        if (self.value.len() as u64) < from(self.key.namespace())? {
            return None;
        }
        let (key, value, content) = (self.key.to_key(), self.value.clone(), Content::Octets);
        let set = Set { key, value, content, expiry: Expiry::Default, condition: Condition::None };
        set.compressed(from).map(Command::Set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::encode_commands;

    #[test]
    fn a_plain_set_is_encoded_as_the_command_it_stands_for() {
        let long = "k".repeat(300);
        for (namespace, key, value) in
            [(0, "k", ""), (7, "key", "value"), (600, long.as_str(), long.as_str())]
        {
            let value = Bytes::copy_from_slice(value.as_bytes());
            let plain = PlainSet { key: KeyRef::new(namespace, key.as_bytes()).unwrap(), value: &value };
            let (key, content) = (plain.key.to_key(), Content::Octets);
            let (expiry, condition) = (Expiry::Default, Condition::None);
            let set = Command::Set(Set { key, value: value.clone(), content, expiry, condition });
            let mut encoded = Vec::new();
            plain.put(&mut encoded);
            assert_eq!(encoded, encode_commands(std::slice::from_ref(&set)));
            assert_eq!(plain.place(), set.place());
        }
    }
}
