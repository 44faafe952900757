//! Writes what changes to a topic of Kafka. Each record has the key's name as its key. Its value is the entry as JSON, or nothing
//! if the key is gone, so a compacted topic keeps what the cluster has.
//!
//! A record is written again if the mirror dies before it has noted that. The last record of a key is right in any case: one task
//! reads pages of all keys and hears of changes, so nothing old is written behind something new.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use rskafka::chrono::DateTime;
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client as Kafka, ClientBuilder};
use rskafka::record::Record;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout};

use crate::client::failure;
use crate::error::{About, Exit, Failure};
use quorate_client::{ApiRequest, ChangeStream, ChangesOf, Client, ClientError, ReceivedEvent, encode, key_of};
use quorate_util::clock;

/// How a topic is named.
pub(super) const SCHEME: &str = "kafka://";
/// The namespace in which the cluster keeps how far the mirror is.
const CURSORS: &str = "mirrors";
/// Most events that are written together.
const EVENTS_TOGETHER: usize = 1000;
/// Keys in a page while all are copied.
const PAGE_KEYS: usize = 500;
/// How long changes are waited for between two pages.
const BETWEEN_PAGES: Duration = Duration::from_millis(1);
/// How often the cluster is told how far the mirror is.
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// A topic to which keys are mirrored.
pub(super) struct KafkaMirror {
    from: Client,
    prefix: String,
    saved_as: String,
    partitions: Vec<PartitionClient>,
}

/// What a record needs of an event or an entry.
#[derive(Deserialize)]
struct RecordFields {
    key: Option<String>,
    key_b64: Option<String>,
    #[serde(default)]
    version: u64,
}

/// A page of entries, each as it was written.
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
            named.ok_or_else(|| Failure::usage("No topic", "give kafka://HOST:PORT/TOPIC"))?;
        let brokers = brokers.split(',').map(str::to_owned).collect();
        let kafka = ClientBuilder::new(brokers).build().await.map_err(broken)?;
        let partitions = partitions(&kafka, topic).await.map_err(broken)?;
        if partitions.is_empty() {
            return Err(Failure::new(
                Exit::NotFound,
                "No such topic",
                format!("`{topic}` has no partitions"),
            ));
        }
        let (saved_as, prefix) = (format!("{to}/{prefix}"), prefix.to_owned());
        Ok(Self { from, prefix, saved_as, partitions })
    }

    /// Writes what changes, for ever. Goes on where the last mirror was, or writes all entries first.
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let failed = |error: ClientError| failure(error, false, &About::Cluster);
        self.from.make_namespace(CURSORS).await.map_err(failed)?;
        let saved = self.from.namespace(CURSORS);
        let after = saved.get(&self.saved_as).await.map_err(failed)?;
        let after = after.and_then(|entry| entry.value.text().map(str::to_owned));
        // The page of all entries that comes next. `None` once all are written.
        let mut page = after.is_none().then(String::new);
        let of = ChangesOf { prefix: self.prefix.clone(), after, ..ChangesOf::default() };
        let (mut changes, mut saved_at) = (self.from.changes(of), Instant::now());
        changes.begin().await.map_err(failed)?;
        loop {
            if self.write_changes(&mut changes, page.is_some()).await? {
                page = Some(String::new());
            }
            if let Some(cursor) = page.take() {
                page = self.write_page(&cursor).await?;
            } else if saved_at.elapsed() >= SAVE_EVERY
                && let Some(cursor) = changes.cursor()
            {
                saved_at = Instant::now();
                saved.put(&self.saved_as, cursor).await.map_err(failed)?;
            }
        }
    }

    /// Writes the next changes. Returns whether all entries have to be written again.
    async fn write_changes(&self, changes: &mut ChangeStream, is_brief: bool) -> Result<bool, Failure> {
        let next = match is_brief {
            true => match timeout(BETWEEN_PAGES, changes.receive()).await {
                Ok(next) => next,
                Err(_) => return Ok(false),
            },
            false => changes.receive().await,
        };
        let mut next = Some(next.map_err(|error| failure(error, false, &About::Cluster))?);
        let (mut records, mut misses_some) = (Vec::new(), false);
        while let Some(ReceivedEvent { name, data, .. }) = next {
            match name.as_str() {
                "progress" => {}
                "put" | "delete" | "expire" | "evict" => records.push(record(&name, &data)?),
                _ => misses_some = true,
            }
            next = if records.len() < EVENTS_TOGETHER { changes.received() } else { None };
        }
        self.write(records).await?;
        Ok(misses_some)
    }

    /// Writes a page of entries. Returns the cursor of the next one.
    async fn write_page(&self, cursor: &str) -> Result<Option<String>, Failure> {
        let (namespace, prefix) = (encode(self.from.name().as_bytes()), encode(self.prefix.as_bytes()));
        let cursor =
            if cursor.is_empty() { String::new() } else { format!("&cursor={}", encode(cursor.as_bytes())) };
        let path = format!("/v1/kv/{namespace}?prefix={prefix}&limit={PAGE_KEYS}{cursor}");
        let answer = self.from.call(&ApiRequest::new(Method::GET, path)).await;
        let page: EntriesPage = answer
            .and_then(|answer| answer.parse())
            .map_err(|error| failure(error, false, &About::Cluster))?;
        let records =
            page.entries.iter().map(|entry| record("put", entry.get())).collect::<Result<_, _>>()?;
        self.write(records).await?;
        Ok(page.cursor)
    }

    /// Writes records, those of a key always to the same partition. All replicas in sync have them when this returns.
    async fn write(&self, records: Vec<Record>) -> Result<(), Failure> {
        let mut by_partition: BTreeMap<usize, Vec<Record>> = BTreeMap::new();
        for record in records {
            let hash = crc32fast::hash(record.key.as_deref().unwrap_or_default()) as usize;
            by_partition.entry(hash % self.partitions.len()).or_default().push(record);
        }
        let writes = by_partition.into_iter().map(|(partition, records)| {
            self.partitions[partition].produce(records, Compression::NoCompression)
        });
        futures_util::future::try_join_all(writes).await.map_err(broken)?;
        Ok(())
    }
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

/// Returns the record of an event.
fn record(event: &str, data: &str) -> Result<Record, Failure> {
    let senseless = |detail: String| Failure::new(Exit::Error, "The answer makes no sense", detail);
    let fields: RecordFields = serde_json::from_str(data).map_err(|error| senseless(error.to_string()))?;
    let key = key_of(fields.key, fields.key_b64).ok_or_else(|| senseless("no key".into()))?;
    let headers = [("event", event.to_owned()), ("version", fields.version.to_string())];
    Ok(Record {
        key: Some(key.into()),
        value: (event == "put").then(|| data.as_bytes().to_vec()),
        headers: headers.map(|(name, value)| (name.to_owned(), value.into_bytes())).into(),
        timestamp: DateTime::from_timestamp_millis(clock::wall_ms() as i64).unwrap_or_default(),
    })
}

fn broken(error: rskafka::client::error::Error) -> Failure {
    Failure::new(Exit::Unavailable, "Kafka does not take it", error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_the_entry_or_nothing_if_the_key_is_gone() {
        let put = record("put", r#"{"key":"a","value":1,"version":7}"#).unwrap();
        assert_eq!((put.key.as_deref(), put.headers["version"].as_slice()), (Some(&b"a"[..]), &b"7"[..]));
        assert!(put.value.unwrap().starts_with(b"{"));
        let gone = record("evict", r#"{"key_b64":"/w==","version":8}"#).unwrap();
        assert_eq!((gone.key.as_deref(), gone.value), (Some(&b"\xff"[..]), None));
        assert!(record("put", "{}").is_err());
    }
}
