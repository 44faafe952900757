//! Parses JSON lines in the format that `quorate export` writes and `GET /v1/kv/{ns}` returns.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_api::types::{ContentTypeError, content_of};
use quorate_http::json_value;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use quorate_state::collection::{Collection, Dict, PagedList, SortedSet};
use quorate_state::command::{Content, Tags};
use quorate_state::map::CopiedKey;
use quorate_state::rdb::RdbValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::rdb::entry;

/// One line of JSON input, which describes one key.
#[derive(Debug, Deserialize)]
struct Line<'a> {
    key: Option<String>,
    key_b64: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(borrow, default, deserialize_with = "nullable")]
    value: Option<&'a RawValue>,
    #[serde(borrow)]
    value_b64: Option<&'a RawValue>,
    /// The Redis `DUMP` payload, for types that have no JSON form.
    dump_b64: Option<String>,
    content_type: Option<String>,
    #[serde(default)]
    tags: Vec<String>,
    expires_at_ms: Option<UnixTime>,
    /// The remaining TTL. `expires_at_ms` takes precedence over it.
    expires_in_ms: Option<u64>,
    /// An alternative to `expires_in_ms`, used only if that is absent.
    ttl_ms: Option<u64>,
}

/// Keeps the JSON value `null`, which `Option` would treat as a missing field.
fn nullable<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(field).map(Some)
}

pub(crate) fn parse_line(line: &[u8]) -> anyhow::Result<CopiedKey> {
    let line: Line<'_> = serde_json::from_slice(line)?;
    let key = match (&line.key, &line.key_b64) {
        (Some(key), _) => key.clone().into_bytes(),
        (None, Some(encoded)) => bytes(encoded)?,
        (None, None) => bail!("`key` is missing"),
    };
    let left_ms = line.expires_in_ms.or(line.ttl_ms);
    let expiry_time = line.expires_at_ms.or(left_ms.map(|left_ms| wall_ms().plus_ms(left_ms)));
    let (value, content) = value(&line)?;
    let tags = Tags::of(line.tags.into_iter().map(Bytes::from).collect::<Vec<_>>())?;
    if !tags.is_empty() && matches!(content, Content::Collection(_)) {
        bail!("only strings can have `tags`");
    }
    entry(&key, value, content.tagged(tags), expiry_time)
}

fn value(line: &Line<'_>) -> anyhow::Result<(Bytes, Content)> {
    if let Some(dump) = &line.dump_b64 {
        return match RdbValue::load(&bytes(dump)?.into())? {
            RdbValue::String(value) => Ok((value, Content::Octets)),
            RdbValue::Collection(collection) => Ok((Bytes::new(), Content::Collection(collection))),
        };
    }

    let (value, is_text) = match (line.value, line.value_b64) {
        (_, Some(value)) => (value, false),
        (Some(value), None) => (value, true),
        (None, None) => bail!("`value` is missing"),
    };
    if let Some(kind) = &line.kind {
        return Ok((Bytes::new(), Content::Collection(collection(kind, value, is_text)?)));
    }

    let (value, implied) = if is_text {
        json_value(value).map_err(|error| anyhow!(error.detail))?
    } else {
        (bytes(&parse::<String>(value)?)?.into(), Content::Octets)
    };

    let Some(content_type) = &line.content_type else { return Ok((value, implied)) };
    match content_of(Some(content_type.as_bytes()), &value) {
        Ok(content) => Ok((value, content)),
        // `APPEND` keeps a media type, so an export can contain such a value.
        Err(ContentTypeError::Json(_)) => Ok((value, Content::Media(content_type.clone().into()))),
        Err(error) => Err(anyhow!("`content_type` {content_type:?}: {error}")),
    }
}

/// Returns a collection. Its strings are text or, in `value_b64`, all in base64.
fn collection(kind: &str, value: &RawValue, is_text: bool) -> anyhow::Result<Collection> {
    let string = |text: String| if is_text { Ok(text.into_bytes()) } else { bytes(&text) };
    match kind {
        "hash" => {
            let mut hash = Dict::default();
            for (field, value) in parse::<BTreeMap<String, String>>(value)? {
                hash.insert(&string(field)?, &string(value)?);
            }
            Ok(Collection::Hash(hash.into()))
        }

        "list" => {
            let elements = parse::<Vec<String>>(value)?.into_iter().map(string);
            Ok(Collection::List(
                elements.collect::<Result<Vec<_>, _>>()?.into_iter().map(Bytes::from).collect::<PagedList>(),
            ))
        }

        "set" => {
            let mut set = Dict::default();
            for member in parse::<Vec<String>>(value)? {
                set.insert(&string(member)?, b"");
            }
            Ok(Collection::Set(set))
        }

        "zset" => {
            let mut members = Vec::new();
            for (member, score) in parse::<Vec<(String, serde_json::Value)>>(value)? {
                let score =
                    score.as_f64().or_else(|| score.as_str()?.parse().ok()).filter(|score| !score.is_nan());
                members.push((string(member)?, score.context("a sorted set score is not a number")?));
            }
            let mut set = SortedSet::default();
            set.insert_all(&members);
            Ok(Collection::SortedSet(set))
        }

        other => Err(anyhow!("unknown type {other:?}: a collection must be hash, list, set or zset")),
    }
}

fn parse<T: DeserializeOwned>(value: &RawValue) -> anyhow::Result<T> {
    Ok(serde_json::from_str(value.get())?)
}

fn bytes(text: &str) -> anyhow::Result<Vec<u8>> {
    BASE64.decode(text).map_err(|error| anyhow!("bad base64: {error}"))
}

#[cfg(test)]
mod tests {
    use quorate_http::write_exported;

    use super::*;

    #[test]
    fn export_then_import_keeps_bytes_and_content_type() {
        let media = |name: &'static str| Content::Media(name.into());
        let values: [(&[u8], Content); 11] = [
            (b"hello", Content::Octets),
            (b"123", Content::Octets),
            (br#"{"a":1}"#, Content::Octets),
            (b"\xff", Content::Octets),
            (b"123", Content::Text),
            (b"123", Content::Json),
            (b"null", Content::Json),
            (b"{\n  \"a\": 1\n}\n", Content::Json),
            (b"\"x\"", media("application/json")),
            (b"a,b", media("text/csv")),
            (b"\x89PNG", media("image/png")),
        ];
        for (value, content) in values {
            let exported = entry(b"k", Bytes::from_static(value), content, None).unwrap().entry.unwrap();
            let mut line = Vec::new();
            write_exported(&mut line, b"k", &exported).unwrap();
            assert!(!line.contains(&b'\n'));
            let imported = parse_line(&line).unwrap().entry.unwrap();
            assert_eq!((imported.value, imported.content), (exported.value, exported.content));
        }
    }
}
