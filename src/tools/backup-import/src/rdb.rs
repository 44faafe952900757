//! Reads keys from a Redis or Valkey RDB dump.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::anyhow;
use bytes::Bytes;
use quorate_cli_io::error::Failure;
use quorate_cli_io::progress::Counter;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use quorate_state::command::Content;
use quorate_state::map::{CopiedKey, Entry};
use quorate_state::rdb::{RdbItem, RdbKey, RdbReader, RdbValue};

use super::validate::describe_overlong;

const READ_CHUNK_BYTES: usize = 1 << 20;

/// Calls `take` with each item of a dump. Returns the dump's length in bytes, which is less than that of
/// the file if commands follow, as in an append-only file with an RDB preamble.
pub(crate) async fn for_each_item(
    path: &Path,
    mut reader: RdbReader,
    bytes_read: &Counter,
    mut take: impl AsyncFnMut(RdbItem) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let mut file = bytes_read.reader(File::open(path)?);
    let mut at_eof = false;
    let damaged =
        |reason: String| Failure::error("The dump cannot be read", format!("{}: {reason}", path.display()));
    loop {
        while let Some(item) = reader.next_item().map_err(|error| damaged(error.to_string()))? {
            let is_end = item == RdbItem::End;
            take(item).await?;
            if is_end {
                return Ok(reader.offset());
            }
        }
        let mut chunk = Vec::with_capacity(READ_CHUNK_BYTES);
        Read::by_ref(&mut file).take(READ_CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        match (chunk.is_empty(), at_eof) {
            (false, _) => reader.push(chunk.into()),
            (true, false) => {
                reader.flush();
                at_eof = true;
            }
            (true, true) => return Err(damaged("the file is truncated".into())),
        }
    }
}

/// Converts a key of a dump. Returns `None` for a hash whose fields have all expired.
///
/// # Errors
/// The key is longer than the limit.
pub(crate) fn convert_key(dumped: RdbKey) -> anyhow::Result<Option<CopiedKey>> {
    let RdbKey { key, value, content, expiry_time_ms, .. } = dumped;
    let Some(value) = value.without_expired_fields(wall_ms()) else { return Ok(None) };
    let (value, content) = match value {
        RdbValue::String(value) => (value, content),
        RdbValue::Collection(collection) => (Bytes::new(), Content::Collection(collection)),
    };
    entry(&key, value, content, expiry_time_ms).map(Some)
}

/// Builds an imported key, with the current time as its creation time. `expiry_time` is in Unix ms. The
/// namespace and the version are placeholders: the cluster uses the namespace of the import request, and
/// assigns a new version.
pub(crate) fn entry(
    key: &[u8],
    value: Bytes,
    content: Content,
    expiry_time: Option<UnixTime>,
) -> anyhow::Result<CopiedKey> {
    let key = Key::new(DEFAULT_NAMESPACE, key).map_err(|_| anyhow!(describe_overlong(key)))?;
    let len = value.len() as u64;
    let now_ms = wall_ms().as_group_time();
    let expiry_time = expiry_time.map(UnixTime::as_group_time);
    let entry =
        Entry { value, len, content, version: 0, expiry_time, created_ms: now_ms, modified_ms: now_ms };
    Ok(CopiedKey { key, entry: Some(entry), is_probable_lock: false })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quorate_primitives::time::GroupTime;
    use quorate_state::collection::Collection;
    use serde_json::{Value, json};

    use super::*;

    /// The directory of test dumps with known content. Its `README.md` gives their origin.
    const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../cluster-tests/data/rdb");

    fn text(bytes: &[u8]) -> Value {
        // The expected files have one replacement character for each byte that is not UTF-8.
        String::from_utf8_lossy(bytes).replace('\u{fffd}', "").into()
    }

    /// Converts a key to the form of the expected content.
    fn actual_json(dumped: &RdbKey) -> Value {
        let value = match &dumped.value {
            RdbValue::String(value) => json!({ "value": text(value) }),
            RdbValue::Collection(Collection::Hash(hash)) => {
                let fields =
                    hash.iter().map(|(field, value)| (text(field).as_str().unwrap().to_owned(), text(value)));
                json!({ "hash": fields.collect::<BTreeMap<_, _>>() })
            }
            RdbValue::Collection(Collection::List(list)) => {
                json!({ "values": list.iter().map(text).collect::<Vec<_>>() })
            }
            RdbValue::Collection(Collection::Set(set)) => {
                json!({ "members": sorted(set.iter().map(|(member, _)| text(member))) })
            }
            RdbValue::Collection(Collection::SortedSet(set)) => {
                json!({ "entries": sorted(set.iter().map(|(score, member)| json!([text(member), score]))) })
            }
            RdbValue::Collection(Collection::Stream(stream)) => {
                json!({ "ids": stream.iter().map(|(id, _)| id.to_string()).collect::<Vec<_>>() })
            }
        };
        json!({ "db": dumped.database, "key": text(&dumped.key), "has": value })
    }

    fn sorted(values: impl Iterator<Item = Value>) -> Vec<Value> {
        let mut values: Vec<Value> = values.collect();
        values.sort_by_key(Value::to_string);
        values
    }

    /// Converts a key of the expected content to the same form.
    fn expected_json(key: &Value) -> Value {
        let plain = |value: &Value| text(value.as_str().unwrap().as_bytes());
        let strings = |name: &str| key[name].as_array().unwrap().iter().map(plain);
        let value = match key["type"].as_str().unwrap() {
            "string" => json!({ "value": plain(&key["value"]) }),
            "hash" => {
                let fields = key["hash"].as_object().unwrap().iter();
                let fields = fields.map(|(field, value)| {
                    (text(field.as_bytes()).as_str().unwrap().to_owned(), plain(value))
                });
                json!({ "hash": fields.collect::<BTreeMap<_, _>>() })
            }
            "list" => json!({ "values": strings("values").collect::<Vec<_>>() }),
            "set" => json!({ "members": sorted(strings("members")) }),
            "zset" => {
                let entry =
                    |entry: &Value| json!([plain(&entry["member"]), entry["score"].as_f64().unwrap()]);
                json!({ "entries": sorted(key["entries"].as_array().unwrap().iter().map(entry)) })
            }
            _ => {
                let messages = key["entries"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .flat_map(|some| some["msgs"].as_array().unwrap());
                let ids = messages
                    .filter(|message| message["deleted"] != true)
                    .map(|message| message["id"].clone());
                json!({ "ids": ids.collect::<Vec<_>>() })
            }
        };
        json!({ "db": key["db"], "key": plain(&key["key"]), "has": value })
    }

    #[tokio::test]
    async fn dumps_match_expected_content() {
        let mut forms = BTreeSet::new();
        for file in std::fs::read_dir(DIR).unwrap().map(|file| file.unwrap().path()) {
            let content = file.with_extension("json");
            let name = file.file_stem().unwrap().to_owned();
            if file.extension().is_none_or(|ending| ending != "rdb") || !content.exists() {
                continue;
            }
            let mut found = Vec::new();
            for_each_item(&file, RdbReader::default(), &Counter::default(), async |item| {
                if let RdbItem::Key(dumped) = item {
                    found.push(actual_json(&dumped));
                }
                Ok(())
            })
            .await
            .unwrap();
            let content: Value = serde_json::from_slice(&std::fs::read(content).unwrap()).unwrap();
            let keys = content.as_array().unwrap().iter();
            forms.extend(keys.clone().map(|key| key["encoding"].to_string()));
            let expected =
                keys.filter(|key| key["type"] != "aux" && key["type"] != "functions").map(expected_json);
            assert_eq!(sorted(found.into_iter()), sorted(expected), "{name:?}");
        }

        // The dumps must cover many encodings, so the test also fails if it finds no files.
        assert!(forms.len() >= 10, "{forms:?}");
    }

    #[tokio::test]
    async fn expiry_times_of_keys_and_fields_are_read() {
        let dir = Path::new(DIR);
        let mut expiry_times = 0;
        let mut fields = 0;
        for name in ["expiration.rdb", "hash_as_listpack_with_hfe.rdb", "valkey_hash2_with_hfe.rdb"] {
            for_each_item(&dir.join(name), RdbReader::default(), &Counter::default(), async |item| {
                if let RdbItem::Key(dumped) = item {
                    expiry_times += usize::from(dumped.expiry_time_ms.is_some());
                    if let RdbValue::Collection(Collection::Hash(hash)) = &dumped.value {
                        fields += hash.iter().filter(|(field, _)| hash.expiry_time(field).is_some()).count();
                    }
                }
                Ok(())
            })
            .await
            .unwrap();
        }
        assert_eq!((expiry_times > 0, fields), (true, 4));
    }

    #[test]
    fn expired_fields_are_dropped_and_the_others_keep_their_expiry_times() {
        let mut hash = quorate_state::collection::Hash::default();
        let later_ms = wall_ms().plus_ms(3_600_000);
        for (field, expiry_time_ms) in [("gone", 1), ("later", later_ms.as_ms())] {
            hash.insert(field.as_bytes(), b"v");
            hash.set_expiry_time(field.as_bytes(), GroupTime::from_ms(expiry_time_ms));
        }
        let value = RdbValue::Collection(Collection::Hash(hash));
        let dumped =
            RdbKey { database: 0, key: "h".into(), value, content: Content::Octets, expiry_time_ms: None };
        let entry = convert_key(dumped).unwrap().unwrap().entry.unwrap();
        let Content::Collection(kept) = entry.content else { panic!("it is a hash") };
        assert_eq!(
            (entry.expiry_time, kept.len(), kept.field_expiry_time()),
            (None, 1, Some(later_ms.as_group_time()))
        );
    }
}
