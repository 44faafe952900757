//! Parsing of JSON write requests: the body of `PUT` and `PATCH`, and each operation of a batch.
//!
//! All share one set of fields. Each operation lists the fields it accepts and rejects all others, so that
//! typos are reported.

use std::collections::BTreeMap;

use quorate_api::error::Result;
use quorate_node::errors::invalid_value;
use quorate_primitives::key::Key;
use quorate_state::command::{
    Append, Command, Condition, Content, Delete, Expiry, Incr, Persist, Set, Tags, Touch,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::limits::{EXPLAINED_BODY_BYTES_MAX, LISTED_TAGS_MAX};
use crate::problem::bad_request;
use crate::value_encoding::HttpValue;
use crate::{request_body, ttl};

/// The error for the most common wrong field, in requests and in imports.
pub const UNKNOWN_FIELD_TTL: &str = "unknown field `ttl`; use `ttl_ms`, which is in milliseconds";

/// All fields of a write request. Fields that accept `null` or arbitrary JSON are kept raw. The others reject
/// `null`, which is ambiguous: it could mean the default, "none", or an unset variable in the client.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct OperationFields<'a> {
    #[serde(deserialize_with = "non_null")]
    pub(crate) op: Option<String>,
    #[serde(deserialize_with = "non_null")]
    pub(crate) ns: Option<String>,
    #[serde(deserialize_with = "non_null")]
    pub(crate) key: Option<String>,
    #[serde(deserialize_with = "non_null")]
    pub(crate) key_b64: Option<String>,
    #[serde(borrow, deserialize_with = "non_null")]
    value: Option<&'a RawValue>,
    #[serde(deserialize_with = "non_null")]
    value_b64: Option<String>,
    #[serde(deserialize_with = "non_null")]
    content_type: Option<String>,
    #[serde(borrow, deserialize_with = "non_null")]
    ttl_ms: Option<&'a RawValue>,
    #[serde(borrow, deserialize_with = "non_null")]
    tags: Option<&'a RawValue>,
    #[serde(deserialize_with = "non_null")]
    absent: Option<bool>,
    #[serde(deserialize_with = "non_null")]
    keep_ttl: Option<bool>,
    #[serde(borrow, deserialize_with = "non_null")]
    by: Option<&'a RawValue>,
    #[serde(borrow, deserialize_with = "non_null")]
    init: Option<&'a RawValue>,
    #[serde(deserialize_with = "non_null")]
    pub(crate) if_version: Option<u64>,
    #[serde(deserialize_with = "non_null")]
    pub(crate) if_absent: Option<bool>,
    #[serde(deserialize_with = "non_null")]
    pub(crate) fill: Option<u64>,
    #[serde(deserialize_with = "non_null")]
    pub(crate) refresh_ms: Option<u64>,
}

/// Deserialises an optional field that must not be `null`. A `RawValue` keeps `null`, which distinguishes it
/// from a missing field.
pub(crate) fn non_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// A write operation on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WriteOperation {
    Set(HttpValue, Expiry),
    Delete,
    /// Increment the value. `init` and `ttl_ms` apply only if the key is absent.
    Incr {
        by: i64,
        init: Option<i64>,
        ttl_ms: Option<u64>,
    },
    /// Append to the value. The number is the maximum length of the new value, in bytes.
    Append(HttpValue, usize),
    /// Set a new time to live, in ms.
    Touch(u64),
    Persist,
}

impl<'a> OperationFields<'a> {
    pub(crate) fn parse(text: &'a [u8]) -> Result<Self> {
        request_body::object(text).map_err(|error| {
            // serde's message for an unknown field would list the fields of all operations, so replace it.
            let known = Self::default().fields().map(|(name, _)| name);
            let names = field_names(text).unwrap_or_default();
            match names.keys().find(|name| !known.contains(&name.as_str())) {
                Some(name) if name == "ttl" => bad_request(UNKNOWN_FIELD_TTL),
                Some(name) => {
                    bad_request(format!("unknown field `{name:.40}`; /v1/openapi.json lists the fields"))
                }
                None => error,
            }
        })
    }

    /// Parses the body of a `PUT`, and recognises a document that was sent without the enclosing `value`.
    pub(crate) fn parse_put(text: &'a [u8]) -> Result<Self> {
        let parsed = Self::parse(text);
        let has_content = match &parsed {
            Ok(fields) => fields.value.is_some() || fields.value_b64.is_some() || fields.absent.is_some(),
            Err(_) => field_names(text).is_none_or(|names| {
                ["value", "value_b64", "absent"].into_iter().any(|name| names.contains_key(name))
            }),
        };
        if !has_content {
            return Err(bad_request(
                "the field `value` is missing; send {\"value\": …}, or use /v1/raw to store the body as it is",
            ));
        }
        parsed
    }

    pub(crate) fn set(&self, value_bytes_max: usize) -> Result<WriteOperation> {
        let value = self.value()?.check_size(value_bytes_max)?;
        let HttpValue { bytes, content } = match &self.content_type {
            Some(content_type) => value.with_content_type(content_type)?,
            None => value,
        };
        let expiry = match (self.keep_ttl, self.ttl_ms) {
            (Some(_), Some(_)) => return Err(bad_request("keep_ttl and ttl_ms are mutually exclusive")),
            (Some(true), None) => Expiry::Keep,
            (_, ttl_ms) => ttl::from_json(ttl_ms)?,
        };
        Ok(WriteOperation::Set(HttpValue { bytes, content: content.tagged(self.tags()?) }, expiry))
    }

    pub(crate) fn required_ttl_ms(&self) -> Result<u64> {
        ttl::required(self.ttl_ms)
    }

    pub(crate) fn tags(&self) -> Result<Tags> {
        let listed = |tags: &RawValue| request_body::list(tags.get().as_bytes(), LISTED_TAGS_MAX, "tags");
        let tags: Vec<String> = self.tags.map(listed).transpose()?.unwrap_or_default();
        Tags::of(&tags).map_err(|error| invalid_value(error.to_string()))
    }

    /// Returns the negative-caching TTL in milliseconds and the tags if the body of a `PUT` marks the key as
    /// absent at the origin, or `None` otherwise.
    pub(crate) fn absent(&self) -> Result<Option<(u64, Tags)>> {
        match self.absent {
            None => Ok(None),
            Some(true) => {
                self.allow_only(&["absent", "ttl_ms", "tags"])?;
                Ok(Some((ttl::required(self.ttl_ms)?, self.tags()?)))
            }
            Some(false) => Err(bad_request("the field `absent` (negative caching) must be true or omitted")),
        }
    }

    pub(crate) fn allow_only(&self, known: &[&str]) -> Result<()> {
        match self.present_fields().find(|name| !known.contains(name)) {
            Some(name @ ("if_version" | "if_absent")) if self.key.is_none() && self.key_b64.is_none() => {
                Err(bad_request(format!(
                    "field {name:?} is only allowed in /v1/batch and /v1/txn; use the header If-Match or If-None-Match"
                )))
            }
            Some(name) => Err(bad_request(format!(
                "field {name:?} is not allowed in this operation, which accepts {}",
                known.join(", ")
            ))),
            None => Ok(()),
        }
    }

    /// Parses the body of a `PATCH`. Rejects `set` and `delete`, which have their own methods.
    pub(crate) fn patch(&self, value_bytes_max: usize) -> Result<WriteOperation> {
        match self.op.as_deref() {
            Some("set" | "delete") => Err(bad_request("op must be incr, append, touch or persist for PATCH")),
            _ => self.write_operation(&[], value_bytes_max),
        }
    }

    /// Parses a write operation. `others` lists the fields allowed besides the operation's own.
    pub(crate) fn write_operation(&self, others: &[&str], value_bytes_max: usize) -> Result<WriteOperation> {
        let op = self
            .op
            .as_deref()
            .ok_or_else(|| bad_request("the field `op` is required, such as \"incr\" or \"append\""))?;

        let own: &[&str] = match op {
            "set" => &["value", "value_b64", "content_type", "ttl_ms", "tags", "if_absent"],
            "incr" => &["by", "init", "ttl_ms"],
            "append" => &["value", "value_b64"],
            "touch" => &["ttl_ms"],
            "delete" | "persist" => &[],
            other => {
                return Err(bad_request(format!(
                    "unknown op: {other:?}; writes are set, delete, incr, append, touch and persist"
                )));
            }
        };
        self.allow_only(&[&["op"], own, others].concat())?;

        match op {
            "set" => self.set(value_bytes_max),
            "incr" => self.incr(),
            "append" => {
                Ok(WriteOperation::Append(self.suffix()?.check_size(value_bytes_max)?, value_bytes_max))
            }
            "touch" => ttl::required(self.ttl_ms).map(WriteOperation::Touch),
            "persist" => Ok(WriteOperation::Persist),
            _ => Ok(WriteOperation::Delete),
        }
    }

    fn incr(&self) -> Result<WriteOperation> {
        let by = integer("by", self.by)?.unwrap_or(1);
        let init = integer("init", self.init)?;
        let ttl_ms = self.ttl_ms.map(|ttl_ms| ttl::required(Some(ttl_ms))).transpose()?;
        if ttl_ms.is_some() && init.is_none() {
            return Err(bad_request(
                "ttl_ms applies to a counter that incr creates, so it requires init, such as 0",
            ));
        }
        Ok(WriteOperation::Incr { by, init, ttl_ms })
    }

    fn value(&self) -> Result<HttpValue> {
        match (self.value, &self.value_b64) {
            (Some(json), None) => HttpValue::from_json(json),
            (None, Some(base64)) => HttpValue::from_base64(base64),
            (None, None) => Err(bad_request("value or value_b64 is required")),
            (Some(_), Some(_)) => Err(bad_request("value and value_b64 are mutually exclusive")),
        }
    }

    fn suffix(&self) -> Result<HttpValue> {
        let value = self.value()?;
        match value.content {
            Content::Text | Content::Octets => Ok(value),
            _ => Err(invalid_value("append requires a string value or value_b64")),
        }
    }

    fn present_fields(&self) -> impl Iterator<Item = &'static str> {
        self.fields().into_iter().filter_map(|(name, is_present)| is_present.then_some(name))
    }

    /// Returns the name of every field, and whether it is present.
    fn fields(&self) -> [(&'static str, bool); 17] {
        [
            ("op", self.op.is_some()),
            ("ns", self.ns.is_some()),
            ("key", self.key.is_some()),
            ("key_b64", self.key_b64.is_some()),
            ("value", self.value.is_some()),
            ("value_b64", self.value_b64.is_some()),
            ("content_type", self.content_type.is_some()),
            ("ttl_ms", self.ttl_ms.is_some()),
            ("tags", self.tags.is_some()),
            ("keep_ttl", self.keep_ttl.is_some()),
            ("absent", self.absent.is_some()),
            ("by", self.by.is_some()),
            ("init", self.init.is_some()),
            ("if_version", self.if_version.is_some()),
            ("if_absent", self.if_absent.is_some()),
            ("fill", self.fill.is_some()),
            ("refresh_ms", self.refresh_ms.is_some()),
        ]
    }
}

impl WriteOperation {
    pub(crate) fn command(self, key: Key, condition: Condition) -> Command {
        match self {
            Self::Set(HttpValue { bytes: value, content }, expiry) => {
                Command::Set(Set { key, value, content, expiry, condition })
            }
            Self::Delete => Command::Delete(Delete { key, condition }),
            Self::Incr { by, init, ttl_ms } => Command::Incr(Incr { key, by, init, ttl_ms, condition }),
            Self::Append(HttpValue { bytes: suffix, content }, bytes_max) => {
                let len_max = bytes_max as u64;
                Command::Append(Append { key, suffix, content, len_max, condition })
            }
            Self::Touch(ttl_ms) => Command::Touch(Touch { key, ttl_ms, condition }),
            Self::Persist => Command::Persist(Persist { key, condition }),
        }
    }
}

/// Returns the field names of a rejected body, or `None` if it is no JSON object or too large to parse again.
fn field_names(text: &[u8]) -> Option<BTreeMap<String, IgnoredAny>> {
    if text.len() > EXPLAINED_BODY_BYTES_MAX {
        return None;
    }
    serde_json::from_slice(text).ok()
}

/// Parses an optional 64-bit integer. `null` counts as absent.
fn integer(name: &str, field: Option<&RawValue>) -> Result<Option<i64>> {
    match field.map(RawValue::get) {
        None | Some("null") => Ok(None),
        Some(number) => number
            .parse()
            .map(Some)
            .map_err(|_| invalid_value(format!("{name} must be a 64-bit integer, got {number:.40}"))),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_api::error::ErrorKind;

    use super::*;

    /// The size limit of a value, in bytes.
    const MAX: usize = 8;

    fn put(text: &str) -> Result<WriteOperation> {
        let fields = OperationFields::parse(text.as_bytes())?;
        fields.allow_only(&["value", "value_b64", "content_type", "ttl_ms"])?;
        fields.set(MAX)
    }

    fn patch(text: &str) -> Result<WriteOperation> {
        OperationFields::parse(text.as_bytes())?.patch(MAX)
    }

    fn text(text: &'static str) -> HttpValue {
        HttpValue { bytes: Bytes::from_static(text.as_bytes()), content: Content::Text }
    }

    #[test]
    fn put_has_a_value_and_an_optional_ttl() {
        assert_eq!(put(r#"{"value":"x"}"#), Ok(WriteOperation::Set(text("x"), Expiry::Default)));
        assert_eq!(
            put(r#"{"value":"x","ttl_ms":5}"#),
            Ok(WriteOperation::Set(text("x"), Expiry::JitteredMs(5)))
        );
        let null = HttpValue { bytes: Bytes::from_static(b"null"), content: Content::Json };
        assert_eq!(put(r#"{"value":null,"ttl_ms":null}"#), Ok(WriteOperation::Set(null, Expiry::Never)));
    }

    #[test]
    fn content_type_sets_the_type_of_a_string() {
        let octets = HttpValue { content: Content::Octets, ..text("123") };
        assert_eq!(
            put(r#"{"value":"123","content_type":"application/octet-stream"}"#),
            Ok(WriteOperation::Set(octets, Expiry::Default))
        );
        for body in [
            r#"{"value":1,"content_type":"text/csv"}"#,
            r#"{"value":"x","content_type":"csv"}"#,
            r#"{"value":"{","content_type":"application/json"}"#,
        ] {
            assert_eq!(put(body).unwrap_err().kind, ErrorKind::InvalidValue, "{body}");
        }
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
        assert_eq!(patch(r#"{"op":"incr"}"#), Ok(WriteOperation::Incr { by: 1, init: None, ttl_ms: None }));
        assert_eq!(
            patch(r#"{"op":"incr","by":-5,"init":0}"#),
            Ok(WriteOperation::Incr { by: -5, init: Some(0), ttl_ms: None })
        );
        assert_eq!(patch(r#"{"op":"append","value":"x"}"#), Ok(WriteOperation::Append(text("x"), MAX)));
        assert_eq!(patch(r#"{"op":"touch","ttl_ms":7}"#), Ok(WriteOperation::Touch(7)));
        assert_eq!(patch(r#"{"op":"persist"}"#), Ok(WriteOperation::Persist));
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
