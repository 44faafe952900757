//! A client for Redis replication (`PSYNC`), with which an import follows a running Redis. It receives an
//! RDB dump, and then every write command. Only the keys of those commands are recorded, because the import
//! fetches their current values separately.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::io::{Seek, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::Format;
use quorate_cli_io::progress::{Counter, Progress, Unit};
use quorate_commands::protocol::parse::{Limits, Parser};
use quorate_redis_server::changed_keys;
use tempfile::NamedTempFile;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::redis_client::{RedisAddress, RedisConnection, RedisReply, RedisSession, command};

/// How often the offset is acknowledged to Redis, which disconnects a silent replica.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before retrying `PSYNC` while Redis is still loading its data.
const LOADING_PAUSE: Duration = Duration::from_secs(1);
/// The length of the marker that ends a diskless dump, whose length is not known in advance.
const END_MARK_BYTES: usize = 40;
/// The longest argument of a replicated command. It is Redis's default `proto-max-bulk-len`.
const VALUE_BYTES_MAX: usize = 512 << 20;
/// The newest Valkey whose RDB format the import reads. A replica that announces no version gets
/// RDB version 11, and its synchronisation fails if a hash has fields with expiry times.
const VALKEY_VERSION: &str = "9.2.0";

/// A position in a Redis replication stream.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct ReplicationPosition {
    pub(crate) replication_id: String,
    pub(crate) offset: u64,
    /// The database that is selected at this position.
    pub(crate) database: u32,
}

/// A key in a database.
pub(crate) type DatabaseKey = (u32, Bytes);

/// The changes that were received but not yet consumed.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    pub(crate) keys: BTreeSet<DatabaseKey>,
    /// The databases that were flushed or swapped.
    pub(crate) databases: BTreeSet<u32>,
    pub(crate) is_all_flushed: bool,
    pub(crate) has_changed_libraries: bool,
    /// The replication offset up to which the changes are included.
    pub(crate) offset: u64,
    /// The Redis database that the replication stream has selected at `offset`.
    pub(crate) database: u32,
}

/// The reason why a replication stream ended.
#[derive(Debug, Clone)]
enum StreamEnd {
    /// The connection failed. The import can resume.
    Disconnected(String),
    /// The keys of a replicated command cannot be determined, so only a new full copy can import its
    /// effects.
    UnknownKeys(String),
}

impl From<io::Error> for StreamEnd {
    fn from(error: io::Error) -> Self {
        Self::Disconnected(error.to_string())
    }
}

/// The state that the background `FeedReader` hands to the import.
#[derive(Debug, Default)]
struct Shared {
    changed: Mutex<PendingChanges>,
    end: Mutex<Option<StreamEnd>>,
    /// Notified when the offset has advanced or the stream has ended.
    more: Notify,
}

/// The replication stream of a Redis server. It is read in the background, so that Redis need not buffer it.
#[derive(Debug)]
pub(crate) struct ReplicationStream {
    shared: Arc<Shared>,
    replication_id: String,
    /// The RDB dump of a full resync; `None` after a partial resync.
    pub(crate) dump: Option<NamedTempFile>,
}

impl ReplicationStream {
    /// Connects as a replica. Resumes at `from` if that position is still in the replication backlog.
    pub(crate) async fn attach(
        address: &RedisAddress,
        from: Option<&ReplicationPosition>,
        format: Format,
    ) -> Result<Self, Failure> {
        let mut redis = address.connect().await?;
        redis.request(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
        // Only Valkey has this option, so the error reply of a Redis is ignored.
        redis.pipeline(&[command(&["REPLCONF", "version", VALKEY_VERSION])]).await?;

        let (replication_id, next) = match from {
            Some(position) => (position.replication_id.as_str(), (position.offset + 1).to_string()),
            None => ("?", "-1".to_owned()),
        };
        let psync = command(&["PSYNC", replication_id, &next]);
        let progress = Progress::start(format, "receiving", Unit::Bytes);
        let reply = loop {
            redis.send(std::slice::from_ref(&psync)).await?;
            let reply = next_line(&mut redis).await?;
            if !reply.starts_with("-LOADING") {
                break reply;
            }
            progress.counter.set_detail("waiting for Redis to load its data");
            sleep(LOADING_PAUSE).await;
        };

        let arguments: Vec<&str> = reply.split_ascii_whitespace().collect();
        let (replication_id, offset, dump) = match (&arguments[..], from) {
            (["+FULLRESYNC", history, offset], _) => {
                let offset = offset.parse().map_err(|_| psync_refused(&reply))?;
                ((*history).to_owned(), offset, Some(receive_dump(&mut redis, &progress.counter).await?))
            }
            (["+CONTINUE", history], Some(position)) => ((*history).to_owned(), position.offset, None),
            (["+CONTINUE"], Some(position)) => (position.replication_id.clone(), position.offset, None),
            _ => return Err(psync_refused(&reply)),
        };

        let shared = Arc::new(Shared::default());
        let database = if dump.is_none() { from.map_or(0, |position| position.database) } else { 0 };
        *shared.changed.lock() = PendingChanges { offset, database, ..PendingChanges::default() };
        let lookups = RedisSession::new(address);
        let unknown = Vec::new();
        let reader = FeedReader { redis, lookups, unknown, shared: shared.clone(), database, offset };
        tokio::spawn(reader.run());
        Ok(Self { shared, replication_id, dump })
    }

    /// Takes the changes received since the last call.
    ///
    /// # Errors
    /// If the stream has ended.
    pub(crate) fn take(&self) -> Result<PendingChanges, Failure> {
        match self.shared.end.lock().clone() {
            Some(StreamEnd::Disconnected(detail)) => {
                return Err(Failure::unavailable(
                    "The replication stream from the source Redis ended",
                    detail,
                )
                .hint("run the same command again to resume"));
            }
            Some(StreamEnd::UnknownKeys(detail)) => {
                return Err(Failure::error(
                    "Cannot tell which keys a write on the source Redis changed",
                    detail,
                )
                .hint("run the same command again to copy everything, including this write"));
            }
            None => {}
        }
        let mut changed = self.shared.changed.lock();
        let PendingChanges { offset, database, .. } = *changed;
        Ok(std::mem::replace(&mut *changed, PendingChanges { offset, database, ..PendingChanges::default() }))
    }

    pub(crate) fn needs_full_copy(&self) -> bool {
        matches!(*self.shared.end.lock(), Some(StreamEnd::UnknownKeys(_)))
    }

    pub(crate) fn position(&self, changed: &PendingChanges) -> ReplicationPosition {
        ReplicationPosition {
            replication_id: self.replication_id.clone(),
            offset: changed.offset,
            database: changed.database,
        }
    }

    pub(crate) async fn wait_for_changes(&self) {
        self.shared.more.notified().await;
    }
}

fn psync_refused(reply: &str) -> Failure {
    let detail = format!("its reply to PSYNC was: {}", reply.trim_start_matches('-'));
    Failure::error("The source Redis refused to replicate to the import", detail)
        .hint("save a dump there and import that: redis-cli --rdb dump.rdb; quorate import dump.rdb")
}

/// Skips the empty lines that Redis sends as keepalives while it prepares the dump.
async fn next_line(redis: &mut RedisConnection) -> io::Result<String> {
    loop {
        let line = redis.line().await?;
        if !line.is_empty() {
            return Ok(line);
        }
    }
}

async fn receive_dump(redis: &mut RedisConnection, received: &Counter) -> Result<NamedTempFile, Failure> {
    received.set_detail("waiting for Redis to create the RDB dump");
    let head = next_line(redis).await?;
    received.set_detail("");

    let mut file = NamedTempFile::new()?;
    let head = head.strip_prefix('$').ok_or_else(|| psync_refused(&head))?;
    match head.strip_prefix("EOF:") {
        Some(mark) => loop {
            let found = redis.buffer.windows(END_MARK_BYTES).position(|bytes| bytes == mark.as_bytes());
            let payload_len = found.unwrap_or(redis.buffer.len().saturating_sub(END_MARK_BYTES));
            file.write_all(&redis.buffer.split_to(payload_len))?;
            received.add(payload_len as u64);
            if found.is_some() {
                redis.buffer.advance(END_MARK_BYTES);
                break;
            }
            redis.receive().await?;
        },
        None => {
            let mut left: usize = head.parse().map_err(|_| psync_refused(head))?;
            received.set_total(left as u64);
            while left > 0 {
                let chunk_len = redis.buffer.len().min(left);
                file.write_all(&redis.buffer.split_to(chunk_len))?;
                received.add(chunk_len as u64);
                left -= chunk_len;
                if left > 0 {
                    redis.receive().await?;
                }
            }
        }
    }

    file.flush()?;
    file.rewind()?;
    Ok(file)
}

/// The background task that reads the replication stream and records the changed keys.
struct FeedReader {
    redis: RedisConnection,
    /// The connection for `COMMAND GETKEYS`.
    lookups: RedisSession,
    /// The newly read commands whose keys need `COMMAND GETKEYS`, each with its database.
    unknown: Vec<(u32, Vec<Bytes>)>,
    shared: Arc<Shared>,
    /// The database that the stream has selected.
    database: u32,
    /// The offset after the last complete command.
    offset: u64,
}

impl FeedReader {
    async fn run(mut self) {
        let Err(end) = self.read().await;
        *self.shared.end.lock() = Some(end);
        self.shared.more.notify_one();
    }

    async fn read(&mut self) -> Result<Infallible, StreamEnd> {
        let mut parser = Parser::new(Limits::for_values(VALUE_BYTES_MAX));
        // After a diskless sync the Redis sends nothing until the first acknowledgement.
        let mut acknowledge_at = Instant::now();
        let mut consumed = self.offset;

        loop {
            let before = self.redis.buffer.len();
            let next = parser.next(&mut self.redis.buffer);
            let next =
                next.map_err(|error| StreamEnd::UnknownKeys(format!("a command cannot be parsed: {error}")))?;
            consumed += (before - self.redis.buffer.len()) as u64;
            if next.is_some() || !parser.is_within_command() {
                self.offset = consumed;
            }

            if let Some(arguments) = next {
                self.record(&arguments)?;
                continue;
            }

            self.look_up_keys().await?;
            self.publish_offset();
            if Instant::now() >= acknowledge_at {
                acknowledge_at = Instant::now() + ACK_INTERVAL;
                self.redis.send(&[command(&["REPLCONF", "ACK", &self.offset.to_string()])]).await?;
            }

            if let Ok(received) = timeout_at(acknowledge_at, self.redis.receive()).await {
                received?;
            }
        }
    }

    /// Makes the current offset visible to the import. The keys of all commands before that offset must
    /// have been recorded.
    fn publish_offset(&self) {
        let mut changed = self.shared.changed.lock();
        if changed.offset != self.offset {
            (changed.offset, changed.database) = (self.offset, self.database);
            self.shared.more.notify_one();
        }
    }

    fn record(&mut self, arguments: &[Bytes]) -> Result<(), StreamEnd> {
        let name = name_of(arguments);
        let database = |argument: Option<&Bytes>| {
            let number =
                argument.and_then(|argument| std::str::from_utf8(argument).ok()?.parse::<u32>().ok());
            number.ok_or_else(|| StreamEnd::UnknownKeys(format!("{name} has an invalid database number")))
        };

        let mut changed = self.shared.changed.lock();
        match (name.as_str(), arguments) {
            ("SELECT", _) => self.database = database(arguments.get(1))?,
            ("FLUSHALL", _) => changed.is_all_flushed = true,
            ("FUNCTION", _) => changed.has_changed_libraries = true,
            ("FLUSHDB", _) => changed.databases.extend([self.database]),
            ("SWAPDB", _) => {
                changed.databases.extend([database(arguments.get(1))?, database(arguments.get(2))?])
            }
            ("MOVE", [_, key, to, ..]) => {
                changed.keys.insert((database(Some(to))?, key.clone()));
                changed.keys.insert((self.database, key.clone()));
            }
            ("COPY", [_, _, to, options @ ..]) => {
                let destination = match options.iter().rposition(|option| option.eq_ignore_ascii_case(b"db"))
                {
                    Some(index) => database(options.get(index + 1))?,
                    None => self.database,
                };
                changed.keys.insert((destination, to.clone()));
            }
            ("EVAL" | "EVALSHA" | "FCALL", _) => {
                return Err(StreamEnd::UnknownKeys(format!(
                    "the Redis replicated {name} verbatim, and a script can write keys that it does not declare; \
                     Redis 5 and later replicate the effects of scripts by default"
                )));
            }
            _ => match changed_keys(arguments) {
                Some(keys) => changed.keys.extend(keys.into_iter().map(|key| (self.database, key))),
                None => self.unknown.push((self.database, arguments.to_vec())),
            },
        }
        Ok(())
    }

    async fn look_up_keys(&mut self) -> Result<(), StreamEnd> {
        let unknown = std::mem::take(&mut self.unknown);
        if unknown.is_empty() {
            return Ok(());
        }

        let requests: Vec<Vec<Bytes>> = unknown
            .iter()
            .map(|(_, arguments)| [command(&["COMMAND", "GETKEYS"]), arguments.clone()].concat())
            .collect();
        let replies = self
            .lookups
            .pipeline(&requests)
            .await
            .map_err(|failure| StreamEnd::Disconnected(failure.detail))?;

        for ((database, arguments), reply) in unknown.iter().zip(replies) {
            // An unknown write without keys could have changed anything.
            let Some(keys) = reply.strings().filter(|keys| !keys.is_empty()) else {
                let reason = if let RedisReply::Error(error) = &reply { error.as_str() } else { "no keys" };
                let name = name_of(arguments);
                return Err(StreamEnd::UnknownKeys(format!(
                    "the Redis executed {name}, and COMMAND GETKEYS returned: {reason}"
                )));
            };
            self.shared.changed.lock().keys.extend(keys.into_iter().map(|key| (*database, key)));
        }
        Ok(())
    }
}

fn name_of(arguments: &[Bytes]) -> String {
    arguments.first().map(|name| String::from_utf8_lossy(name).to_ascii_uppercase()).unwrap_or_default()
}
