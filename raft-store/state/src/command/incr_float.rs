//! `incr_float`: increments a decimal number, like Redis's `INCRBYFLOAT`.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes};
use quorate_base::key::Key;

use super::{
    Access, CommandKind, Condition, Content, Expiry, Growth, Rejection, Reply, Written, decimal, key, put_key,
};
use crate::map::{Change, FoundRecord, KeyLocation, RecordValue, TtlMap};

/// Add to a decimal number. An absent key counts as zero. The content and the deadline stay; a new key is
/// JSON and gets the deadline of [`Expiry::Default`]. The reply is [`Reply::Written`] with the sum as text, or the command is rejected
/// with [`Rejection::NotAFloat`] or [`Rejection::Overflow`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncrFloat {
    /// The key.
    pub key: Key,
    /// The number to add, as decimal text. It is checked when the command is applied.
    pub by: Bytes,
}

impl CommandKind for IncrFloat {
    const TAG: u8 = 13;
    const NAME: &str = "incr_float";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Both)), None]
    }

    fn bytes(&self) -> usize {
        self.by.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit_string(at, Condition::None)?;
        let start = current.as_ref().map_or(Ok(Cow::Borrowed(&b"0"[..])), FoundRecord::uncompressed)?;
        let text = Bytes::from(decimal::sum(&start, &self.by)?);
        let (stamp, now_ms) = (current.map(|found| found.record.stamp), map.time_ms());
        let change = Change {
            content: &current.map_or(Content::Json, |found| found.record.uncompressed_content()),
            value: RecordValue::Borrowed(&text),
            deadline: map.deadline(at, Expiry::Keep, stamp),
            created: stamp.is_none(),
            created_ms: stamp.map_or(now_ms, |stamp| stamp.created_ms),
            modified_ms: now_ms,
            is_lock: false,
        };
        let written = map.write(at, change)?;
        Ok(Reply::Written(Written { value: Some(text), ..written }))
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_bytes(out, &self.by);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, by: input.bytes()? })
    }
}
