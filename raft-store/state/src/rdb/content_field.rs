//! The AUX field in which a dump keeps the content type and the tags of a string.
//!
//! Redis and Valkey skip AUX fields that they do not know. The field applies to the next key. It precedes
//! that key's expiry time, because some readers forget an expiry time when an AUX field follows it. Its value
//! is the [`Content`], encoded as in a backup.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder};

use super::RdbValue;
use super::file::opcode;
use super::strings::put_string;
use crate::command::{Content, content, put_content};

/// The name of the AUX field. Redis would log a name that begins with `%`, once for each key.
pub(super) const NAME: &[u8] = b"quorate-content";

/// Appends the field, unless the string is like those of Redis: bytes without tags.
pub(super) fn put(out: &mut Vec<u8>, content: &Content) {
    if *content == Content::Octets {
        return;
    }
    let mut encoded = Vec::new();
    put_content(&mut encoded, content);

    out.push(opcode::AUX);
    put_string(out, NAME);
    put_string(out, &encoded);
}

/// Returns the content of `value`, given the field that preceded its key.
pub(super) fn read(field: Option<Bytes>, value: &RdbValue) -> Result<Content, DecodeError> {
    const INVALID: DecodeError =
        DecodeError::Invalid("content type or tags in the AUX field quorate-content");

    let Some(field) = field else { return Ok(Content::Octets) };
    let mut input = Decoder::new(field);
    let content = content(&mut input).map_err(|_| INVALID)?;
    input.finish().map_err(|_| INVALID)?;

    // The field only describes a string, and must not change how its bytes are stored.
    let is_for_string = matches!(value, RdbValue::String(_))
        && !matches!(content, Content::Compressed(_) | Content::Collection(_));
    if is_for_string && content.check().is_ok() { Ok(content) } else { Err(INVALID) }
}
