//! Parses JSON lines in the format that `quorate export` writes and `GET /v1/kv/{ns}` returns.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_api::types::{ContentTypeError, content_of};
use quorate_http::{UNKNOWN_FIELD_TTL, json_value};
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use quorate_state::collection::{Collection, Dict, PagedList, SortedSet};
use quorate_state::command::{Content, Tags};
use quorate_state::map::CopiedKey;
use quorate_state::rdb::RdbValue;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::rdb::entry;

/// How much an error shows of a line that is no JSON object. It suffices for a byte order mark, which `cat`
/// leaves between two files.
const SHOWN_START_BYTES: usize = 3;

/// The fields of [`Line`] that the import reads.
const FIELDS: [&str; 11] = [
    "key",
    "key_b64",
    "type",
    "value",
    "value_b64",
    "dump_b64",
    "content_type",
    "tags",
    "expires_at_ms",
    "expires_in_ms",
    "ttl_ms",
];
/// The fields of [`Line`] that a scan writes, and whose values the cluster assigns anew.
const IGNORED_FIELDS: [&str; 3] = ["version", "created_ms", "modified_ms"];

/// One line of JSON input, which describes one key.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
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
    tags: Option<Vec<String>>,
    #[serde(borrow)]
    expires_at_ms: Option<&'a RawValue>,
    /// The remaining TTL, as a scan names it.
    #[serde(borrow)]
    expires_in_ms: Option<&'a RawValue>,
    /// The remaining TTL, as a write names it.
    #[serde(borrow)]
    ttl_ms: Option<&'a RawValue>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
    #[serde(rename = "created_ms")]
    _created_ms: Option<IgnoredAny>,
    #[serde(rename = "modified_ms")]
    _modified_ms: Option<IgnoredAny>,
}

impl<'a> Line<'a> {
    fn parse(text: &'a [u8]) -> anyhow::Result<Self> {
        // serde would also take an array, as the fields in their order.
        let trimmed = text.trim_ascii();
        if !trimmed.starts_with(b"{") {
            let shown = &trimmed[..trimmed.len().min(SHOWN_START_BYTES)];
            bail!("expected a JSON object, but the line begins with \"{}\"", shown.escape_ascii());
        }

        let line: Self = serde_json::from_slice(text).map_err(|error| explain(text, &error))?;
        line.check_alternatives()?;
        Ok(line)
    }

    /// Refuses fields that exclude each other, because only one of them would be read.
    fn check_alternatives(&self) -> anyhow::Result<()> {
        let alternatives: [&[(&str, bool)]; 4] = [
            &[("key", self.key.is_some()), ("key_b64", self.key_b64.is_some())],
            &[
                // A table with both columns has `null` in the unused one.
                ("value", self.value.is_some_and(|value| value.get() != "null")),
                ("value_b64", self.value_b64.is_some()),
                ("dump_b64", self.dump_b64.is_some()),
            ],
            &[("dump_b64", self.dump_b64.is_some()), ("content_type", self.content_type.is_some())],
            &[
                ("expires_at_ms", self.expires_at_ms.is_some()),
                ("expires_in_ms", self.expires_in_ms.is_some()),
                ("ttl_ms", self.ttl_ms.is_some()),
            ],
        ];
        for fields in alternatives {
            let mut given = fields.iter().filter_map(|(name, is_given)| is_given.then_some(name));
            if let (Some(first), Some(second)) = (given.next(), given.next()) {
                bail!("`{first}` and `{second}` exclude each other; remove one of them");
            }
        }
        Ok(())
    }
}

/// Adds the remedy to the error of a line.
fn explain(text: &[u8], error: &serde_json::Error) -> anyhow::Error {
    if error.is_eof() {
        return anyhow!("the JSON object is incomplete; each object must be on one line");
    }

    let names: BTreeMap<String, IgnoredAny> = serde_json::from_slice(text).unwrap_or_default();
    let is_known = |name: &str| FIELDS.contains(&name) || IGNORED_FIELDS.contains(&name);
    match names.keys().find(|name| !is_known(name)) {
        Some(name) if name == "ttl" => anyhow!(UNKNOWN_FIELD_TTL),
        Some(name) => anyhow!("unknown field `{name:.40}`; the fields are {}", FIELDS.join(", ")),
        // The caller names the line of the file, whereas serde has seen only this one.
        None => anyhow!(error.to_string().replace(" at line 1 column ", " at column ")),
    }
}

/// Keeps the JSON value `null`, which `Option` would treat as a missing field.
fn nullable<'de, D: Deserializer<'de>>(field: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(field).map(Some)
}

pub(crate) fn parse_line(line: &[u8]) -> anyhow::Result<CopiedKey> {
    let line = Line::parse(line)?;
    let key = match (&line.key, &line.key_b64) {
        (Some(key), _) => key.clone().into_bytes(),
        (None, Some(encoded)) => bytes(encoded)?,
        (None, None) => bail!("`key` is missing"),
    };
    let expiry_time = expiry_time(&line)?;
    let (value, content) = value(&line)?;
    let tags = Tags::of(line.tags.into_iter().flatten().map(Bytes::from).collect::<Vec<_>>())?;
    if !tags.is_empty() && matches!(content, Content::Collection(_)) {
        bail!("only strings can have `tags`");
    }
    entry(&key, value, content.tagged(tags), expiry_time)
}

fn expiry_time(line: &Line<'_>) -> anyhow::Result<Option<UnixTime>> {
    let milliseconds = |name: &str, value: &RawValue| {
        // pandas writes whole numbers with a point if their column has gaps.
        let text = value.get();
        let number = text.strip_suffix(".0").unwrap_or(text).parse::<u64>();
        number.map_err(|_| anyhow!("`{name}` must be a whole number of milliseconds, not {text:.40}"))
    };
    Ok(match (line.expires_at_ms, line.expires_in_ms, line.ttl_ms) {
        (Some(at), ..) => Some(UnixTime::from_ms(milliseconds("expires_at_ms", at)?)),
        (_, Some(left), _) => Some(wall_ms().plus_ms(milliseconds("expires_in_ms", left)?)),
        (.., Some(ttl)) => Some(wall_ms().plus_ms(milliseconds("ttl_ms", ttl)?)),
        (None, None, None) => None,
    })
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
        if line.content_type.is_some() {
            bail!("only strings can have a `content_type`");
        }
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
    fn every_listed_field_is_accepted() {
        for name in FIELDS.into_iter().chain(IGNORED_FIELDS) {
            Line::parse(format!("{{\"{name}\":null}}").as_bytes()).unwrap();
        }
    }

    #[test]
    fn a_row_of_a_table_may_have_nulls_and_whole_numbers_with_a_point() {
        let line = br#"{"key":"k","value":null,"value_b64":"eA==","tags":null,"expires_at_ms":5000.0,"ttl_ms":null}"#;
        let entry = parse_line(line).unwrap().entry.unwrap();
        assert_eq!(entry.value, "x");
        assert_eq!(entry.expiry_time, Some(UnixTime::from_ms(5000).as_group_time()));
    }

    #[test]
    fn errors_name_the_field_or_the_column() {
        for (rest, expected) in [
            (r#""ttl_ms":"60s"}"#, r#"`ttl_ms` must be a whole number of milliseconds, not "60s""#),
            (r#""expires_in_ms":-1}"#, "`expires_in_ms` must be a whole number of milliseconds, not -1"),
            ("}", "trailing comma at column 22"),
            ("\n", "the JSON object is incomplete; each object must be on one line"),
        ] {
            let line = format!(r#"{{"key":"k","value":1,{rest}"#);
            assert_eq!(parse_line(line.as_bytes()).unwrap_err().to_string(), expected);
        }
    }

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
