//! The client's types for reading and writing entries.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::base64::{BASE64, Engine as _};
use crate::finite::Finite;
use crate::locks::Fence;
use crate::{ClientError, OwnedLock, millis, to_json};

/// The value of a key.
#[derive(Debug, Clone)]
pub enum EntryValue {
    /// Text.
    Text(String),
    /// Any JSON value except a string, kept verbatim so that numbers lose no precision. A list, set, sorted
    /// set or hash is an array or an object.
    Json(Box<RawValue>),
    /// Bytes, such as a string written by a Redis client. [`Self::text`] returns them if they are UTF-8.
    Bytes(Bytes),
}

impl EntryValue {
    /// Returns the value if it is text, or bytes that are valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Bytes(bytes) => std::str::from_utf8(bytes).ok(),
            Self::Json(_) => None,
        }
    }

    /// Returns the bytes of the value, which for JSON are those of its text.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Json(json) => json.get().as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }

    /// Returns the bytes that a serializer gets. For one that reads JSON, text is quoted as a JSON string.
    pub(crate) fn into_serialized(self, is_json: bool) -> Bytes {
        match self {
            Self::Text(text) if is_json => serde_json::Value::String(text).to_string().into(),
            Self::Text(text) => text.into(),
            Self::Json(json) => Bytes::copy_from_slice(json.get().as_bytes()),
            Self::Bytes(bytes) => bytes,
        }
    }

    /// Returns the value that a serializer's output is stored as.
    pub(crate) fn from_serialized(bytes: Bytes, is_json: bool) -> Self {
        let json = if is_json { serde_json::from_slice(&bytes).ok() } else { None };
        json.map_or(Self::Bytes(bytes), Self::Json)
    }

    /// Deserialises the value as JSON.
    ///
    /// # Errors
    /// If the value is not valid JSON, or not a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        match self {
            Self::Text(text) => serde_json::from_value(text.as_str().into()),
            Self::Json(_) | Self::Bytes(_) => serde_json::from_slice(self.bytes()),
        }
    }
}

impl From<&str> for EntryValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for EntryValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<Bytes> for EntryValue {
    fn from(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }
}

impl From<Vec<u8>> for EntryValue {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes.into())
    }
}

/// An entry that was read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FetchedEntry {
    /// The key's value.
    pub value: EntryValue,
    /// The media type, if the value was stored with one that its variant does not imply.
    pub content_type: Option<String>,
    /// The key's version, which increases with each change.
    pub version: u64,
    /// The remaining TTL at the time of the read. `None` if the key does not expire.
    pub expires_in: Option<Duration>,
}

/// The JSON form of an entry.
#[derive(Debug, Deserialize)]
pub(crate) struct ReceivedEntry {
    key: Option<String>,
    key_b64: Option<String>,
    value: Option<Box<RawValue>>,
    value_b64: Option<Box<RawValue>>,
    content_type: Option<String>,
    /// The version, which is also present for removed keys.
    pub(crate) version: u64,
    created_ms: Option<u64>,
    expires_in_ms: Option<u64>,
}

/// The JSON form of a read's result in a batch, which is parsed in one pass whether it is an entry or a
/// problem.
#[derive(Deserialize)]
pub(crate) struct ReceivedRead {
    status: u16,
    r#type: Option<String>,
    value: Option<Box<RawValue>>,
    value_b64: Option<Box<RawValue>>,
    content_type: Option<String>,
    version: Option<u64>,
    expires_in_ms: Option<u64>,
}

impl ReceivedRead {
    /// Returns the entry of a hit or the `None` of a miss, unless the result is neither.
    pub(crate) fn hit_or_miss(self) -> Option<Option<FetchedEntry>> {
        let Self { status, r#type, value, value_b64, content_type, version, expires_in_ms } = self;
        if status != 200 {
            return (status == 404 && r#type? == "/problems/miss").then_some(None);
        }

        let (key, key_b64, created_ms, version) = (None, None, None, version?);
        let received = ReceivedEntry {
            key,
            key_b64,
            value,
            value_b64,
            content_type,
            version,
            created_ms,
            expires_in_ms,
        };
        received.entry().ok().map(Some)
    }
}

/// Decodes a key that was sent as text or, if it is not valid UTF-8, as base64.
pub fn decode_key(key: Option<String>, key_b64: Option<String>) -> Option<Bytes> {
    key.map(Bytes::from).or_else(|| BASE64.decode(key_b64?).ok().map(Bytes::from))
}

impl FetchedEntry {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, ClientError> {
        let received: ReceivedEntry =
            serde_json::from_slice(body).map_err(|error| invalid_entry(&error.to_string()))?;
        received.entry()
    }
}

impl ReceivedEntry {
    /// Returns whether a change event includes the entry. `value` cannot show that, because the JSON value
    /// `null` is read as `None`.
    pub(crate) fn has_value(&self) -> bool {
        self.created_ms.is_some()
    }

    pub(crate) fn key_and_entry(mut self) -> Result<(Bytes, FetchedEntry), ClientError> {
        let key = decode_key(self.key.take(), self.key_b64.take());
        Ok((key.ok_or_else(|| invalid_entry("it has no key"))?, self.entry()?))
    }

    pub(crate) fn entry(self) -> Result<FetchedEntry, ClientError> {
        let value = match (self.value, self.value_b64) {
            (_, Some(encoded)) => binary_value(&encoded)?,
            (Some(value), None) if value.get().starts_with('"') => {
                let text: String =
                    serde_json::from_str(value.get()).map_err(|error| invalid_entry(&error.to_string()))?;

                // The node sends bytes that are valid UTF-8 as a string too. Only the content type
                // distinguishes them from text.
                if self.content_type.is_some() {
                    EntryValue::Bytes(text.into())
                } else {
                    EntryValue::Text(text)
                }
            }
            (Some(value), None) => EntryValue::Json(value),
            // An entry without a value field has the JSON value `null`.
            (None, None) => EntryValue::Json(RawValue::NULL.to_owned()),
        };
        let expires_in = self.expires_in_ms.map(Duration::from_millis);
        let content_type = self.content_type.filter(|name| name != "application/octet-stream");
        Ok(FetchedEntry { value, content_type, version: self.version, expires_in })
    }
}

/// Converts the field `value_b64`, which contains bytes or a collection with a binary element.
fn binary_value(encoded: &RawValue) -> Result<EntryValue, ClientError> {
    if let Ok(text) = serde_json::from_str::<String>(encoded.get()) {
        let bytes = BASE64.decode(text).map_err(|error| invalid_entry(&error.to_string()))?;
        return Ok(EntryValue::Bytes(bytes.into()));
    }

    // All strings of the collection are in base64. It keeps the name of the field, so that the application
    // cannot mistake those strings for text.
    let collection = RawValue::from_string(format!(r#"{{"value_b64":{encoded}}}"#));
    Ok(EntryValue::Json(collection.map_err(|error| invalid_entry(&error.to_string()))?))
}

fn invalid_entry(detail: &str) -> ClientError {
    ClientError::Invalid(format!("the entry in the response cannot be decoded: {detail}"))
}

/// A write of one key: its value, TTL, tags and conditions.
#[derive(Debug, Clone)]
pub struct Put {
    pub(crate) value: EntryValue,
    content_type: Option<String>,
    expires_in: Option<Duration>,
    keep_ttl: bool,
    tags: Vec<String>,
    pub(crate) if_version: Option<u64>,
    pub(crate) if_absent: bool,
    pub(crate) if_present: bool,
    pub(crate) fence: Option<Fence>,
}

impl Put {
    /// Creates a write of this value. The namespace's TTL policy applies; without one, the key never expires.
    pub fn new(value: impl Into<EntryValue>) -> Self {
        Self {
            value: value.into(),
            content_type: None,
            expires_in: None,
            keep_ttl: false,
            tags: Vec::new(),
            if_version: None,
            if_absent: false,
            if_present: false,
            fence: None,
        }
    }

    /// Creates a write of this value, serialised as JSON.
    ///
    /// # Errors
    /// If serialisation fails, or the value contains an infinity or NaN, which JSON cannot represent.
    pub fn json(value: &impl Serialize) -> serde_json::Result<Self> {
        Ok(Self::new(EntryValue::Json(serde_json::value::to_raw_value(&Finite(value))?)))
    }

    /// Sets the media type of text or bytes, such as [`FetchedEntry::content_type`].
    pub fn content_type(self, media_type: impl Into<String>) -> Self {
        Self { content_type: Some(media_type.into()), ..self }
    }

    /// Sets the TTL.
    pub fn expires_in(self, time: Duration) -> Self {
        Self { expires_in: Some(time), ..self }
    }

    /// Keeps the TTL of an existing key. It cannot be combined with [`Self::expires_in`].
    pub fn keep_ttl(self) -> Self {
        Self { keep_ttl: true, ..self }
    }

    /// Tags the value. Invalidating any of these tags removes it.
    pub fn tags<T: Into<String>>(self, tags: impl IntoIterator<Item = T>) -> Self {
        Self { tags: tags.into_iter().map(Into::into).collect(), ..self }
    }

    /// Sets the key only if it currently has this version.
    pub fn if_version(self, version: u64) -> Self {
        Self { if_version: Some(version), ..self }
    }

    /// Sets the key only if it is absent.
    pub fn if_absent(self) -> Self {
        Self { if_absent: true, ..self }
    }

    /// Sets the key only if it exists.
    pub fn if_present(self) -> Self {
        Self { if_present: true, ..self }
    }

    /// Sets the key only if the caller still owns this lock, by sending its fencing token. Without
    /// [`Self::expires_in`], the key keeps its TTL.
    pub fn fenced_by(self, lock: &OwnedLock) -> Self {
        Self { fence: Some(Fence::of(lock)), ..self }
    }

    pub(crate) fn body(&self) -> Result<String, ClientError> {
        // The node accepts a key that matches any `If-Match`, so `*` would override the version.
        if self.if_present && self.if_version.is_some() {
            return Err(ClientError::Invalid(
                "`if_version` implies `if_present`; use only one of them".into(),
            ));
        }
        to_json(&self.fields())
    }

    pub(crate) fn fields(&self) -> PutBody<'_> {
        let value = match &self.value {
            EntryValue::Text(text) => ValueField::Text(text),
            EntryValue::Json(json) => ValueField::Json(json),
            EntryValue::Bytes(bytes) => ValueField::Bytes(BASE64.encode(bytes)),
        };
        let ttl_ms = self.expires_in.map(millis);
        let keep_ttl = self.keep_ttl || (self.fence.is_some() && ttl_ms.is_none());
        PutBody { value, content_type: self.content_type.as_deref(), ttl_ms, keep_ttl, tags: &self.tags }
    }
}

/// The JSON form of a write, without its key and conditions.
#[derive(Serialize)]
pub(crate) struct PutBody<'a> {
    #[serde(flatten)]
    value: ValueField<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keep_ttl: bool,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    tags: &'a [String],
}

#[derive(Serialize)]
enum ValueField<'a> {
    #[serde(rename = "value")]
    Text(&'a str),
    #[serde(rename = "value")]
    Json(&'a RawValue),
    #[serde(rename = "value_b64")]
    Bytes(String),
}

impl<V: Into<EntryValue>> From<V> for Put {
    fn from(value: V) -> Self {
        Self::new(value)
    }
}

/// The result of a successful write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct PutResult {
    /// The key's new version.
    pub version: u64,
    /// Whether the key was absent before.
    pub created: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(json: &str) -> EntryValue {
        FetchedEntry::parse(json.as_bytes()).unwrap().value
    }

    #[test]
    fn values_are_parsed_by_type() {
        assert_eq!(value(r#"{"value":"a\nb","version":1}"#).text(), Some("a\nb"));
        assert_eq!(value(r#"{"value":{"n":1.10},"version":1}"#).bytes(), br#"{"n":1.10}"#);
        assert_eq!(value(r#"{"value":null,"version":1}"#).bytes(), b"null");
        assert_eq!(value(r#"{"value_b64":"AP8=","version":1}"#).bytes(), b"\0\xff");
        assert_eq!(value(r#"{"value":[1,2],"version":1}"#).json::<Vec<u8>>().unwrap(), [1, 2]);
        assert_eq!(value(r#"{"value":"x","version":1}"#).json::<String>().unwrap(), "x");
        assert_eq!(value(r#"{"value_b64":["AP8="],"version":1}"#).bytes(), br#"{"value_b64":["AP8="]}"#);
    }

    #[test]
    fn a_redis_string_is_text_and_is_written_back_as_bytes() {
        let read = value(r#"{"value":"123","content_type":"application/octet-stream","version":1}"#);
        assert_eq!(read.text(), Some("123"));
        assert_eq!(Put::new(read).body().unwrap(), r#"{"value_b64":"MTIz"}"#);
    }

    #[test]
    fn a_media_type_can_be_written_back() {
        let read = FetchedEntry::parse(br#"{"value":"123","content_type":"text/csv","version":1}"#).unwrap();
        let put = Put::new(read.value).content_type(read.content_type.unwrap());
        assert_eq!(put.body().unwrap(), r#"{"value_b64":"MTIz","content_type":"text/csv"}"#);
    }

    #[test]
    fn put_serialises_value_and_ttl() {
        let body = |put: Put| put.body().unwrap();
        assert_eq!(body("a\"b".into()), r#"{"value":"a\"b"}"#);
        assert_eq!(body(Put::json(&[1.5]).unwrap()), r#"{"value":[1.5]}"#);
        let bytes = Put::new(vec![0, 255]).expires_in(Duration::from_micros(1500));
        assert_eq!(body(bytes), r#"{"value_b64":"AP8=","ttl_ms":2}"#);
    }
}
