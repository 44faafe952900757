//! `incr`: increments a signed 64-bit integer stored as decimal text, like Redis's `INCRBY`.

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_option, put_u64};
use quorate_base::key::Key;

use super::{
    Access, CommandKind, Condition, Content, Expiry, Growth, Rejection, Reply, Written, key, put_key,
};
use crate::map::{Change, FoundRecord, KeyLocation, RecordValue, TtlMap};

/// Increment an integer. The content type and deadline are preserved. A new key is JSON and gets the deadline
/// of [`Expiry::Default`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incr {
    /// The key.
    pub key: Key,
    /// The number to add; negative to subtract.
    pub by: i64,
    /// The number that an absent key counts as. If it is `None`, an absent key is rejected as `Missing`.
    pub init: Option<i64>,
    /// The precondition.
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

impl CommandKind for Incr {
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
        let change = Change {
            content: &current.map_or(Content::Json, |found| found.record.uncompressed_content()),
            value: RecordValue::Borrowed(&text),
            deadline: map.deadline(at, Expiry::Keep, current.map(|found| found.record.stamp)),
            created: current.is_none(),
            created_ms: current.map_or(map.time_ms(), |found| found.record.stamp.created_ms),
            modified_ms: map.time_ms(),
            is_lock: false,
        };
        let written = map.write(at, change)?;
        Ok(Reply::Written(Written { value: Some(text), ..written }))
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_u64(out, self.by.cast_unsigned());
        put_option(out, self.init, |out, init| put_u64(out, init.cast_unsigned()));
        self.condition.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (key, by) = (key(input)?, input.u64()?.cast_signed());
        let init = input.option(|input| input.u64().map(u64::cast_signed))?;
        Ok(Self { key, by, init, condition: Condition::read(input)? })
    }
}

/// Reads an integer exactly as Redis does (`string2ll` in its `util.c`): an optional `-`, then digits without
/// a leading zero. `0` alone is zero. `-0`, `+1` and ` 1` are not integers.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = text == b"0" || matches!(digits.first(), Some(b'1'..=b'9'));
    canonical.then(|| std::str::from_utf8(text).ok()?.parse().ok()).flatten()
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
