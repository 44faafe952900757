//! What a Redis sends to its replicas: a dump, and then every command that changes something. Of the commands, only the keys matter here.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{self, Seek, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::redis::{RedisAddress, RedisConnection, RedisReply, RedisSession, command};
use crate::error::{Exit, Failure};
use crate::output::note;
use quorate_resp::changed_keys;
use quorate_redis::protocol::parse::{Limits, Parser};

/// How often the Redis is told how far its replica is.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);
/// How long to wait for a Redis that has just started, before it is asked again.
const LOADING_PAUSE: Duration = Duration::from_secs(1);
/// The length of the mark that ends a dump whose length was not known when it began.
const END_MARK_BYTES: usize = 40;
/// The longest value that Redis has.
const VALUE_BYTES_MAX: usize = 512 << 20;

/// A place in the history of a Redis.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct HistoryPlace {
    /// The name of the history.
    pub(super) history: String,
    /// The bytes that were sent since it began.
    pub(super) offset: u64,
    /// The database that the next command is about, unless it selects another one.
    pub(super) database: u32,
}

/// A key in a database.
pub(super) type DatabaseKey = (u32, Bytes);

/// What has changed and was not taken yet.
#[derive(Debug, Default)]
pub(super) struct ChangedAt {
    pub(super) keys: BTreeSet<DatabaseKey>,
    /// The databases that were flushed or swapped.
    pub(super) databases: BTreeSet<u32>,
    /// Whether all databases were flushed.
    pub(super) is_all_flushed: bool,
    /// Up to where this goes.
    pub(super) offset: u64,
    /// The database that was selected there.
    pub(super) database: u32,
}

/// The reason why a replication stream ended.
#[derive(Debug, Clone)]
enum StreamEnd {
    /// The connection failed. The import can resume.
    Disconnected(String),
    /// The keys of a command cannot be determined. Only a full copy gets its effects.
    UnknownKeys(String),
}

impl From<io::Error> for StreamEnd {
    fn from(error: io::Error) -> Self {
        Self::Disconnected(error.to_string())
    }
}

#[derive(Debug, Default)]
struct Shared {
    changed: Mutex<ChangedAt>,
    ended: Mutex<Option<StreamEnd>>,
    more: Notify,
}

/// The feed of a Redis. It is read in the background, so that the Redis need not keep it.
#[derive(Debug)]
pub(super) struct RedisFeed {
    shared: Arc<Shared>,
    history: String,
    /// The dump, unless the feed goes on where an earlier one ended.
    pub(super) dump: Option<NamedTempFile>,
}

impl RedisFeed {
    /// Attaches to a Redis as a replica. Goes on from a place if the Redis still remembers it.
    pub(super) async fn attach(address: &RedisAddress, from: Option<&HistoryPlace>) -> Result<Self, Failure> {
        let mut redis = address.connect().await?;
        redis.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
        let (history, next) = match from {
            Some(place) => (place.history.as_str(), (place.offset + 1).to_string()),
            None => ("?", "-1".to_owned()),
        };
        let ask = ["PSYNC", history, &next].map(|word| Bytes::copy_from_slice(word.as_bytes())).to_vec();
        let answer = loop {
            redis.send(std::slice::from_ref(&ask)).await?;
            let answer = next_line(&mut redis).await?;
            if !answer.starts_with("-LOADING") {
                break answer;
            }
            note("The Redis is loading its keys; waiting.");
            sleep(LOADING_PAUSE).await;
        };
        let words: Vec<&str> = answer.split_ascii_whitespace().collect();
        let (history, offset, dump) = match (&words[..], from) {
            (["+FULLRESYNC", history, offset], _) => {
                let offset = offset.parse().map_err(|_| refused(&answer))?;
                ((*history).to_owned(), offset, Some(receive_dump(&mut redis).await?))
            }
            (["+CONTINUE", history], Some(place)) => ((*history).to_owned(), place.offset, None),
            (["+CONTINUE"], Some(place)) => (place.history.clone(), place.offset, None),
            _ => return Err(refused(&answer)),
        };
        let shared = Arc::new(Shared::default());
        let database = if dump.is_none() { from.map_or(0, |place| place.database) } else { 0 };
        *shared.changed.lock() = ChangedAt { offset, database, ..ChangedAt::default() };
        let (lookups, unknown) = (RedisSession::new(address), Vec::new());
        let reader = FeedReader { redis, lookups, unknown, shared: shared.clone(), database, offset };
        tokio::spawn(reader.run());
        Ok(Self { shared, history, dump })
    }

    /// Takes what has changed since the last call.
    ///
    /// # Errors
    /// If the feed has ended.
    pub(super) fn take(&self) -> Result<ChangedAt, Failure> {
        match self.shared.ended.lock().clone() {
            Some(StreamEnd::Disconnected(detail)) => {
                return Err(Failure::new(Exit::Unavailable, "The replication stream ended", detail)
                    .hint("the same command resumes from here"));
            }
            Some(StreamEnd::UnknownKeys(detail)) => {
                return Err(Failure::new(Exit::Error, "A write cannot be followed", detail)
                    .hint("the same command copies everything again, including this write"));
            }
            None => {}
        }
        let mut changed = self.shared.changed.lock();
        let ChangedAt { offset, database, .. } = *changed;
        Ok(std::mem::replace(&mut *changed, ChangedAt { offset, database, ..ChangedAt::default() }))
    }

    /// Returns whether the stream ended at a command that cannot be followed.
    pub(super) fn needs_full_copy(&self) -> bool {
        matches!(*self.shared.ended.lock(), Some(StreamEnd::UnknownKeys(_)))
    }

    /// Returns the place up to which these changes go.
    pub(super) fn place(&self, changed: &ChangedAt) -> HistoryPlace {
        HistoryPlace { history: self.history.clone(), offset: changed.offset, database: changed.database }
    }

    /// Waits until there may be more.
    pub(super) async fn more(&self) {
        self.shared.more.notified().await;
    }
}

fn refused(answer: &str) -> Failure {
    let detail = format!("it answers PSYNC with: {}", answer.trim_start_matches('-'));
    Failure::new(Exit::Error, "The Redis takes no replicas", detail)
        .hint("save a dump there and import that: redis-cli --rdb dump.rdb; quorate import dump.rdb")
}

/// Returns the next line that is not empty. Empty ones say that the Redis is busy with the dump.
async fn next_line(redis: &mut RedisConnection) -> io::Result<String> {
    loop {
        let line = redis.line().await?;
        if !line.is_empty() {
            return Ok(line);
        }
    }
}

/// Writes the dump to a file, as fast as it comes.
async fn receive_dump(redis: &mut RedisConnection) -> Result<NamedTempFile, Failure> {
    let head = next_line(redis).await?;
    let mut file = NamedTempFile::new()?;
    let head = head.strip_prefix('$').ok_or_else(|| refused(&head))?;
    match head.strip_prefix("EOF:") {
        Some(mark) => loop {
            let found = redis.buffer.windows(END_MARK_BYTES).position(|bytes| bytes == mark.as_bytes());
            let whole = found.unwrap_or(redis.buffer.len().saturating_sub(END_MARK_BYTES));
            file.write_all(&redis.buffer.split_to(whole))?;
            if found.is_some() {
                super::redis::skip(&mut redis.buffer, END_MARK_BYTES);
                break;
            }
            redis.receive().await?;
        },
        None => {
            let mut left: usize = head.parse().map_err(|_| refused(head))?;
            while left > 0 {
                let some = redis.buffer.len().min(left);
                file.write_all(&redis.buffer.split_to(some))?;
                left -= some;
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

struct FeedReader {
    redis: RedisConnection,
    /// The connection for `COMMAND GETKEYS`.
    lookups: RedisSession,
    /// The commands of the last read whose keys only the Redis knows, each with its database.
    unknown: Vec<(u32, Vec<Bytes>)>,
    shared: Arc<Shared>,
    database: u32,
    /// The offset after the last complete command.
    offset: u64,
}

impl FeedReader {
    async fn run(mut self) {
        let Err(end) = self.read().await;
        *self.shared.ended.lock() = Some(end);
        self.shared.more.notify_one();
    }

    async fn read(&mut self) -> Result<Infallible, StreamEnd> {
        let mut parser = Parser::new(Limits::for_values(VALUE_BYTES_MAX));
        // After a diskless sync the Redis sends nothing until the first acknowledgement.
        let (mut acknowledge_at, mut consumed) = (Instant::now(), self.offset);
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
                acknowledge_at = Instant::now() + ACKNOWLEDGE_EVERY;
                self.redis.send(&[command(&["REPLCONF", "ACK", &self.offset.to_string()])]).await?;
            }
            if let Ok(received) = timeout_at(acknowledge_at, self.redis.receive()).await {
                received?;
            }
        }
    }

    /// Publishes the offset. The keys of all commands before it must have been recorded.
    fn publish_offset(&self) {
        let mut changed = self.shared.changed.lock();
        if changed.offset != self.offset {
            (changed.offset, changed.database) = (self.offset, self.database);
            self.shared.more.notify_one();
        }
    }

    /// Records the keys that a command may change.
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

    /// Gets the keys of unknown commands from the Redis.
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
