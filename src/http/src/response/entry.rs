//! The JSON representation of entries and keys, shared by single reads, batch operations and scans.

use quorate_primitives::time::GroupTime;
use quorate_state::collection::Collection;
use quorate_state::command::Tags;
use quorate_state::map::Entry;
use quorate_state::rdb::RdbValue;
use serde::{Serialize, Serializer};

use super::remaining_ms;
use crate::value_encoding::{ValueView, encode_base64};

/// An entry that was read.
#[derive(Debug, Serialize)]
pub(crate) struct EntryBody<'a> {
    #[serde(flatten)]
    pub(super) name: Name<'a>,
    #[serde(flatten)]
    pub(super) details: EntryDetails<'a>,
}

/// An entry without its key.
#[derive(Debug, Serialize)]
pub(crate) struct EntryDetails<'a> {
    /// The type of a collection.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(flatten)]
    value: ValueView<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<std::borrow::Cow<'a, str>>,
    pub(super) version: u64,
    created_ms: GroupTime,
    modified_ms: GroupTime,
    expires_in_ms: Option<u64>,
}

/// One key of a scan page, with its entry if values were requested.
#[derive(Debug, Serialize)]
pub(crate) struct EntryRow<'a> {
    /// The key's bytes.
    #[serde(flatten, serialize_with = "key_name")]
    pub(crate) key: &'a [u8],
    /// The entry of the key.
    #[serde(flatten)]
    pub(crate) details: Option<EntryDetails<'a>>,
}

impl<'a> EntryDetails<'a> {
    /// `time_ms` is the time of the read, from which the remaining TTL is computed.
    pub(crate) fn new(entry: &'a Entry, time_ms: GroupTime) -> Self {
        let value = ValueView::new(&entry.value, &entry.content);
        Self {
            kind: entry.content.collection().map(|collection| collection.kind().name()),
            content_type: value.content_type(&entry.content),
            value,
            tags: tags(entry),
            version: entry.version,
            created_ms: entry.created_ms,
            modified_ms: entry.modified_ms,
            expires_in_ms: remaining_ms(entry.expiry_time, time_ms),
        }
    }
}

fn tags(entry: &Entry) -> Vec<std::borrow::Cow<'_, str>> {
    entry.content.tags().into_iter().flat_map(Tags::iter).map(String::from_utf8_lossy).collect()
}

/// A namespace and a key. A key that is not UTF-8 is written in base64.
#[derive(Debug, Serialize)]
pub(super) struct Name<'a> {
    pub(super) ns: &'a str,
    #[serde(flatten, serialize_with = "key_name")]
    pub(super) key: &'a [u8],
}

fn key_name<S: Serializer>(key: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    match std::str::from_utf8(key) {
        Ok(text) => serializer.collect_map([("key", text)]),
        Err(_) => serializer.collect_map([("key_b64", encode_base64(key))]),
    }
}

/// Returns an entry as a client parses it from a response, so that `quorate import` can compare the two.
///
/// # Errors
/// If the entry's value is stored as JSON but `serde_json` cannot parse it, for example because it is nested
/// too deeply.
pub fn entry_json(entry: &Entry) -> serde_json::Result<serde_json::Value> {
    serde_json::from_slice(&serde_json::to_vec(&EntryDetails::new(entry, GroupTime::ZERO))?)
}

/// One key of an export. Timestamps are absolute, and everything that an import needs is preserved.
#[derive(Debug, Serialize)]
struct ExportedKey<'a> {
    #[serde(flatten, serialize_with = "key_name")]
    key: &'a [u8],
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(flatten)]
    value: Option<ValueView<'a>>,
    /// The value in Redis `DUMP` format, if the JSON form cannot represent it: a stream, or a hash with
    /// expiring fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    dump_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<GroupTime>,
}

/// Appends a key and its entry as JSON, for `quorate export`. The entry's timestamps must be in Unix
/// milliseconds.
///
/// # Errors
/// If the serialisation of the value fails. `out` may then end with an incomplete object.
pub fn write_exported(out: &mut Vec<u8>, key: &[u8], entry: &Entry) -> serde_json::Result<()> {
    let collection = entry.content.collection();
    let is_dumped =
        matches!(collection, Some(Collection::Stream(_))) || entry.content.field_expiry_time().is_some();
    let dumped = collection.filter(|_| is_dumped).map(|value| RdbValue::Collection(value.clone()).dump());
    let value = (!is_dumped).then(|| ValueView::exact(&entry.value, &entry.content));
    let exported = ExportedKey {
        key,
        kind: collection.map(|collection| collection.kind().name()),
        content_type: value.as_ref().and_then(|value| value.content_type(&entry.content)),
        value,
        dump_b64: dumped.map(|dumped| encode_base64(&dumped)),
        tags: tags(entry),
        expires_at_ms: entry.expiry_time,
    };
    serde_json::to_writer(out, &exported)
}
