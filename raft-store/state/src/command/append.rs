//! `append`: appends bytes to a value, creating the key if it does not exist.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::key::Key;

use super::string_edit::ValueEdit;
use super::{
    Access, CommandCodec, Condition, Content, Growth, Rejection, ReplicatedCommand, Reply, content,
    put_content,
};
use crate::map::{FoundRecord, KeyLocation, RecordValue, TtlMap};

/// Append bytes to a value. The expiry time and content type are preserved, except that text which is no
/// longer UTF-8 becomes octets. A new key gets the expiry time of [`super::Expiry::Default`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The key whose value is appended to.
    pub key: Key,
    /// The bytes to append.
    pub suffix: Bytes,
    /// The content type if this command creates the key. `Json` is rejected as `WrongContent`.
    pub content: Content,
    /// The maximum length of the resulting value, in bytes. `VALUE_BYTES_CEILING` also applies. The limit is
    /// part of the command because replicas may be configured differently.
    pub len_max: u64,
    /// The precondition that the key must meet for the append to apply.
    pub condition: Condition,
}

impl Append {
    /// Returns the value's content type after the append. Text stays text only if the suffix is UTF-8.
    fn new_content(&self, current: Option<FoundRecord<'_>>) -> Result<Content, Rejection> {
        let content =
            current.map_or_else(|| self.content.clone(), |found| found.record.uncompressed_content());
        match content.base() {
            Content::Json => Err(Rejection::WrongContent),
            Content::Text if std::str::from_utf8(&self.suffix).is_err() => {
                Ok(content.map_base(|_| Content::Octets))
            }
            _ => Ok(content),
        }
    }
}

impl ReplicatedCommand for Append {
    const TAG: u8 = 6;
    const NAME: &str = "append";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn bytes(&self) -> usize {
        self.suffix.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);

        // Checks that the group owns the key's slot, that the key is no collection, and the condition.
        let current = map.admit_string(at, self.condition)?;
        let content = self.new_content(current)?;

        // The stamp is the entry's version and times.
        let stamp = current.map(|found| found.record.stamp);
        let start = current.map_or(0, |found| found.uncompressed_len());
        let mut edit = ValueEdit::new(current, start + self.suffix.len() as u64, self.len_max)?;

        // This returns the value, already extended to its new length.
        let mut bytes = edit.take(map, at, self.suffix.len())?;
        bytes[start as usize..].copy_from_slice(&self.suffix);
        map.write_value(at, stamp, &content, RecordValue::Owned(bytes.freeze())).map(Reply::Written)
    }
}

impl CommandCodec for Append {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.key, self.condition, self.len_max));
        put_content(out, &self.content);
        put_bytes(out, &self.suffix);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (key, condition, len_max) = input.value()?;
        Ok(Self { key, condition, len_max, content: content(input)?, suffix: input.bytes()? })
    }
}
