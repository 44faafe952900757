//! Mirrors changes to a Kafka topic. A record's key is the key name. Its value is the entry as
//! JSON, or null (a tombstone) if the key was deleted, has expired or was evicted.
//!
//! A compacted topic therefore retains the latest value of each key, but it may also retain keys
//! that no longer exist. After a flush, an invalidation or a gap in the change feed, the mirror
//! writes all existing keys again, and writes no tombstones for the keys that are gone.
//!
//! Delivery is at least once: records are written again if the mirror crashes before saving its cursor. The
//! last record of each key is still correct, because a single task both scans the keys and receives the
//! changes, so an old value is never written after a newer one.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output::warn;
use quorate_client::{ApiRequest, ChangeStream, Client, RawEvent, WatchOptions, decode_key, encode};
use quorate_runtime::clock;
use rskafka::chrono::DateTime;
use rskafka::client::error::{Error as KafkaError, ProtocolError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client as Kafka, ClientBuilder};
use rskafka::record::Record;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout};

use crate::redis_commands::shown_key;

pub(super) const SCHEME: &str = "kafka://";
/// The namespace in which the source cluster stores the mirror's cursor, which is its position in the
/// change feed.
const CURSORS: &str = "mirrors";
/// The most change events that are collected for one write to Kafka.
const BATCH_EVENTS_MAX: usize = 1000;
/// The largest batch of records, in bytes. A broker accepts about twice as much by default.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// The largest record that is sent, in bytes. By default, a broker closes the connection at 100 MiB.
const RECORD_BYTES_MAX: usize = 96 << 20;
/// The number of keys in one page of a full copy.
const PAGE_KEYS: usize = 500;
/// How long a full copy waits for changes before it writes its next page.
const BETWEEN_PAGES: Duration = Duration::from_millis(1);
/// The shortest time between two saves of the cursor. It is not saved during a full copy, so an interrupted
/// copy starts again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// A topic to which keys are mirrored.
pub(super) struct KafkaMirror {
    from: Client,
    prefix: String,
    cursor_key: String,
    partitions: Vec<PartitionClient>,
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

impl KafkaMirror {
    /// Connects to the brokers of `kafka://HOST:PORT[,HOST:PORT…]/TOPIC`.
    pub(super) async fn new(from: Client, to: &str, prefix: &str) -> Result<Self, Failure> {
        let named = to.strip_prefix(SCHEME).and_then(|rest| rest.rsplit_once('/'));
        let named = named.filter(|(brokers, topic)| !brokers.is_empty() && !topic.is_empty());
        let (brokers, topic) =
            named.ok_or_else(|| Failure::usage("Invalid Kafka URL", "expected kafka://HOST:PORT/TOPIC"))?;
        let brokers = brokers.split(',').map(str::to_owned).collect();
        let kafka = ClientBuilder::new(brokers).build().await.map_err(kafka_failure)?;
        let partitions = partitions(&kafka, topic).await.map_err(kafka_failure)?;
        if partitions.is_empty() {
            return Err(Failure::new(
                Exit::NotFound,
                "No such topic",
                format!("`{topic}` has no partitions"),
            ));
        }

        // All mirrors of a cluster save their cursors in one namespace, so the key names everything that
        // selects a mirror's records.
        let cursor_key = format!("{}/{to}/{prefix}", from.namespace_name());
        let prefix = prefix.to_owned();
        Ok(Self { from, prefix, cursor_key, partitions })
    }

    /// Mirrors changes indefinitely. Resumes from the saved cursor, or starts with a full copy.
    pub(super) async fn run(&self) -> Result<(), Failure> {
        self.from.create_namespace(CURSORS).await.map_err(read_failed)?;
        let saved = self.from.namespace(CURSORS);
        let after = saved.get(&self.cursor_key).await.map_err(read_failed)?;
        let after = after.and_then(|entry| entry.value.text().map(str::to_owned));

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
                saved.put(&self.cursor_key, cursor).await.map_err(read_failed)?;
            }
        }
    }

    /// Writes the next batch of changes. Returns whether a full copy is needed.
    async fn write_changes(&self, changes: &mut ChangeStream, is_copying: bool) -> Result<bool, Failure> {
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
        self.write(records).await?;
        Ok(needs_full_copy)
    }

    /// Writes one page of the full copy to Kafka. Returns the cursor of the next page.
    async fn write_page(&self, cursor: &str) -> Result<Option<String>, Failure> {
        let namespace = encode(self.from.namespace_name().as_bytes());
        let prefix = encode(self.prefix.as_bytes());
        let cursor =
            if cursor.is_empty() { String::new() } else { format!("&cursor={}", encode(cursor.as_bytes())) };
        let path = format!("/v1/kv/{namespace}?prefix={prefix}&limit={PAGE_KEYS}{cursor}");
        let response = self.from.call(&ApiRequest::new(Method::GET, path)).await;
        let page: EntriesPage = response.and_then(|response| response.parse()).map_err(read_failed)?;
        let records =
            page.entries.iter().map(|entry| record("put", entry.get())).collect::<Result<_, _>>()?;
        self.write(records).await?;
        Ok(page.cursor)
    }

    /// Writes records, partitioned by key. Returns once all in-sync replicas have them.
    async fn write(&self, records: Vec<Record>) -> Result<(), Failure> {
        let mut by_partition: BTreeMap<usize, Vec<Record>> = BTreeMap::new();
        for record in records {
            let hash = crc32fast::hash(record.key.as_deref().unwrap_or_default()) as usize;
            by_partition.entry(hash % self.partitions.len()).or_default().push(record);
        }
        let writes = by_partition
            .into_iter()
            .map(|(partition, records)| produce(&self.partitions[partition], records));
        futures_util::future::try_join_all(writes).await.map_err(kafka_failure)?;
        Ok(())
    }
}

/// Writes records in order, in batches that a broker accepts by default.
async fn produce(partition: &PartitionClient, records: Vec<Record>) -> rskafka::client::error::Result<()> {
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    for record in records {
        let bytes = record.approximate_size();
        if batch_bytes + bytes > BATCH_BYTES_MAX && !batch.is_empty() {
            partition.produce(std::mem::take(&mut batch), Compression::NoCompression).await?;
            batch_bytes = 0;
        }
        if bytes > BATCH_BYTES_MAX {
            produce_large(partition, record).await?;
        } else {
            batch_bytes += bytes;
            batch.push(record);
        }
    }
    if !batch.is_empty() {
        partition.produce(batch, Compression::NoCompression).await?;
    }
    Ok(())
}

/// Writes a large record. If it exceeds the topic's limit, writes only a reference to its value.
async fn produce_large(partition: &PartitionClient, record: Record) -> rskafka::client::error::Result<()> {
    let key = record.key.clone();
    let headers = record.headers.clone();
    let value = Some(br#"{"large":true}"#.to_vec());
    let reference = Record { key, value, headers, timestamp: record.timestamp };
    let bytes = record.approximate_size();
    if bytes <= RECORD_BYTES_MAX {
        match partition.produce(vec![record], Compression::NoCompression).await {
            Err(KafkaError::ServerError {
                protocol_error: ProtocolError::MessageTooLarge | ProtocolError::RecordListTooLarge,
                ..
            }) => {}
            result => return result.map(drop),
        }
    }
    warn_without_value(
        &reference,
        &format!("its {bytes} bytes exceed the topic's max.message.bytes, or {RECORD_BYTES_MAX}"),
    );
    partition.produce(vec![reference], Compression::NoCompression).await.map(drop)
}

fn warn_without_value(record: &Record, reason: &str) {
    let shown = shown_key(record.key.as_deref().unwrap_or_default());
    warn(&format!("Key \"{shown}\" is written without its value: {reason}"));
}

async fn partitions(kafka: &Kafka, topic: &str) -> rskafka::client::error::Result<Vec<PartitionClient>> {
    let topics = kafka.list_topics().await?;
    let numbers = topics.into_iter().filter(|known| known.name == topic).flat_map(|topic| topic.partitions);
    let mut partitions = Vec::new();
    for number in numbers {
        partitions.push(kafka.partition_client(topic, number, UnknownTopicHandling::Retry).await?);
    }
    Ok(partitions)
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

fn kafka_failure(error: rskafka::client::error::Error) -> Failure {
    Failure::unavailable("Kafka request failed", error.to_string())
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
