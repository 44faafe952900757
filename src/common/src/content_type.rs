//! Maps the media type of an incoming value to the content type with which it is stored.

use bytes::Bytes;
use quorate_base::limits::CONTENT_TYPE_BYTES_MAX;
use quorate_state::command::Content;
use serde_json::value::RawValue;

/// Why a value cannot be stored with its media type.
#[derive(Debug, thiserror::Error)]
pub enum ContentTypeError {
    /// The media type is malformed or too long.
    #[error(
        "invalid Content-Type: expected type/subtype in at most {CONTENT_TYPE_BYTES_MAX} ASCII characters"
    )]
    Type,
    /// The media type is JSON, but the value is not valid JSON.
    #[error("the body is not JSON: {0}")]
    Json(serde_json::Error),
}

/// Returns the content type for a value sent with this `Content-Type`. The value's bytes are stored
/// unchanged.
pub fn content_of(content_type: Option<&[u8]>, bytes: &Bytes) -> Result<Content, ContentTypeError> {
    let Some(content_type) = content_type else { return Ok(Content::Octets) };
    let media_type = std::str::from_utf8(content_type).map_err(|_| ContentTypeError::Type)?.trim();
    match normalize_media_type(media_type).as_str() {
        "application/octet-stream" | "application/x-www-form-urlencoded" => Ok(Content::Octets),
        "application/json" => json_content(bytes),
        "text/plain" | "text/plain;charset=utf-8" if std::str::from_utf8(bytes).is_ok() => Ok(Content::Text),
        _ => media(media_type),
    }
}

/// Returns a media type in lower case, without blanks and quotes, for comparisons.
pub fn normalize_media_type(media_type: &str) -> String {
    media_type.chars().filter(|c| !matches!(c, ' ' | '\t' | '"')).collect::<String>().to_ascii_lowercase()
}

fn json_content(bytes: &Bytes) -> Result<Content, ContentTypeError> {
    let raw: &RawValue = serde_json::from_slice(bytes).map_err(ContentTypeError::Json)?;
    match raw.get().starts_with('"') {
        true => Ok(Content::Media(Bytes::from_static(b"application/json"))),
        false => Ok(Content::Json),
    }
}

fn media(name: &str) -> Result<Content, ContentTypeError> {
    let printable = name.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if name.len() > CONTENT_TYPE_BYTES_MAX || !printable || !name.contains('/') {
        return Err(ContentTypeError::Type);
    }
    Ok(Content::Media(Bytes::copy_from_slice(name.as_bytes())))
}
