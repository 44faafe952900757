//! Writes records to a Kafka topic, in order for each key, through failures of its brokers.
//!
//! `rskafka` has no timeouts, and retries only some of the errors that Kafka calls retriable. Every call of
//! it therefore has a deadline here, and a transient failure leads to new connections.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output::warn;
use rskafka::BackoffConfig;
use rskafka::client::ClientBuilder;
use rskafka::client::error::{Error as KafkaError, ProtocolError, RequestError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{
    KAFKA_BATCH_BYTES_MAX, KAFKA_CONNECT_TIMEOUT, KAFKA_QUIET_RETRIES, KAFKA_RECORD_BYTES_MAX,
    KAFKA_RETRY_PAUSE_MAX, KAFKA_RETRY_PAUSE_MIN, KAFKA_START_TIMEOUT, KAFKA_WRITE_BYTES_PER_SECOND_MIN,
    KAFKA_WRITE_TIMEOUT,
};
use crate::redis_commands::shown_key;

/// The value that replaces one which the topic does not accept.
const LARGE: &[u8] = br#"{"large":true}"#;

/// A topic with a fixed number of partitions.
pub(super) struct Topic {
    brokers: Vec<String>,
    name: String,
    partition_count: usize,
    /// Empty while the mirror is not connected.
    partitions: Vec<Partition>,
    /// What the user can do if the number of partitions has changed.
    remedy: String,
}

struct Partition {
    client: PartitionClient,
    /// The size of a batch. `rskafka` cannot read the topic's limit, so this shrinks when a batch is refused.
    batch_bytes_max: usize,
}

/// Why an attempt has failed.
enum Fault {
    /// A later attempt may succeed.
    Transient(String),
    Permanent(Failure),
}

impl Topic {
    /// Connects to an existing topic. Gives up after [`KAFKA_START_TIMEOUT`], because the address may be
    /// wrong.
    pub(super) async fn open(brokers: Vec<String>, name: &str, remedy: String) -> Result<Self, Failure> {
        let deadline = Instant::now() + KAFKA_START_TIMEOUT;
        let mut pause = KAFKA_RETRY_PAUSE_MIN;
        let partitions = loop {
            match connect(&brokers, name).await {
                Ok(partitions) => break partitions,
                Err(Fault::Permanent(failure)) => return Err(failure),
                Err(Fault::Transient(reason)) if Instant::now() >= deadline => {
                    let detail = format!("{}: {reason}", brokers.join(","));
                    return Err(Failure::unavailable("Kafka is unavailable", detail)
                        .hint("check the address, and the broker's advertised.listeners"));
                }
                Err(Fault::Transient(reason)) => back_off(&mut pause, &reason).await,
            }
        };

        if partitions.is_empty() {
            return Err(Failure::new(Exit::NotFound, "No such topic", format!("`{name}` has no partitions")));
        }
        Ok(Self { brokers, name: name.to_owned(), partition_count: partitions.len(), partitions, remedy })
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Fails unless the topic still has the number of partitions that it had `before`.
    pub(super) fn check_partitions_were(&self, before: usize) -> Result<(), Failure> {
        self.check_unchanged(before, self.partition_count)
    }

    fn check_unchanged(&self, before: usize, now: usize) -> Result<(), Failure> {
        if before == now {
            return Ok(());
        }
        let detail = format!(
            "`{}` had {before} and now has {now}. Keys would move to other partitions, and leave their old \
             values behind",
            self.name
        );
        Err(Failure::new(Exit::Conflict, "The number of partitions has changed", detail).hint(&self.remedy))
    }

    /// Writes records, partitioned by key. Returns once all in-sync replicas have them, and retries for as
    /// long as that takes.
    pub(super) async fn write(&mut self, records: Vec<Record>) -> Result<(), Failure> {
        let mut queues = vec![VecDeque::new(); self.partition_count];
        for record in records {
            let hash = crc32fast::hash(record.key.as_deref().unwrap_or_default()) as usize;
            queues[hash % self.partition_count].push_back(record);
        }

        let mut pause = KAFKA_RETRY_PAUSE_MIN;
        loop {
            match self.try_write(&mut queues).await {
                Ok(()) => return Ok(()),
                Err(Fault::Permanent(failure)) => return Err(failure),
                Err(Fault::Transient(reason)) => {
                    // A connection may be dead, or the leaders may have moved.
                    self.partitions.clear();
                    back_off(&mut pause, &reason).await;
                }
            }
        }
    }

    /// Writes each partition's queue, and removes the records that Kafka has acknowledged.
    async fn try_write(&mut self, queues: &mut [VecDeque<Record>]) -> Result<(), Fault> {
        if self.partitions.is_empty() {
            let partitions = connect(&self.brokers, &self.name).await?;
            if partitions.is_empty() {
                // A broker that has just started may not know the topic yet.
                return Err(Fault::Transient(format!("the broker does not know `{}`", self.name)));
            }
            self.check_unchanged(self.partition_count, partitions.len()).map_err(Fault::Permanent)?;
            self.partitions = partitions;
        }

        // A failure does not cancel the other requests, because they could then arrive after later ones.
        let writes = self.partitions.iter_mut().zip(queues).map(|(partition, queue)| partition.write(queue));
        join_all(writes).await.into_iter().collect()
    }
}

impl Partition {
    /// Writes the records in order, in batches that the topic accepts.
    async fn write(&mut self, queue: &mut VecDeque<Record>) -> Result<(), Fault> {
        while let Some(first) = queue.front_mut() {
            if first.approximate_size() > KAFKA_RECORD_BYTES_MAX {
                omit_value(first, &format!("the mirror's limit of {KAFKA_RECORD_BYTES_MAX}"))?;
            }

            let (count, bytes) = self.next_batch(queue);
            let batch = queue.iter().take(count).cloned().collect();
            let limit =
                KAFKA_WRITE_TIMEOUT + Duration::from_secs(bytes as u64 / KAFKA_WRITE_BYTES_PER_SECOND_MIN);
            match within(limit, self.client.produce(batch, Compression::NoCompression)).await? {
                Ok(_) => drop(queue.drain(..count)),
                Err(error) if !is_too_large(&error) => return Err(error.into()),
                // The topic's limit applies to a whole batch, so each of these records may still fit.
                Err(_) if count > 1 => self.batch_bytes_max = bytes / 2,
                Err(_) => omit_value(&mut queue[0], "the topic's max.message.bytes")?,
            }
        }
        Ok(())
    }

    /// Returns the number of records in the next batch, which is at least one, and their size.
    fn next_batch(&self, queue: &VecDeque<Record>) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        for size in queue.iter().map(Record::approximate_size) {
            if count > 0 && bytes + size > self.batch_bytes_max {
                break;
            }
            count += 1;
            bytes += size;
        }
        (count, bytes)
    }
}

/// Connects to the leader of each partition. Returns none if the topic does not exist.
async fn connect(brokers: &[String], topic: &str) -> Result<Vec<Partition>, Fault> {
    let backoff = BackoffConfig {
        max_backoff: KAFKA_RETRY_PAUSE_MIN,
        deadline: Some(KAFKA_QUIET_RETRIES),
        ..BackoffConfig::default()
    };

    // One client would try the brokers in turn, and never get past a silent one.
    let clients = brokers.iter().map(|broker| {
        Box::pin(ClientBuilder::new(vec![broker.clone()]).backoff_config(backoff.clone()).build())
    });
    let (kafka, _) = within(KAFKA_CONNECT_TIMEOUT, select_ok(clients)).await??;

    let topics = within(KAFKA_CONNECT_TIMEOUT, kafka.list_topics()).await??;
    let mut partitions = Vec::new();
    for number in topics.into_iter().filter(|known| known.name == topic).flat_map(|known| known.partitions) {
        let client = kafka.partition_client(topic, number, UnknownTopicHandling::Retry);
        let client = within(KAFKA_CONNECT_TIMEOUT, client).await??;
        partitions.push(Partition { client, batch_bytes_max: KAFKA_BATCH_BYTES_MAX });
    }
    Ok(partitions)
}

async fn within<T>(limit: Duration, call: impl Future<Output = T>) -> Result<T, Fault> {
    timeout(limit, call).await.map_err(|_| Fault::Transient(format!("no response in {} s", limit.as_secs())))
}

/// Reports a failed attempt, waits for `pause`, and doubles it.
async fn back_off(pause: &mut Duration, reason: &str) {
    warn(&format!("Kafka request failed, and will be retried: {reason}"));
    sleep(*pause).await;
    *pause = (*pause * 2).min(KAFKA_RETRY_PAUSE_MAX);
}

/// Replaces the value of a record that exceeds `limit`. Fails if that cannot make the record smaller.
fn omit_value(record: &mut Record, limit: &str) -> Result<(), Fault> {
    let excess = format!("its {} bytes exceed {limit}", record.approximate_size());
    if record.value.as_ref().is_none_or(|value| value.len() <= LARGE.len()) {
        let key = shown_key(record.key.as_deref().unwrap_or_default());
        let detail = format!("key \"{key}\": even without its value, {excess}");
        let failure = Failure::error("The topic does not accept a key", detail);
        return Err(Fault::Permanent(failure.hint("raise the topic's max.message.bytes, and start again")));
    }

    warn_without_value(record, &excess);
    record.value = Some(LARGE.to_vec());
    Ok(())
}

pub(super) fn warn_without_value(record: &Record, reason: &str) {
    let shown = shown_key(record.key.as_deref().unwrap_or_default());
    warn(&format!("Key \"{shown}\" is written without its value: {reason}"));
}

fn is_too_large(error: &KafkaError) -> bool {
    matches!(
        error,
        KafkaError::ServerError {
            protocol_error: ProtocolError::MessageTooLarge | ProtocolError::RecordListTooLarge,
            ..
        }
    )
}

/// Returns whether <https://kafka.apache.org/protocol#protocol_error_codes> calls an error retriable. Omits
/// those that a producer without transactions never gets.
fn is_retriable(error: ProtocolError) -> bool {
    matches!(
        error,
        ProtocolError::CorruptMessage
            | ProtocolError::UnknownTopicOrPartition
            | ProtocolError::LeaderNotAvailable
            | ProtocolError::NotLeaderOrFollower
            | ProtocolError::RequestTimedOut
            | ProtocolError::ReplicaNotAvailable
            | ProtocolError::NetworkException
            | ProtocolError::NotEnoughReplicas
            | ProtocolError::NotEnoughReplicasAfterAppend
            | ProtocolError::KafkaStorageError
            | ProtocolError::ListenerNotFound
            | ProtocolError::FencedLeaderEpoch
            | ProtocolError::UnknownLeaderEpoch
            | ProtocolError::ThrottlingQuotaExceeded
            | ProtocolError::UnknownTopicId
            | ProtocolError::InconsistentTopicId
    )
}

impl From<KafkaError> for Fault {
    fn from(error: KafkaError) -> Self {
        let is_transient = match &error {
            KafkaError::ServerError { protocol_error, .. } => is_retriable(*protocol_error),
            KafkaError::Request(RequestError::NoVersionMatch { .. }) => false,
            // The rest are failures of a connection, and metadata that is not consistent yet.
            _ => true,
        };
        if is_transient {
            return Self::Transient(error.to_string());
        }
        Self::Permanent(Failure::unavailable("Kafka request failed", error.to_string()))
    }
}
