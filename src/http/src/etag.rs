//! Key versions as strong ETags, and conditional requests (RFC 9110 sections 8.8.3 and 13).

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use quorate_api::error::{Error, Result};
use quorate_state::command::Condition;

use crate::problem::bad_request;

/// A version that never matches, because versions start at 1.
const NO_VERSION: u64 = 0;

/// The tags that a conditional header lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EntityTags {
    Any,
    Listed(Vec<EntityTag>),
}

/// An entity tag. Proxies may weaken or rewrite tags (`W/"2"`, `"2-gzip"`), so any well-formed tag is
/// accepted, even one that this server did not generate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntityTag {
    weak: bool,
    /// The key version, if this server generated the tag.
    version: Option<u64>,
}

impl EntityTags {
    /// Returns whether a key with this version is listed. Reads use the weak comparison (RFC 9110 section
    /// 13.1.2).
    pub(crate) fn contains(&self, version: u64) -> bool {
        match self {
            Self::Any => true,
            Self::Listed(tags) => tags.iter().any(|tag| tag.version == Some(version)),
        }
    }
}

pub(crate) fn from_version(version: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{version}\"")).expect("digits and quotes are valid in a header")
}

pub(crate) fn put_condition(headers: &HeaderMap) -> Result<Condition> {
    match parse(headers, &header::IF_NONE_MATCH)? {
        None => match_condition(headers),
        Some(EntityTags::Any) if !headers.contains_key(header::IF_MATCH) => Ok(Condition::Absent),
        Some(EntityTags::Any) => Err(bad_request("If-Match and If-None-Match are mutually exclusive")),
        Some(EntityTags::Listed(_)) => Err(bad_request("If-None-Match must be * for a write")),
    }
}

/// Returns the versions that the client of a `GET` has cached (`If-None-Match`).
pub(crate) fn cached_versions(headers: &HeaderMap) -> Result<Option<EntityTags>> {
    parse(headers, &header::IF_NONE_MATCH)
}

/// Returns the condition in `If-Match`, using strong comparison (RFC 9110 section 13.1.1): weak tags and tags
/// that this server did not generate never match.
fn match_condition(headers: &HeaderMap) -> Result<Condition> {
    let tags = match parse(headers, &header::IF_MATCH)? {
        None => return Ok(Condition::None),
        Some(EntityTags::Any) => return Ok(Condition::Present),
        Some(EntityTags::Listed(tags)) => tags,
    };
    let strong: Vec<_> = tags.iter().filter(|tag| !tag.weak).filter_map(|tag| tag.version).collect();
    match strong[..] {
        [] => Ok(Condition::Version(NO_VERSION)),
        [version] => Ok(Condition::Version(version)),
        _ => Err(bad_request("If-Match must specify a single version")),
    }
}

fn parse(headers: &HeaderMap, name: &HeaderName) -> Result<Option<EntityTags>> {
    let mut tags = Vec::new();
    let mut any = false;
    for value in headers.get_all(name) {
        if value.as_bytes().trim_ascii() == b"*" {
            any = true;
        } else {
            parse_list(value.as_bytes(), &mut tags).ok_or_else(|| malformed(name))?;
        }
    }
    match (any, tags.is_empty()) {
        (true, true) => Ok(Some(EntityTags::Any)),
        (true, false) => Err(malformed(name)),
        (false, true) => Ok(None),
        (false, false) => Ok(Some(EntityTags::Listed(tags))),
    }
}

/// Adds the tags of a comma-separated list. Returns `None` if the text is not such a list.
fn parse_list(mut text: &[u8], tags: &mut Vec<EntityTag>) -> Option<()> {
    loop {
        let (tag, rest) = parse_first(text.trim_ascii_start())?;
        tags.push(tag);
        match rest.trim_ascii_start().split_first() {
            None => return Some(()),
            Some((b',', rest)) => text = rest,
            Some(_) => return None,
        }
    }
}

/// Returns the first tag of `text` and the text after it. A tag may contain commas.
fn parse_first(text: &[u8]) -> Option<(EntityTag, &[u8])> {
    let (weak, quoted) = match text.strip_prefix(b"W/") {
        Some(quoted) => (true, quoted),
        None => (false, text),
    };
    let opaque = quoted.strip_prefix(b"\"")?;
    let end = opaque.iter().position(|byte| *byte == b'"')?;
    let rest = &opaque[end + 1..];
    let opaque = &opaque[..end];
    let is_valid = opaque.iter().all(|byte| matches!(byte, 0x21..=0x7e | 0x80..));
    is_valid.then(|| (EntityTag { weak, version: version(opaque) }, rest))
}

/// Returns the version between the quotes of a tag, if the tag has the form that [`from_version`] writes.
fn version(opaque: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(opaque).ok()?;
    text.parse().ok().filter(|version: &u64| version.to_string() == text)
}

fn malformed(name: &HeaderName) -> Error {
    bad_request(format!("{name} must be * or a list of double-quoted entity tags"))
}

#[cfg(test)]
mod tests {
    use quorate_api::error::ErrorKind;

    use super::*;

    fn headers(pairs: &[(HeaderName, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name.clone(), HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn conditions_of_a_put() {
        let put = |pairs: &[_]| put_condition(&headers(pairs));
        assert_eq!(put(&[]), Ok(Condition::None));
        assert_eq!(put(&[(header::IF_NONE_MATCH, "*")]), Ok(Condition::Absent));
        assert_eq!(put(&[(header::IF_MATCH, "*")]), Ok(Condition::Present));
        assert_eq!(put(&[(header::IF_MATCH, "\"734\"")]), Ok(Condition::Version(734)));
        for bad in [
            &[(header::IF_NONE_MATCH, "*"), (header::IF_MATCH, "\"1\"")][..],
            &[(header::IF_NONE_MATCH, "\"1\"")],
            &[(header::IF_MATCH, "\"1\", \"2\"")],
            &[(header::IF_MATCH, "\"1\""), (header::IF_MATCH, "\"2\"")],
        ] {
            assert_eq!(put(bad).unwrap_err().kind, ErrorKind::BadRequest);
        }
    }

    fn if_match(text: &str) -> Result<Condition> {
        let mut map = HeaderMap::new();
        map.insert(header::IF_MATCH, HeaderValue::from_str(text).unwrap());
        match_condition(&map)
    }

    #[test]
    fn malformed_tags_are_refused() {
        for bad in
            ["1", "\"1", "W/1", "w/\"1\"", "\"a b\"", "", "*, \"1\"", "\"1\",", "\"1\" \"2\"", "\"1\"x"]
        {
            assert_eq!(if_match(bad).unwrap_err().kind, ErrorKind::BadRequest, "{bad}");
        }
    }

    #[test]
    fn weak_or_unknown_if_match_tag_never_matches() {
        let foreign =
            ["W/\"1\"", "\"\"", "\"x\"", "\"-1\"", "\"+1\"", "\"01\"", "\"1,2\"", "\"99999999999999999999\""];
        for tag in foreign {
            assert_eq!(if_match(tag), Ok(Condition::Version(NO_VERSION)), "{tag}");
        }
        assert_eq!(if_match("\"2-gzip\" , W/\"2\",\"7\""), Ok(Condition::Version(7)));
    }

    #[test]
    fn if_none_match_uses_weak_comparison() {
        let known = |text| cached_versions(&headers(&[(header::IF_NONE_MATCH, text)])).unwrap().unwrap();
        assert!(known("W/\"2\"").contains(2) && !known("W/\"2\"").contains(3));
        assert!(known("\"a,b\", W/\"2\"").contains(2));
        for foreign in ["\"2-gzip\"", "W/\"2-gzip\"", "\"02\"", "\"2,3\"", "\"\""] {
            assert!(!known(foreign).contains(2), "{foreign}");
        }
    }

    #[test]
    fn if_none_match_accepts_a_list() {
        let tags = cached_versions(&headers(&[(header::IF_NONE_MATCH, "\"1\", \"7\"")])).unwrap().unwrap();
        assert!(tags.contains(7) && !tags.contains(2));
        assert!(EntityTags::Any.contains(2));
    }

    #[test]
    fn etag_round_trips() {
        let tag = from_version(u64::MAX);
        let expected = EntityTag { weak: false, version: Some(u64::MAX) };
        assert_eq!(parse_first(tag.as_bytes()), Some((expected, &b""[..])));
    }
}
