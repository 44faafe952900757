//! Conversion of values between their stored form and the JSON (`/v1/kv`) and raw (`/v1/raw`)
//! representations.
//!
//! - A JSON string, or `text/plain` in UTF-8, is stored as its text (`Text`). The JSON view is a string, and
//!   the raw view has the type `text/plain; charset=utf-8`.
//! - Other JSON, or `application/json` in UTF-8, is stored as its JSON text (`Json`). The JSON view is that
//!   JSON, and the raw view has the type `application/json`.
//! - A value from `value_b64` or a Redis command, or without a known type, is stored as bytes (`Octets`). The
//!   JSON view is a string, or `value_b64` if the bytes are not UTF-8. The raw view has the type
//!   `application/octet-stream`.
//! - Any other media type, or a JSON string sent as `application/json`, is stored as bytes with that type
//!   (`Media`). The JSON view is as for `Octets`, and the raw view has the stored type.
//!
//! The JSON view adds `content_type` if the value alone would be written back as another type. Bytes are
//! never parsed to guess a type: the Redis string `123` is the JSON string `"123"`.
//!
//! Numbers keep every digit, because JSON is stored as text and never converted to a float.

use std::borrow::Cow;

use axum::http::HeaderValue;
use bytes::Bytes;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{ContentTypeError, content_of};
use quorate_node::errors::{check_value_size, invalid_value};
use quorate_state::command::Content;
use serde_json::value::RawValue;

use crate::collections::CollectionView;
use crate::json_line::fits_a_line;
use crate::json_object::{JsonObject, field};

const OCTET_STREAM: &str = "application/octet-stream";

/// A value to store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpValue {
    pub(crate) bytes: Bytes,
    pub(crate) content: Content,
}

impl HttpValue {
    pub(crate) fn from_json(raw: &RawValue) -> Result<Self> {
        if raw.get().starts_with('"') {
            let text: String = serde_json::from_str(raw.get()).map_err(|error| {
                invalid_value(format!("the value is not a valid Unicode JSON string: {error}"))
            })?;
            return Ok(Self { bytes: text.into(), content: Content::Text });
        }
        Ok(Self { bytes: compact(raw.get()).into(), content: Content::Json })
    }

    /// Converts a value given in base64 (the standard alphabet, padded).
    pub(crate) fn from_base64(text: &str) -> Result<Self> {
        let bytes = BASE64.decode(text).map_err(|error| invalid_value(format!("bad base64: {error}")))?;
        Ok(Self { bytes: bytes.into(), content: Content::Octets })
    }

    /// Converts a raw body with its `Content-Type`. The raw view returns it byte for byte.
    pub(crate) fn from_raw(content_type: Option<&HeaderValue>, bytes: Bytes) -> Result<Self> {
        let content = content_of(content_type.map(HeaderValue::as_bytes), &bytes);
        let content = content.map_err(|error| match error {
            ContentTypeError::Type => Error::not_applied(ErrorKind::MediaType, error.to_string()),
            ContentTypeError::Json(_) => invalid_value(error.to_string()),
        })?;
        Ok(Self { bytes, content })
    }

    /// Applies the `content_type` field of a JSON request. The bytes stay as they are.
    pub(crate) fn with_content_type(self, content_type: &str) -> Result<Self> {
        if self.content == Content::Json {
            return Err(invalid_value("content_type requires a string value or value_b64"));
        }
        let content = content_of(Some(content_type.as_bytes()), &self.bytes)
            .map_err(|error| invalid_value(format!("content_type {content_type:?}: {error}")))?;
        Ok(Self { content, ..self })
    }

    pub(crate) fn check_size(self, bytes_max: usize) -> Result<Self> {
        check_value_size(self.bytes.len(), bytes_max).map(|()| self)
    }
}

/// Returns the bytes to store for a value given as JSON, and their type.
///
/// # Errors
/// `invalid-value` for a JSON string that is not valid Unicode, such as one with a lone surrogate.
pub fn json_value(raw: &RawValue) -> Result<(Bytes, Content)> {
    HttpValue::from_json(raw).map(|HttpValue { bytes, content }| (bytes, content))
}

/// The form in which the JSON view returns a value.
#[derive(Debug)]
pub(crate) enum ValueView<'a> {
    /// A JSON string.
    Text(&'a str),
    /// A JSON value other than a string.
    Json(&'a RawValue),
    /// Bytes in base64.
    Base64(String),
    /// A hash as an object, a sorted set as an array of members with scores, and other collections as arrays.
    Collection(CollectionView<'a>),
    /// A collection with all strings in base64, because at least one is not UTF-8.
    CollectionBase64(CollectionView<'a>),
}

impl<'a> ValueView<'a> {
    /// Chooses the form for a stored value. Only bytes that are not UTF-8 are returned in base64.
    pub(crate) fn new(bytes: &'a [u8], content: &'a Content) -> Self {
        let view = match content.base() {
            Content::Collection(collection) => Some(CollectionView::new(collection).into_value_view()),
            Content::Json => serde_json::from_slice(bytes).ok().map(Self::Json),
            _ => None,
        };
        view.unwrap_or_else(|| Self::text_or_base64(bytes))
    }

    /// Like [`Self::new`], but returns JSON as a string if its bytes would change otherwise. An import
    /// removes whitespace, and an export escapes whatever could split its line.
    pub(crate) fn exact(bytes: &'a [u8], content: &'a Content) -> Self {
        match Self::new(bytes, content) {
            Self::Json(json) if compact(json.get()).as_bytes() != bytes || !fits_a_line(json.get()) => {
                Self::text_or_base64(bytes)
            }
            view => view,
        }
    }

    /// Adds the field `value` or `value_b64`.
    pub(crate) fn add_to(&self, object: &mut JsonObject<'_>) {
        match self {
            Self::Text(text) => object.value(field!("value"), *text),
            Self::Json(json) => object.value(field!("value"), json),
            Self::Base64(text) => object.value(field!("value_b64"), text.as_str()),
            Self::Collection(collection) => object.value(field!("value"), collection),
            Self::CollectionBase64(collection) => object.value(field!("value_b64"), collection),
        }
    }

    fn text_or_base64(bytes: &'a [u8]) -> Self {
        std::str::from_utf8(bytes).map_or_else(|_| Self::Base64(BASE64.encode(bytes)), Self::Text)
    }

    /// Returns the `content_type` field, or `None` if this view already implies the stored type.
    pub(crate) fn content_type(&self, content: &'a Content) -> Option<Cow<'a, str>> {
        match (content.base(), self) {
            (Content::Media(name), _) => Some(String::from_utf8_lossy(name)),
            (Content::Octets, Self::Text(_)) => Some(OCTET_STREAM.into()),
            (Content::Json, Self::Text(_)) => Some("application/json".into()),
            _ => None,
        }
    }
}

pub(crate) fn content_type(content: &Content) -> HeaderValue {
    match content.base() {
        Content::Json | Content::Collection(_) => HeaderValue::from_static("application/json"),
        Content::Text => HeaderValue::from_static("text/plain; charset=utf-8"),
        Content::Media(name) => {
            HeaderValue::from_bytes(name).unwrap_or_else(|_| HeaderValue::from_static(OCTET_STREAM))
        }
        _ => HeaderValue::from_static(OCTET_STREAM),
    }
}

pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}

pub(crate) fn encode_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Removes the whitespace outside the strings of valid JSON.
pub(crate) fn compact(json: &str) -> String {
    let mut in_string = false;
    let mut escaped = false;
    let keep = |c: &char| {
        let kept = in_string || !matches!(c, ' ' | '\t' | '\n' | '\r');
        match (escaped, c) {
            (true, _) => escaped = false,
            (false, '\\') => escaped = true,
            (false, '"') => in_string = !in_string,
            (false, _) => {}
        }
        kept
    };
    json.chars().filter(keep).collect()
}

#[cfg(test)]
mod tests {
    use quorate_primitives::limits::CONTENT_TYPE_BYTES_MAX;

    use super::*;

    fn json(text: &str) -> Result<HttpValue> {
        HttpValue::from_json(serde_json::from_str(text).unwrap())
    }

    fn raw(content_type: &str, body: &'static [u8]) -> Result<HttpValue> {
        HttpValue::from_raw(Some(&HeaderValue::from_str(content_type).unwrap()), Bytes::from_static(body))
    }

    fn view(bytes: &[u8], content: &Content) -> String {
        crate::json_object::text_of(|object| ValueView::new(bytes, content).add_to(object))
    }

    #[test]
    fn a_json_string_is_stored_as_its_text() {
        let value = json(r#""a\n\u00e9\" {}""#).unwrap();
        assert_eq!((&value.bytes[..], value.content), ("a\né\" {}".as_bytes(), Content::Text));
        assert_eq!(json(r#""\ud800""#).unwrap_err().kind, ErrorKind::InvalidValue);
    }

    #[test]
    fn other_json_is_stored_compact_with_every_digit() {
        let value =
            json(" { \"a b\" : [ 1.10 , 123456789012345678901234567890 , \"x \\\" y\\\\\" ] }\n").unwrap();
        assert_eq!(value.content, Content::Json);
        assert_eq!(value.bytes, r#"{"a b":[1.10,123456789012345678901234567890,"x \" y\\"]}"#);
        assert_eq!(json("null").unwrap().bytes, "null");
    }

    #[test]
    fn base64_is_bytes() {
        assert_eq!(HttpValue::from_base64("AP8=").unwrap().bytes, &b"\x00\xff"[..]);
        for bad in ["AP8", "A", "!!!!", "AP8=\n"] {
            assert_eq!(HttpValue::from_base64(bad).unwrap_err().kind, ErrorKind::InvalidValue, "{bad}");
        }
    }

    #[test]
    fn raw_bodies_keep_their_type() {
        assert_eq!(HttpValue::from_raw(None, Bytes::new()).unwrap().content, Content::Octets);
        assert_eq!(raw("application/x-www-form-urlencoded", b"x").unwrap().content, Content::Octets);
        assert_eq!(raw("application/json", b" {} ").unwrap().content, Content::Json);
        assert_eq!(
            raw("application/json", b"\"x\"").unwrap().content,
            Content::Media("application/json".into())
        );
        assert_eq!(raw("Text/Plain; charset=\"UTF-8\"", b"x").unwrap().content, Content::Text);
        assert_eq!(raw("text/plain", b"\xff").unwrap().content, Content::Media("text/plain".into()));
        assert_eq!(raw("image/png", b"\x89").unwrap().content, Content::Media("image/png".into()));
    }

    #[test]
    fn raw_bodies_that_contradict_their_type_are_refused() {
        assert_eq!(raw("application/json", b"{").unwrap_err().kind, ErrorKind::InvalidValue);
        assert_eq!(raw("application/json", b"").unwrap_err().kind, ErrorKind::InvalidValue);
        for bad in ["nonsense", "", &format!("a/{}", "x".repeat(CONTENT_TYPE_BYTES_MAX))] {
            assert_eq!(raw(bad, b"").unwrap_err().kind, ErrorKind::MediaType, "{bad}");
        }
    }

    #[test]
    fn json_view_uses_base64_only_for_binary_data() {
        assert_eq!(view(b"a\"b", &Content::Text), r#"{"value":"a\"b"}"#);
        assert_eq!(view(b"{\"n\":1.10}", &Content::Json), r#"{"value":{"n":1.10}}"#);
        assert_eq!(view(b"\x00\xff", &Content::Octets), r#"{"value_b64":"AP8="}"#);
        assert_eq!(view(b"\xff", &Content::Text), r#"{"value_b64":"/w=="}"#);
        assert_eq!(view(b"\"x\"", &Content::Media("application/json".into())), r#"{"value":"\"x\""}"#);
        assert_eq!(view(b"123", &Content::Octets), r#"{"value":"123"}"#);
    }

    #[test]
    fn a_value_past_the_limit_is_too_large() {
        let value = json("\"abc\"").unwrap();
        assert!(value.clone().check_size(3).is_ok());
        assert_eq!(value.check_size(2).unwrap_err().kind, ErrorKind::TooLarge);
    }

    proptest::proptest! {
        #[test]
        fn compacting_keeps_the_meaning(keys in proptest::collection::vec("\\PC{0,6}", 0..6)) {
            let value = serde_json::json!({ "a": keys, "b": [null, -1.5, { "c": true }] });
            let pretty = serde_json::to_string_pretty(&value).unwrap();
            proptest::prop_assert_eq!(compact(&pretty), serde_json::to_string(&value).unwrap());
        }
    }
}
