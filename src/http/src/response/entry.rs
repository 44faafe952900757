//! The JSON representation of entries and keys, shared by single reads, batch operations, scans, watches and
//! exports.

use quorate_primitives::time::GroupTime;
use quorate_state::collection::Collection;
use quorate_state::map::Entry;
use quorate_state::rdb::RdbValue;

use super::remaining_ms;
use crate::json_line::rewrite_as_line;
use crate::json_object::{JsonObject, field, write_object};
use crate::value_encoding::{ValueView, encode_base64};

/// Adds a key. One that is not UTF-8 is written in base64.
pub(crate) fn add_key(object: &mut JsonObject<'_>, key: &[u8]) {
    match std::str::from_utf8(key) {
        Ok(text) => object.value(field!("key"), text),
        Err(_) => object.value(field!("key_b64"), encode_base64(key).as_str()),
    }
}

/// Adds an entry without its key. Its remaining TTL counts from `time_ms`, the time of the read.
pub(crate) fn add_entry(object: &mut JsonObject<'_>, entry: &Entry, time_ms: GroupTime) {
    add_type(object, entry);
    add_value(object, entry, &ValueView::new(&entry.value, &entry.content));
    add_tags(object, entry);

    object.number(field!("version"), entry.version);
    object.number(field!("created_ms"), entry.created_ms.as_ms());
    object.number(field!("modified_ms"), entry.modified_ms.as_ms());
    object.number_or_null(field!("expires_in_ms"), remaining_ms(entry.expiry_time, time_ms));
}

fn add_type(object: &mut JsonObject<'_>, entry: &Entry) {
    if let Some(collection) = entry.content.collection() {
        object.value(field!("type"), collection.kind().name());
    }
}

fn add_value<'a>(object: &mut JsonObject<'_>, entry: &'a Entry, value: &ValueView<'a>) {
    value.add_to(object);
    if let Some(content_type) = value.content_type(&entry.content) {
        object.value(field!("content_type"), &*content_type);
    }
}

fn add_tags(object: &mut JsonObject<'_>, entry: &Entry) {
    if let Some(tags) = entry.content.tags().filter(|tags| tags.iter().next().is_some()) {
        object.array(field!("tags"), tags.iter(), |out, tag| {
            serde_json::to_writer(out, &String::from_utf8_lossy(tag))
        });
    }
}

/// Returns an entry as a client parses it from a response, so that `quorate import` can compare the two.
///
/// # Errors
/// If the entry's value is stored as JSON but `serde_json` cannot parse it, for example because it is nested
/// too deeply.
pub fn entry_json(entry: &Entry) -> serde_json::Result<serde_json::Value> {
    let mut text = Vec::new();
    write_object(&mut text, |object| add_entry(object, entry, GroupTime::ZERO))?;
    serde_json::from_slice(&text)
}

/// Appends a key and its entry as one line of JSON, for `quorate export`. Everything that an import needs is
/// preserved. The entry's timestamps must be in Unix milliseconds.
///
/// # Errors
/// If the serialisation of the value fails. `out` then ends with invalid JSON.
pub fn write_exported(out: &mut Vec<u8>, key: &[u8], entry: &Entry) -> serde_json::Result<()> {
    // The JSON form cannot represent a stream, or a hash with expiring fields. Redis's `DUMP` format can.
    let needs_dump = |collection: &&Collection| {
        matches!(collection, Collection::Stream(_)) || entry.content.field_expiry_time().is_some()
    };

    let start = out.len();
    write_object(out, |object| {
        add_key(object, key);
        add_type(object, entry);
        match entry.content.collection().filter(needs_dump) {
            Some(collection) => {
                let dumped = RdbValue::Collection(collection.clone()).dump();
                object.value(field!("dump_b64"), encode_base64(&dumped).as_str());
            }
            None => add_value(object, entry, &ValueView::exact(&entry.value, &entry.content)),
        }
        add_tags(object, entry);
        if let Some(expiry_time) = entry.expiry_time {
            object.number(field!("expires_at_ms"), expiry_time.as_ms());
        }
    })?;
    rewrite_as_line(out, start);
    Ok(())
}
