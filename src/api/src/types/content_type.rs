//! The mapping from media types to stored content types.

use bytes::Bytes;
use quorate_primitives::limits::CONTENT_TYPE_BYTES_MAX;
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
/// unchanged. A value that is not the UTF-8 text or JSON that its `charset` promises keeps its media type.
///
/// # Errors
/// [`ContentTypeError::Type`] if the media type is malformed or too long, and [`ContentTypeError::Json`] if
/// it is `application/json`, without parameters, but the value is not JSON.
pub fn content_of(content_type: Option<&[u8]>, bytes: &Bytes) -> Result<Content, ContentTypeError> {
    let Some(content_type) = content_type else { return Ok(Content::Octets) };
    let media_type = std::str::from_utf8(content_type).map_err(|_| ContentTypeError::Type)?.trim();
    match normalize_media_type(media_type).as_str() {
        // The form type is what `curl -d` sends by default, so it says nothing about the value.
        "application/octet-stream" | "application/x-www-form-urlencoded" => Ok(Content::Octets),
        "application/json" => json_content(bytes),
        other if is_utf8_json(other) => json_content(bytes).or_else(|_| media_content(media_type)),
        "text/plain" | "text/plain;charset=utf-8" if std::str::from_utf8(bytes).is_ok() => Ok(Content::Text),
        _ => media_content(media_type),
    }
}

/// Returns a media type in lower case, without blanks and quotes, for comparisons.
pub fn normalize_media_type(media_type: &str) -> String {
    media_type.chars().filter(|c| !matches!(c, ' ' | '\t' | '"')).collect::<String>().to_ascii_lowercase()
}

/// Returns whether a normalized media type is JSON whose parameters add nothing, because JSON is always UTF-8
/// (RFC 8259, section 8.1).
fn is_utf8_json(media_type: &str) -> bool {
    let mut parts = media_type.split(';');
    parts.next() == Some("application/json")
        && parts.all(|parameter| matches!(parameter, "" | "charset=utf-8" | "charset=utf8"))
}

fn json_content(bytes: &Bytes) -> Result<Content, ContentTypeError> {
    let raw: &RawValue = serde_json::from_slice(bytes).map_err(ContentTypeError::Json)?;

    // `Content::Json` is for JSON other than a string, and `Content::Text` has no quotes. A JSON string
    // keeps its bytes only as a value of a named media type.
    match raw.get().starts_with('"') {
        true => Ok(Content::Media(Bytes::from_static(b"application/json"))),
        false => Ok(Content::Json),
    }
}

fn media_content(name: &str) -> Result<Content, ContentTypeError> {
    let printable = name.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if name.len() > CONTENT_TYPE_BYTES_MAX || !printable || !name.contains('/') {
        return Err(ContentTypeError::Type);
    }
    Ok(Content::Media(Bytes::copy_from_slice(name.as_bytes())))
}
