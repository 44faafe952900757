//! The commands that add to an integer or to a decimal number.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::Key;
use serde::{Deserialize, Serialize};

use super::{Access, Condition, Content, Expiry, Growth, Rejection, ReplicatedCommand, Reply, Written};
use crate::decimal;
use crate::map::{Change, FoundRecord, KeyLocation, RecordValue, TtlMap};

/// Increment an integer. The content type and expiry time are preserved. A new key is JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incr {
    /// The key.
    pub key: Key,
    /// The number to add; negative to subtract.
    pub by: i64,
    /// The number that an absent key counts as. If it is `None`, an absent key is rejected as `Missing`.
    pub init: Option<i64>,
    /// The TTL of a key that the command creates. It gets no jitter (the namespace's shortening of TTLs by
    /// varying amounts), which would shorten the window of a rate limiter. With `None`, a new key gets the
    /// expiry time of [`Expiry::Default`].
    pub ttl_ms: Option<u64>,
    /// The precondition that the key must meet to be incremented.
    pub condition: Condition,
}

impl Incr {
    fn sum(&self, current: Option<FoundRecord<'_>>) -> Result<i64, Rejection> {
        let start = match current {
            Some(found) => parse_integer(&found.uncompressed()?).ok_or(Rejection::NotANumber)?,
            None => self.init.ok_or(Rejection::Missing)?,
        };
        start.checked_add(self.by).ok_or(Rejection::Overflow)
    }
}

impl ReplicatedCommand for Incr {
    const TAG: u8 = 5;
    const NAME: &str = "incr";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Both)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit_string(at, self.condition)?;
        let text = Bytes::from(self.sum(current)?.to_string());
        let content = current.map_or(Content::Json, |found| found.record.uncompressed_content());
        let stamp = current.map(|found| found.record.stamp);
        let expiry = match self.ttl_ms {
            Some(ttl_ms) if stamp.is_none() => Expiry::AfterMs(ttl_ms),
            _ => Expiry::Keep,
        };
        let expiry_time = map.keyspace.expiry_time(at, expiry, stamp);
        let change = Change::new(&content, RecordValue::Borrowed(&text), stamp, expiry_time, map.time_ms());
        let written = map.write(at, change)?;
        Ok(Reply::Written(Written { value: Some(text), ..written }))
    }
}

/// Add to a decimal number. An absent key counts as zero. The content and the expiry time stay; a new key is
/// JSON and gets the expiry time of [`Expiry::Default`]. The reply is [`Reply::Written`] with the sum as
/// text, or the command is rejected with [`Rejection::NotAFloat`] or [`Rejection::Overflow`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncrFloat {
    /// The key.
    pub key: Key,
    /// The number to add, as decimal text. It is checked when the command is applied.
    pub by: Bytes,
}

impl ReplicatedCommand for IncrFloat {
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
        let content = current.map_or(Content::Json, |found| found.record.uncompressed_content());
        let stamp = current.map(|found| found.record.stamp);
        let written = map.write_value(at, stamp, &content, RecordValue::Borrowed(&text))?;
        Ok(Reply::Written(Written { value: Some(text), ..written }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_integers_as_redis_does() {
        let good = [("0", 0), ("7", 7), ("-12", -12), ("100", 100)];
        for (text, value) in good {
            assert_eq!(parse_integer(text.as_bytes()), Some(value), "{text}");
        }
        assert_eq!(parse_integer(i64::MIN.to_string().as_bytes()), Some(i64::MIN));
        assert_eq!(parse_integer(i64::MAX.to_string().as_bytes()), Some(i64::MAX));
    }

    #[test]
    fn rejects_non_canonical_integers() {
        let bad = [
            "",
            "-",
            "-0",
            "+1",
            "01",
            "00",
            "-01",
            " 1",
            "1 ",
            "1.0",
            "1e3",
            "0x10",
            "--1",
            "9223372036854775808",
        ];
        for text in bad {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_integer(b"1\xff"), None);
    }
}
