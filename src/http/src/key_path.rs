//! Extraction of the namespace and key from a request's raw path.
//!
//! The key is everything after `/v1/kv/{ns}/`, strictly percent-decoded once. It is never normalised: `a//b`,
//! `a/../b` and non-UTF-8 bytes are ordinary keys. A key that is too long for a URL is sent in a header
//! instead.

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::Response;
use quorate_api::error::{Error, ErrorKind, Result};

use crate::header_map::find;
use crate::value_encoding::decode_base64;

/// The header with the key in base64, for a path whose key is empty.
const KEY: HeaderName = HeaderName::from_static("x-quorate-key");

/// The namespace and key in a data path. The namespace is not looked up yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataPath {
    pub(crate) namespace: String,
    pub(crate) key: Vec<u8>,
}

const PREFIXES: [&str; 2] = ["/v1/kv/", "/v1/raw/"];

/// Returns the namespace and key of a request, from its path and its `X-Quorate-Key` header.
pub(crate) fn parse_request(parts: &Parts) -> Result<DataPath> {
    let path = parse(parts.uri.path())?;
    let bad_key = |detail: &str| Error::not_applied(ErrorKind::BadKey, detail);
    let Some(encoded) = find(&parts.headers, &KEY) else {
        // A path without a key usually comes from an unset shell variable. Clients rarely mean the empty
        // key.
        if path.key.is_empty() {
            return Err(bad_key(
                "the path has no key after the namespace; append one, or send it in base64 in the header \
                 X-Quorate-Key, which is empty for the empty key",
            ));
        }
        return Ok(path);
    };
    if !path.key.is_empty() {
        return Err(bad_key("a key in the path and X-Quorate-Key are mutually exclusive"));
    }
    let key = encoded.to_str().ok().and_then(decode_base64);
    Ok(DataPath { key: key.ok_or_else(|| bad_key("X-Quorate-Key is not base64"))?, ..path })
}

/// Extends the error for a path such as `/v1/kv/foo`, whose only name was probably meant as a key.
pub(crate) fn explain_namespaces(error: Error, path: &str) -> Error {
    for prefix in PREFIXES {
        if let Some(name) = path.strip_prefix(prefix).filter(|name| !name.is_empty() && !name.contains('/')) {
            let detail = format!(
                "{}. The path of a key is {prefix}{{namespace}}/{{key}}, and the namespace `default` always \
                 exists: try {prefix}default/{name}",
                error.detail
            );
            return Error { detail, ..error };
        }
    }
    error
}

/// Adds a `Vary` header. All keys that are sent in `X-Quorate-Key` share one path, so an HTTP cache would
/// otherwise confuse them.
pub(crate) fn vary_by_key(response: &mut Response) {
    response.headers_mut().append(header::VARY, HeaderValue::from(KEY));
}

/// Splits a data path into namespace and key. The error is `bad-key` for a badly encoded key, and `not-found`
/// for a path without a key part.
fn parse(path: &str) -> Result<DataPath> {
    let rest = PREFIXES.iter().find_map(|view| path.strip_prefix(view));
    let Some((namespace, key)) = rest.and_then(|rest| rest.split_once('/')) else {
        return Err(Error::not_applied(
            ErrorKind::NotFound,
            "expected a path of the form /v1/kv/{namespace}/{key}",
        ));
    };
    let namespace = namespace_of(namespace)?;
    let key = decode(key).ok_or_else(|| {
        Error::not_applied(ErrorKind::BadKey, "a '%' in the key is not followed by two hexadecimal digits")
    })?;
    Ok(DataPath { namespace, key })
}

fn namespace_of(text: &str) -> Result<String> {
    let name = decode(text).and_then(|name| String::from_utf8(name).ok());
    name.ok_or_else(|| {
        Error::not_applied(ErrorKind::UnknownNamespace, "the namespace is not valid percent-encoded UTF-8")
    })
}

/// Percent-decodes text, leaving `+` as is. Returns `None` if a `%` lacks two hex digits.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    if !text.contains('%') {
        return Some(text.into());
    }

    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'%' => hex(bytes.next()?)? << 4 | hex(bytes.next()?)?,
            plain => plain,
        });
    }
    Some(decoded)
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(path: &str) -> Vec<u8> {
        parse(path).unwrap().key
    }

    #[test]
    fn a_key_is_everything_after_the_namespace() {
        let path = parse("/v1/kv/default/user:42").unwrap();
        assert_eq!((path.namespace.as_str(), path.key.as_slice()), ("default", &b"user:42"[..]));
        assert_eq!(key("/v1/raw/default/a/b"), b"a/b");
        assert_eq!(key("/v1/kv/default/"), b"");
    }

    #[test]
    fn nothing_is_normalised() {
        assert_eq!(key("/v1/kv/default/a//b"), b"a//b");
        assert_eq!(key("/v1/kv/default//a/"), b"/a/");
        assert_eq!(key("/v1/kv/default/a/./../b"), b"a/./../b");
        assert_eq!(key("/v1/kv/default/a+b"), b"a+b");
        assert_eq!(key("/v1/kv/default/{tag}x"), b"{tag}x");
    }

    #[test]
    fn decoding_happens_once_and_gives_any_byte() {
        assert_eq!(key("/v1/kv/default/a%2Fb%2fc"), b"a/b/c");
        assert_eq!(key("/v1/kv/default/%2541"), b"%41");
        assert_eq!(key("/v1/kv/default/%00%ff"), b"\x00\xff");
        assert_eq!(parse("/v1/kv/de%66ault/a").unwrap().namespace, "default");
    }

    #[test]
    fn bad_encoding_is_a_bad_key() {
        for bad in ["%", "%4", "a%zz", "%4g", "%-1", "%+1", "100%"] {
            let error = parse(&format!("/v1/kv/default/{bad}")).unwrap_err();
            assert_eq!(error.kind, ErrorKind::BadKey, "{bad}");
        }
    }

    #[test]
    fn a_path_without_a_key_part_is_not_served() {
        assert_eq!(parse("/v1/kv/default").unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(parse("/v1/kv/%ff/a").unwrap_err().kind, ErrorKind::UnknownNamespace);
    }

    proptest::proptest! {
        #[test]
        fn percent_encoding_round_trips(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..64)) {
            let encoded = percent_encoding::percent_encode(&bytes, percent_encoding::NON_ALPHANUMERIC).to_string();
            proptest::prop_assert_eq!(decode(&encoded), Some(bytes));
        }

        #[test]
        fn parse_never_panics(path in "\\PC{0,40}") {
            let _ = parse(&format!("/v1/kv/{path}"));
        }
    }
}
