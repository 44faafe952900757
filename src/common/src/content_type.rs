//! The content type that a value is stored with, from the media type that it came with.

use bytes::Bytes;
use quorate_state::command::Content;
use quorate_base::limits::CONTENT_TYPE_BYTES_MAX;
use serde_json::value::RawValue;

/// Why a value cannot be stored with its media type.
#[derive(Debug, thiserror::Error)]
pub enum WrongMedia {
    /// The media type itself.
    #[error("a Content-Type is type/subtype in at most {CONTENT_TYPE_BYTES_MAX} ASCII characters")]
    Type,
    /// It says JSON, and the value is something else.
    #[error("the body is not JSON: {0}")]
    Json(serde_json::Error),
}

/// Returns how to store a value that came with this `Content-Type`, byte for byte.
pub fn content_of(content_type: Option<&[u8]>, bytes: &Bytes) -> Result<Content, WrongMedia> {
    let Some(content_type) = content_type else { return Ok(Content::Octets) };
    let media_type = std::str::from_utf8(content_type).map_err(|_| WrongMedia::Type)?.trim();
    match normal(media_type).as_str() {
        "application/octet-stream" | "application/x-www-form-urlencoded" => Ok(Content::Octets),
        "application/json" => json_content(bytes),
        "text/plain" | "text/plain;charset=utf-8" if std::str::from_utf8(bytes).is_ok() => Ok(Content::Text),
        _ => media(media_type),
    }
}

/// Returns a media type in lower case, without blanks and quotes, for comparisons.
pub fn normal(media_type: &str) -> String {
    media_type.chars().filter(|c| !matches!(c, ' ' | '\t' | '"')).collect::<String>().to_ascii_lowercase()
}

fn json_content(bytes: &Bytes) -> Result<Content, WrongMedia> {
    let raw: &RawValue = serde_json::from_slice(bytes).map_err(WrongMedia::Json)?;
    match raw.get().starts_with('"') {
        true => Ok(Content::Media(Bytes::from_static(b"application/json"))),
        false => Ok(Content::Json),
    }
}

fn media(name: &str) -> Result<Content, WrongMedia> {
    let printable = name.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if name.len() > CONTENT_TYPE_BYTES_MAX || !printable || !name.contains('/') {
        return Err(WrongMedia::Type);
    }
    Ok(Content::Media(Bytes::copy_from_slice(name.as_bytes())))
}
