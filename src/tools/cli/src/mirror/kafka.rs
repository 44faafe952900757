//! Mirrors changes to a Kafka topic. A record's key is the key name. Its value is the entry as
//! JSON, or null (a tombstone) if the key was deleted, has expired or was evicted.
//!
//! A compacted topic therefore retains the latest value of each key, but it may also retain keys
//! that no longer exist. After a flush, an invalidation or a gap in the change feed, the mirror
//! writes all existing keys again, and writes no tombstones for the keys that are gone.
//!
//! Delivery is at least once: records are written again after a failed request, or if the mirror crashes
//! before saving its cursor. A single task both scans the keys and receives the changes, so the mirror never
//! ends with an old value after a newer one.

mod topic;

use std::time::Duration;

use hyper::Method;
use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::error::Failure;
use quorate_client::{ApiRequest, ChangeStream, Client, RawEvent, WatchOptions, decode_key, encode};
use quorate_mirror::PinnedCluster;
use quorate_runtime::clock;
use rskafka::chrono::DateTime;
use rskafka::record::Record;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout};

use self::topic::{Topic, warn_without_value};
use super::MirrorArgs;
use super::failures::unless_replaced;
use super::omissions::Omissions;

pub(super) const SCHEME: &str = "kafka://";
/// The namespace in which the source cluster stores the mirror's cursor, which is its position in the
/// change feed.
const CURSORS: &str = "mirrors";
/// What separates the saved cursor from the number of partitions that the topic had.
const PARTITIONS: &str = " partitions=";
/// The most change events that are collected for one write to Kafka.
const BATCH_EVENTS_MAX: usize = 1000;
/// The number of keys in one page of a full copy.
const PAGE_KEYS: usize = 500;
/// How long a full copy waits for changes before it writes its next page.
const BETWEEN_PAGES: Duration = Duration::from_millis(1);
/// The shortest time between two saves of the cursor. It is not saved during a full copy, so an interrupted
/// copy starts again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// A topic to which keys are mirrored.
struct KafkaMirror {
    from: Client,
    prefix: String,
    cursor_key: String,
    topic: Topic,
}

/// The fields of a change event or an entry that are needed to build a Kafka record.
#[derive(Deserialize)]
struct RecordFields {
    key: Option<String>,
    key_b64: Option<String>,
    #[serde(default)]
    version: u64,
}

/// A page of entries, as raw JSON.
#[derive(Deserialize)]
struct EntriesPage {
    entries: Vec<Box<RawValue>>,
    cursor: Option<String>,
}

/// Mirrors to the topic in `--to`, until the mirror fails or a signal arrives.
pub(super) async fn run(from: Client, args: &MirrorArgs) -> Result<(), Failure> {
    let source = PinnedCluster::new(from).await.map_err(read_failed)?;
    let omissions = Omissions::at_start(source.client(), args).await?;
    let mut mirror = KafkaMirror::new(source.client().clone(), &args.to, &args.prefix).await?;
    omissions.report_during(unless_replaced(&source, mirror.run())).await
}

impl KafkaMirror {
    /// Connects to the brokers of `kafka://HOST:PORT[,HOST:PORT…]/TOPIC`.
    async fn new(from: Client, to: &str, prefix: &str) -> Result<Self, Failure> {
        let named = to.strip_prefix(SCHEME).and_then(|rest| rest.rsplit_once('/'));
        let named = named.filter(|(brokers, topic)| !brokers.is_empty() && !topic.is_empty());
        let (brokers, topic) =
            named.ok_or_else(|| Failure::usage("Invalid Kafka URL", "expected kafka://HOST:PORT/TOPIC"))?;
        let brokers = brokers.split(',').map(str::to_owned).collect();

        // All mirrors of a cluster save their cursors in one namespace, so the key names everything that
        // selects a mirror's records.
        let cursor_key = format!("{}/{to}/{prefix}", from.namespace_name());
        let remedy = format!(
            "mirror to a new topic. Or empty this one, and request a full copy with: \
             quorate del -n {CURSORS} '{cursor_key}'"
        );
        let topic = Topic::open(brokers, topic, remedy).await?;
        Ok(Self { from, prefix: prefix.to_owned(), cursor_key, topic })
    }

    /// Mirrors changes indefinitely. Resumes from the saved cursor, or starts with a full copy.
    async fn run(&mut self) -> Result<(), Failure> {
        let after = self.load_cursor().await?;

        // The scan cursor of the full copy's next page: empty for the first page, and `None` once the copy
        // is complete.
        let mut page = after.is_none().then(String::new);
        let mut options = WatchOptions::default();
        options.prefix = self.prefix.clone();
        options.after = after;
        let mut changes = self.from.changes(options);
        let mut saved_at = Instant::now();
        changes.ensure_connected().await.map_err(read_failed)?;

        loop {
            if self.write_changes(&mut changes, page.is_some()).await? {
                page = Some(String::new());
            }
            if let Some(cursor) = page.take() {
                page = self.write_page(&cursor).await?;
            } else if saved_at.elapsed() >= SAVE_INTERVAL
                && let Some(cursor) = changes.cursor()
            {
                saved_at = Instant::now();
                self.save_cursor(cursor).await?;
            }
        }
    }

    /// Returns the saved cursor. Fails if the topic had another number of partitions in the last run.
    async fn load_cursor(&self) -> Result<Option<String>, Failure> {
        self.from.create_namespace(CURSORS).await.map_err(read_failed)?;
        let entry = self.from.namespace(CURSORS).get(&self.cursor_key).await.map_err(read_failed)?;
        let saved = entry.as_ref().and_then(|entry| entry.value.text()).unwrap_or_default();

        let cursor = if let Some((cursor, count)) = saved.rsplit_once(PARTITIONS) {
            self.topic.check_partitions_were(count.parse().map_err(Failure::invalid_response)?)?;
            cursor
        } else {
            // The number is saved before the first record, because an interrupted copy depends on it too.
            self.save_cursor(saved).await?;
            saved
        };
        Ok((!cursor.is_empty()).then(|| cursor.to_owned()))
    }

    async fn save_cursor(&self, cursor: &str) -> Result<(), Failure> {
        let saved = format!("{cursor}{PARTITIONS}{}", self.topic.partition_count());
        self.from.namespace(CURSORS).put(&self.cursor_key, saved.as_str()).await.map_err(read_failed)?;
        Ok(())
    }

    /// Writes the next batch of changes. Returns whether a full copy is needed.
    async fn write_changes(&mut self, changes: &mut ChangeStream, is_copying: bool) -> Result<bool, Failure> {
        let next = match is_copying {
            true => match timeout(BETWEEN_PAGES, changes.receive()).await {
                Ok(next) => next,
                Err(_) => return Ok(false),
            },
            false => changes.receive().await,
        };
        let mut next = Some(next.map_err(read_failed)?);
        let mut records = Vec::new();
        let mut needs_full_copy = false;
        while let Some(event) = next {
            if event.lacks_large_value() {
                warn_without_value(&record(&event.name, &event.data)?, "it is too large to read over HTTP");
            }
            let RawEvent { name, data, .. } = event;
            match name.as_str() {
                "progress" => {}
                "put" | "delete" | "expire" | "evict" => records.push(record(&name, &data)?),
                _ => needs_full_copy = true,
            }
            next = if records.len() < BATCH_EVENTS_MAX { changes.try_receive() } else { None };
        }
        self.topic.write(records).await?;
        Ok(needs_full_copy)
    }

    /// Writes one page of the full copy to Kafka. Returns the cursor of the next page.
    async fn write_page(&mut self, cursor: &str) -> Result<Option<String>, Failure> {
        let namespace = encode(self.from.namespace_name().as_bytes());
        let prefix = encode(self.prefix.as_bytes());
        let cursor =
            if cursor.is_empty() { String::new() } else { format!("&cursor={}", encode(cursor.as_bytes())) };
        let path = format!("/v1/kv/{namespace}?prefix={prefix}&limit={PAGE_KEYS}{cursor}");
        let response = self.from.call(&ApiRequest::new(Method::GET, path)).await;
        let page: EntriesPage = response.and_then(|response| response.parse()).map_err(read_failed)?;
        let records =
            page.entries.iter().map(|entry| record("put", entry.get())).collect::<Result<_, _>>()?;
        self.topic.write(records).await?;
        Ok(page.cursor)
    }
}

fn record(event: &str, data: &str) -> Result<Record, Failure> {
    let fields: RecordFields = serde_json::from_str(data).map_err(Failure::invalid_response)?;
    let key = decode_key(fields.key, fields.key_b64).ok_or_else(|| Failure::invalid_response("no key"))?;
    let headers = [("event", event.to_owned()), ("version", fields.version.to_string())];
    Ok(Record {
        key: Some(key.into()),
        value: (event == "put").then(|| data.as_bytes().to_vec()),
        headers: headers.map(|(name, value)| (name.to_owned(), value.into_bytes())).into(),
        timestamp: DateTime::from_timestamp_millis(clock::wall_ms().as_ms() as i64).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_holds_entry_or_tombstone() {
        let put = record("put", r#"{"key":"a","value":1,"version":7}"#).unwrap();
        assert_eq!((put.key.as_deref(), put.headers["version"].as_slice()), (Some(&b"a"[..]), &b"7"[..]));
        assert!(put.value.unwrap().starts_with(b"{"));
        let gone = record("evict", r#"{"key_b64":"/w==","version":8}"#).unwrap();
        assert_eq!((gone.key.as_deref(), gone.value), (Some(&b"\xff"[..]), None));
        assert!(record("put", "{}").is_err());
    }
}
