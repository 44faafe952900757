//! Parses the JSON of a change: the body of `PUT` and `PATCH`, and each operation of a batch.
//!
//! All of them share one set of fields. Each operation names the fields it takes and refuses all others, so
//! that no typo and no misunderstanding goes unnoticed.

use quorate_state::command::{Append, Command, Condition, Content, Delete, Expiry, Incr, Persist, Set, Tags, Touch};
use quorate_base::key::Key;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::value::HttpValue;
use crate::{body, ttl};
use quorate_common::error::{Error, ErrorKind, Result};

/// Every field that a change may have. Fields that accept `null` or any JSON are kept as they were written.
/// The others refuse `null`, because it could mean anything: the default, "none", or a variable that was
/// never set.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Fields<'a> {
    #[serde(deserialize_with = "given")]
    pub(crate) op: Option<String>,
    #[serde(deserialize_with = "given")]
    pub(crate) ns: Option<String>,
    #[serde(deserialize_with = "given")]
    pub(crate) key: Option<String>,
    #[serde(deserialize_with = "given")]
    pub(crate) key_b64: Option<String>,
    #[serde(borrow, deserialize_with = "as_written")]
    value: Option<&'a RawValue>,
    #[serde(deserialize_with = "given")]
    value_b64: Option<String>,
    #[serde(borrow, deserialize_with = "as_written")]
    ttl_ms: Option<&'a RawValue>,
    #[serde(deserialize_with = "given")]
    tags: Option<Vec<String>>,
    #[serde(deserialize_with = "given")]
    absent: Option<bool>,
    #[serde(borrow, deserialize_with = "as_written")]
    by: Option<&'a RawValue>,
    #[serde(borrow, deserialize_with = "as_written")]
    init: Option<&'a RawValue>,
    #[serde(deserialize_with = "given")]
    pub(crate) if_version: Option<u64>,
    #[serde(deserialize_with = "given")]
    pub(crate) if_absent: Option<bool>,
}

/// Keeps a field as it was written. Unlike serde's own code for `Option`, this tells `null` from a missing
/// field.
fn as_written<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(field).map(Some)
}

/// Parses a field that must have a value if it is present, so `null` is refused.
pub(crate) fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(field: D) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// A change to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FieldEdit {
    /// Set the value and the expiry.
    Set(HttpValue, Expiry),
    /// Delete the key.
    Delete,
    /// Add the first number to the value. If the key is absent, the second number is its old value.
    Incr(i64, Option<i64>),
    /// Append to the value. The result may have at most this many bytes.
    Append(HttpValue, usize),
    /// Set a new time to live, in ms.
    Touch(u64),
    /// Remove the deadline.
    Persist,
}

impl<'a> Fields<'a> {
    /// Parses one JSON object.
    pub(crate) fn parse(text: &'a [u8]) -> Result<Self> {
        body::object(text)
    }

    /// Returns the change in the body of a `PUT`: a value, with an optional time to live and tags.
    pub(crate) fn set(&self, value_bytes_max: usize) -> Result<FieldEdit> {
        let HttpValue { bytes, content } = self.value()?.within(value_bytes_max)?;
        let tags = Tags::of(self.tags.iter().flatten())
            .map_err(|error| Error::not_applied(ErrorKind::InvalidValue, error.to_string()))?;
        Ok(FieldEdit::Set(HttpValue { bytes, content: content.tagged(tags) }, ttl::from_json(self.ttl_ms)?))
    }

    /// Returns for how long (ms) the body of a `PUT` says that the key is absent where it comes from, or `None` if it has a value.
    pub(crate) fn absent(&self) -> Result<Option<u64>> {
        match self.absent {
            None => Ok(None),
            Some(true) => {
                self.permit(&["absent", "ttl_ms"])?;
                ttl::required(self.ttl_ms).map(Some)
            }
            Some(false) => Err(bad_request("absent is true, or left out")),
        }
    }

    /// Refuses fields that are not in `known`.
    pub(crate) fn permit(&self, known: &[&str]) -> Result<()> {
        match self.given().find(|name| !known.contains(name)) {
            Some(name) => Err(bad_request(format!("field {name:?} does not belong here"))),
            None => Ok(()),
        }
    }

    /// Returns the change in the body of a `PATCH`. The entry stays, so `set` and `delete` are refused.
    pub(crate) fn patch(&self, value_bytes_max: usize) -> Result<FieldEdit> {
        match self.op.as_deref() {
            Some("set" | "delete") => Err(bad_request("PATCH takes incr, append, touch and persist")),
            _ => self.edit(&[], value_bytes_max),
        }
    }

    /// Returns the change that `op` asks for, in a `PATCH` or in a write of a batch. `others` lists the
    /// fields that are allowed in addition to those of the `op`.
    pub(crate) fn edit(&self, others: &[&str], value_bytes_max: usize) -> Result<FieldEdit> {
        let op = self.op.as_deref().ok_or_else(|| bad_request("an operation needs its op"))?;
        let own: &[&str] = match op {
            "set" => &["value", "value_b64", "ttl_ms", "tags", "if_absent"],
            "incr" => &["by", "init"],
            "append" => &["value", "value_b64"],
            "touch" => &["ttl_ms"],
            "delete" | "persist" => &[],
            other => return Err(bad_request(format!("no such op: {other:?}"))),
        };
        self.permit(&[&["op"], own, others].concat())?;
        match op {
            "set" => self.set(value_bytes_max),
            "incr" => Ok(FieldEdit::Incr(integer("by", self.by)?.unwrap_or(1), integer("init", self.init)?)),
            "append" => Ok(FieldEdit::Append(self.suffix()?.within(value_bytes_max)?, value_bytes_max)),
            "touch" => ttl::required(self.ttl_ms).map(FieldEdit::Touch),
            "persist" => Ok(FieldEdit::Persist),
            _ => Ok(FieldEdit::Delete),
        }
    }

    fn value(&self) -> Result<HttpValue> {
        match (self.value, &self.value_b64) {
            (Some(json), None) => HttpValue::from_json(json),
            (None, Some(base64)) => HttpValue::from_base64(base64),
            (None, None) => Err(bad_request("value or value_b64 is needed")),
            (Some(_), Some(_)) => Err(bad_request("value and value_b64 exclude each other")),
        }
    }

    fn suffix(&self) -> Result<HttpValue> {
        let value = self.value()?;
        match value.content {
            Content::Text | Content::Octets => Ok(value),
            _ => Err(Error::not_applied(ErrorKind::InvalidValue, "append takes a string or value_b64")),
        }
    }

    fn given(&self) -> impl Iterator<Item = &'static str> {
        let all = [
            ("op", self.op.is_some()),
            ("ns", self.ns.is_some()),
            ("key", self.key.is_some()),
            ("key_b64", self.key_b64.is_some()),
            ("value", self.value.is_some()),
            ("value_b64", self.value_b64.is_some()),
            ("ttl_ms", self.ttl_ms.is_some()),
            ("tags", self.tags.is_some()),
            ("absent", self.absent.is_some()),
            ("by", self.by.is_some()),
            ("init", self.init.is_some()),
            ("if_version", self.if_version.is_some()),
            ("if_absent", self.if_absent.is_some()),
        ];
        all.into_iter().filter_map(|(name, given)| given.then_some(name))
    }
}

impl FieldEdit {
    /// Returns the command that makes this change.
    pub(crate) fn command(self, key: Key, condition: Condition) -> Command {
        match self {
            Self::Set(HttpValue { bytes: value, content }, expiry) => {
                Command::Set(Set { key, value, content, expiry, condition })
            }
            Self::Delete => Command::Delete(Delete { key, condition }),
            Self::Incr(by, init) => Command::Incr(Incr { key, by, init, condition }),
            Self::Append(HttpValue { bytes: suffix, content }, bytes_max) => {
                let len_max = bytes_max as u64;
                Command::Append(Append { key, suffix, content, len_max, condition })
            }
            Self::Touch(ttl_ms) => Command::Touch(Touch { key, ttl_ms, condition }),
            Self::Persist => Command::Persist(Persist { key, condition }),
        }
    }
}

/// Parses a 64-bit integer. `null` means that there is none.
fn integer(name: &str, field: Option<&RawValue>) -> Result<Option<i64>> {
    match field.map(RawValue::get) {
        None | Some("null") => Ok(None),
        Some(number) => number.parse().map(Some).map_err(|_| {
            Error::not_applied(
                ErrorKind::InvalidValue,
                format!("{name} is a 64-bit integer, not {number:.40}"),
            )
        }),
    }
}

fn bad_request(detail: impl Into<String>) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const MAX: usize = 8;

    fn put(text: &str) -> Result<FieldEdit> {
        let fields = Fields::parse(text.as_bytes())?;
        fields.permit(&["value", "value_b64", "ttl_ms"])?;
        fields.set(MAX)
    }

    fn patch(text: &str) -> Result<FieldEdit> {
        Fields::parse(text.as_bytes())?.patch(MAX)
    }

    fn text(text: &'static str) -> HttpValue {
        HttpValue { bytes: Bytes::from_static(text.as_bytes()), content: Content::Text }
    }

    #[test]
    fn a_put_has_one_value_and_perhaps_a_ttl() {
        assert_eq!(put(r#"{"value":"x"}"#), Ok(FieldEdit::Set(text("x"), Expiry::Default)));
        assert_eq!(put(r#"{"value":"x","ttl_ms":5}"#), Ok(FieldEdit::Set(text("x"), Expiry::AboutMs(5))));
        let null = HttpValue { bytes: Bytes::from_static(b"null"), content: Content::Json };
        assert_eq!(put(r#"{"value":null,"ttl_ms":null}"#), Ok(FieldEdit::Set(null, Expiry::Never)));
    }

    #[test]
    fn bad_puts() {
        let bad = [
            "{}",
            r#"{"value":1,"value_b64":""}"#,
            r#"{"value":1,"x":2}"#,
            r#"{"value":1,"op":"set"}"#,
            "1",
            r#"{"value_b64":1}"#,
        ];
        for body in bad {
            assert_eq!(put(body).unwrap_err().kind, ErrorKind::BadRequest, "{body}");
        }
        assert_eq!(put(r#"{"value":1,"ttl_ms":0}"#).unwrap_err().kind, ErrorKind::InvalidValue);
        assert_eq!(put(r#"{"value_b64":"?"}"#).unwrap_err().kind, ErrorKind::InvalidValue);
        assert_eq!(put(r#"{"value":"123456789"}"#).unwrap_err().kind, ErrorKind::TooLarge);
    }

    #[test]
    fn patches() {
        assert_eq!(patch(r#"{"op":"incr"}"#), Ok(FieldEdit::Incr(1, None)));
        assert_eq!(patch(r#"{"op":"incr","by":-5,"init":0}"#), Ok(FieldEdit::Incr(-5, Some(0))));
        assert_eq!(patch(r#"{"op":"append","value":"x"}"#), Ok(FieldEdit::Append(text("x"), MAX)));
        assert_eq!(patch(r#"{"op":"touch","ttl_ms":7}"#), Ok(FieldEdit::Touch(7)));
        assert_eq!(patch(r#"{"op":"persist"}"#), Ok(FieldEdit::Persist));
    }

    #[test]
    fn bad_patches() {
        let malformed = [
            r#"{}"#,
            r#"{"op":"pop"}"#,
            r#"{"op":"set","value":1}"#,
            r#"{"op":"delete"}"#,
            r#"{"op":"incr","value":1}"#,
            r#"{"op":"touch"}"#,
            r#"{"op":"append"}"#,
            r#"{"op":"persist","ttl_ms":1}"#,
            r#"{"op":"incr","key":"x"}"#,
        ];
        for body in malformed {
            assert_eq!(patch(body).unwrap_err().kind, ErrorKind::BadRequest, "{body}");
        }
        let invalid = [
            r#"{"op":"incr","by":1.5}"#,
            r#"{"op":"incr","by":"1"}"#,
            r#"{"op":"incr","by":9223372036854775808}"#,
            r#"{"op":"append","value":1}"#,
            r#"{"op":"touch","ttl_ms":null}"#,
        ];
        for body in invalid {
            assert_eq!(patch(body).unwrap_err().kind, ErrorKind::InvalidValue, "{body}");
        }
    }
}
