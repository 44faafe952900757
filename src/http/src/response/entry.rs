//! Entries and their keys as JSON. Single keys, the operations of a batch and pages use the same form.

use quorate_state::collection::Collection;
use quorate_state::rdb::DumpedValue;
use quorate_state::command::{Content, Tags};
use quorate_state::map::Entry;
use serde::{Serialize, Serializer};

use super::left_ms;
use crate::value::{ValueView, encode_base64};

/// An entry that was read.
#[derive(Debug, Serialize)]
pub(crate) struct EntryBody<'a> {
    #[serde(flatten)]
    pub(super) name: Name<'a>,
    #[serde(flatten)]
    pub(super) details: Details<'a>,
}

/// An entry without its key.
#[derive(Debug, Serialize)]
pub(crate) struct Details<'a> {
    /// The type of a collection.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(flatten)]
    value: ValueView<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<std::borrow::Cow<'a, str>>,
    pub(super) version: u64,
    created_ms: u64,
    modified_ms: u64,
    expires_in_ms: Option<u64>,
}

/// One key of a page, with its entry if the request asked for values.
#[derive(Debug, Serialize)]
pub(crate) struct EntryRow<'a> {
    /// The key's bytes.
    #[serde(flatten, serialize_with = "key_name")]
    pub(crate) key: &'a [u8],
    /// The entry of the key.
    #[serde(flatten)]
    pub(crate) details: Option<Details<'a>>,
}

impl<'a> Details<'a> {
    /// Returns the details of an entry at a group time.
    pub(crate) fn of(entry: &'a Entry, time_ms: u64) -> Self {
        let kind = match &entry.content {
            Content::Collection(collection) => Some(collection.kind().name()),
            _ => None,
        };
        Self {
            kind,
            value: ValueView::of(&entry.value, &entry.content),
            tags: entry
                .content
                .tags()
                .into_iter()
                .flat_map(Tags::iter)
                .map(String::from_utf8_lossy)
                .collect(),
            version: entry.version,
            created_ms: entry.created_ms,
            modified_ms: entry.modified_ms,
            expires_in_ms: left_ms(entry.deadline, time_ms),
        }
    }
}

/// A namespace and a key. A key that is not UTF-8 is written in base64.
#[derive(Debug, Serialize)]
pub(super) struct Name<'a> {
    pub(super) ns: &'a str,
    #[serde(flatten, serialize_with = "key_name")]
    pub(super) key: &'a [u8],
}

fn key_name<S: Serializer>(key: &&[u8], to: S) -> Result<S::Ok, S::Error> {
    match std::str::from_utf8(key) {
        Ok(text) => to.collect_map([("key", text)]),
        Err(_) => to.collect_map([("key_b64", encode_base64(key))]),
    }
}

/// Returns an entry as a client parses it from a response, so that `quorate import` can compare the two.
pub fn entry_json(entry: &Entry) -> serde_json::Result<serde_json::Value> {
    serde_json::from_slice(&serde_json::to_vec(&Details::of(entry, 0))?)
}

/// One key of an export. Its times are absolute, and nothing is lost that an import could write again.
#[derive(Debug, Serialize)]
struct Exported<'a> {
    #[serde(flatten, serialize_with = "key_name")]
    key: &'a [u8],
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(flatten)]
    value: Option<ValueView<'a>>,
    /// A stream, as Redis dumps it: JSON has no place for its groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    dump_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<std::borrow::Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

/// Appends a key and its entry as JSON, for `quorate export`. The times of the entry are in ms since 1970.
pub fn write_exported(out: &mut Vec<u8>, key: &[u8], entry: &Entry) -> serde_json::Result<()> {
    let collection =
        if let Content::Collection(collection) = &entry.content { Some(collection) } else { None };
    let is_stream = matches!(collection, Some(Collection::Stream(_)));
    let dumped =
        collection.filter(|_| is_stream).map(|stream| DumpedValue::Collection(stream.clone()).dump());
    let media = if let Content::Media(media) = entry.content.of_plain() { Some(media) } else { None };
    let exported = Exported {
        key,
        kind: collection.map(|collection| collection.kind().name()),
        value: (!is_stream).then(|| match std::str::from_utf8(&entry.value) {
            // What came over the Redis protocol is mostly text, though nobody has said so.
            Ok(text) if *entry.content.of_plain() == Content::Octets => ValueView::Text(text),
            _ => ValueView::of(&entry.value, &entry.content),
        }),
        dump_b64: dumped.map(|dumped| encode_base64(&dumped)),
        content_type: media.map(|media| String::from_utf8_lossy(media)),
        tags: entry.content.tags().into_iter().flat_map(Tags::iter).map(String::from_utf8_lossy).collect(),
        expires_at_ms: entry.deadline,
    };
    serde_json::to_writer(out, &exported)
}
