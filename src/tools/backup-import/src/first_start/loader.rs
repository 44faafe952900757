//! Loads Redis dumps and append-only files into the temporary node that imports them at the first start.
//! The node runs in this process and is called directly, so no credentials are needed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_api::base64::{BASE64, Engine as _};
use quorate_auth::{Caller, User};
use quorate_cli_io::error::Failure;
use quorate_cli_io::progress::Counter;
use quorate_cluster::ClusterNode;
use quorate_commands::planners;
use quorate_commands::planners::spec::{KeyPositions, Property};
use quorate_commands::protocol::parse::Frame;
use quorate_config::Config;
use quorate_node::{JsonCommands, RedisCommands as _, RequestContext, Requesters};
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::key::{Key, NUMBERED_NAMESPACES, NamespaceId};
use quorate_primitives::time::UnixTime;
use quorate_redis_server::Resp;
use quorate_runtime::random;
use quorate_state::backup::ImportChunk;
use quorate_state::command::TxnId;
use quorate_state::map::{CopiedKey, Entry};
use quorate_state::rdb::{RdbItem, RdbKey, RdbReader};
use serde_json::Value;
use tokio::time::Instant;
use tracing::warn;

use super::command_log::{CommandLog, remove_trim_limit};
use super::expiry_shift::{shift, shift_command, shift_fields, unshift};
use super::failed;
use crate::limits::{FIRST_START_BATCH_COMMANDS, FIRST_START_TIMEOUT};
use crate::rdb;
use crate::validate::{describe, describe_oversized, describe_unsupported};

/// Writes keys and commands to a node, in batches.
pub(super) struct Loader<'a> {
    node: &'a ClusterNode,
    /// The Redis front end that executes the replayed commands. It has no listener.
    resp: Resp,
    /// Whether commands may follow a dump. Expiry times are then [shifted](super::expiry_shift).
    has_commands: bool,
    /// Whether the expiry time of any hash field was shifted, so that the hashes must be scanned at the
    /// end.
    has_field_expiry_times: bool,
    keys: Vec<CopiedKey>,
    /// The selected database.
    database: Bytes,
    /// The queued commands of each database. The databases are independent, so their commands run
    /// concurrently.
    commands: BTreeMap<Bytes, Vec<Frame>>,
    /// Whether a queued command may use another database than its own. If so, the queue holds commands of
    /// the selected database only, so that nothing runs concurrently with that command.
    spans_databases: bool,
    queued_commands: usize,
    /// The size of `keys` and `commands`, in bytes.
    queued_bytes: usize,
    /// The value of `queued_bytes` at which the queued keys and commands are written.
    batch_bytes: usize,
}

impl<'a> Loader<'a> {
    pub(super) fn new(node: &'a ClusterNode, has_commands: bool) -> Self {
        Self {
            node,
            resp: Resp::new(Config::clone(&node.config()), node.clone()),
            has_commands,
            has_field_expiry_times: false,
            keys: Vec::new(),
            database: "0".into(),
            commands: BTreeMap::new(),
            spans_databases: false,
            queued_commands: 0,
            queued_bytes: 0,
            batch_bytes: node.config().memory_plan().recovery_batch_bytes as usize,
        }
    }

    /// Loads the files in order. Fails at the first key or command that the node does not accept.
    pub(super) async fn load(mut self, paths: &[PathBuf]) -> Result<(), Failure> {
        for (index, path) in paths.iter().enumerate() {
            let name = path.display().to_string();
            self.load_file(path, index + 1 == paths.len()).await.map_err(|failure| {
                if failure.detail.starts_with(&name) {
                    failure
                } else {
                    failed(format!("{name}: {}", failure.detail))
                }
            })?;
        }
        if self.has_commands {
            self.restore_expiry_times().await?;
        }
        Ok(())
    }

    /// Loads one file, which contains a dump, commands, or a dump followed by commands.
    async fn load_file(&mut self, path: &Path, is_last: bool) -> Result<(), Failure> {
        let mut file = File::open(path)?;
        let mut first = Vec::new();
        file.by_ref().take(1).read_to_end(&mut first)?;
        self.select("0".into()).await?;

        let mut dump_bytes = 0;

        // A dump begins with `REDIS` or `VALKEY`.
        if !self.has_commands || matches!(first[..], [b'R' | b'V']) {
            let reader = RdbReader::with_value_max(self.node.config().value_max);
            dump_bytes =
                rdb::for_each_item(path, reader, &Counter::default(), async |item| self.add_item(item).await)
                    .await?;
            self.flush().await?;
        }

        if self.has_commands {
            file.seek(SeekFrom::Start(dump_bytes))?;
            let mut log = CommandLog::new(file, self.node.config().value_max);
            while let Some(frame) = log.next_command().map_err(failed)? {
                self.replay(frame).await?;
            }
            if log.is_truncated() && !is_last {
                return Err(failed(
                    "the file is truncated, but others follow it; check it with redis-check-aof",
                ));
            } else if log.is_truncated() {
                warn!(file = %path.display(), "left out the incomplete command or transaction at the end, as Redis does");
            }
        }

        self.flush().await
    }

    async fn add_item(&mut self, item: RdbItem) -> Result<(), Failure> {
        match item {
            RdbItem::Key(dumped) => self.add_key(*dumped).await,
            RdbItem::Library(code) => self.queue(vec!["FUNCTION".into(), "LOAD".into(), code]).await,
            RdbItem::Invalid { database, key, error } => {
                Err(failed(describe(&key, &format!("in database {database}: {error}"))))
            }
            RdbItem::Oversized { database, key, string } => {
                Err(failed(describe_oversized(&key, database, string)))
            }
            RdbItem::Unsupported { database, key, type_name } => {
                Err(failed(describe_unsupported(&key, database, &type_name)))
            }
            // The modules that Redis 8 includes write such data even if they were never used.
            RdbItem::ModuleData(module_type) => {
                warn!(module_type, "left out data of a module that belongs to no key");
                Ok(())
            }
            RdbItem::End => Ok(()),
        }
    }

    async fn add_key(&mut self, mut dumped: RdbKey) -> Result<(), Failure> {
        let namespace = Self::namespace_of(&dumped)
            .map_err(|reason| failed(describe(&dumped.key, &reason.to_string())))?;
        if self.has_commands {
            dumped.expiry_time_ms = dumped.expiry_time_ms.map(|time| UnixTime::from_ms(shift(time.as_ms())));
            self.has_field_expiry_times |= shift_fields(&mut dumped.value);
        }
        let Some(mut copied) = rdb::convert_key(dumped).map_err(failed)? else { return Ok(()) };
        copied.key = Key::new(namespace, copied.key.user_key()).map_err(failed)?;
        if copied.entry.as_ref().map_or(0, Entry::uncompressed_bytes) > chunk_bytes() {
            for chunk in ImportChunk::split(TxnId(random::bits128()), copied, chunk_bytes()) {
                self.node
                    .import_chunk(chunk, true, RequestContext::internal(Instant::now() + FIRST_START_TIMEOUT))
                    .await
                    .map_err(failed)?;
            }
            return Ok(());
        }
        self.queued_bytes += copied.bytes();
        self.keys.push(copied);
        self.flush_if_full().await
    }

    /// Returns the namespace of a key, or the limit that its database exceeds.
    fn namespace_of(dumped: &RdbKey) -> anyhow::Result<NamespaceId> {
        let namespace = NamespaceId::try_from(dumped.database).ok().filter(|id| *id < NUMBERED_NAMESPACES);
        namespace.ok_or_else(|| {
            anyhow!("database {} is above the last one, {}", dumped.database, NUMBERED_NAMESPACES - 1)
        })
    }

    async fn replay(&mut self, mut frame: Frame) -> Result<(), Failure> {
        if let [name, database] = &frame[..]
            && name.eq_ignore_ascii_case(b"select")
        {
            return self.select(database.clone()).await;
        }
        remove_trim_limit(&mut frame);
        self.has_field_expiry_times |= shift_command(&mut frame);
        self.queue(frame).await
    }

    /// Shifts all expiry times back to their original values, which deletes the keys and fields
    /// that have expired.
    async fn restore_expiry_times(&mut self) -> Result<(), Failure> {
        let namespaces = self
            .node
            .namespaces()
            .list(RequestContext::internal(Instant::now() + FIRST_START_TIMEOUT))
            .await
            .map_err(failed)?;
        for namespace in namespaces {
            self.select(namespace.db.to_string().into()).await?;

            let mut hashes = Scan::new(vec!["SCAN".into()], &["TYPE", "hash"]);
            while self.has_field_expiry_times
                && let Some(keys) = hashes.next_page(self).await?
            {
                for key in keys {
                    self.restore_field_expiry_times(key).await?;
                }
            }

            let mut all = Scan::new(vec!["SCAN".into()], &[]);
            while namespace.expiring > 0
                && let Some(keys) = all.next_page(self).await?
            {
                let reads = keys.iter().map(|key| vec!["PEXPIRETIME".into(), key.clone()]).collect();
                for (key, expiry_time) in keys.into_iter().zip(self.execute(reads).await?) {
                    if let Some(expiry_time) = original_expiry_time(&expiry_time) {
                        self.queue(vec!["PEXPIREAT".into(), key, expiry_time]).await?;
                    }
                }
            }
        }

        self.flush().await
    }

    async fn restore_field_expiry_times(&mut self, key: Bytes) -> Result<(), Failure> {
        let mut scan = Scan::new(vec!["HSCAN".into(), key.clone()], &["NOVALUES"]);
        while let Some(fields) = scan.next_page(self).await? {
            let read = |field: &Bytes| {
                vec!["HPEXPIRETIME".into(), key.clone(), "FIELDS".into(), "1".into(), field.clone()]
            };
            let expiry_times = self.execute(fields.iter().map(read).collect()).await?;
            for (field, expiry_time) in fields.into_iter().zip(expiry_times) {
                if let Some(expiry_time) = original_expiry_time(&expiry_time[0]) {
                    self.queue(vec![
                        "HPEXPIREAT".into(),
                        key.clone(),
                        expiry_time,
                        "FIELDS".into(),
                        "1".into(),
                        field,
                    ])
                    .await?;
                }
            }
        }
        Ok(())
    }

    async fn select(&mut self, database: Bytes) -> Result<(), Failure> {
        if self.spans_databases && database != self.database {
            self.flush().await?;
        }
        self.database = database;
        Ok(())
    }

    async fn queue(&mut self, command: Frame) -> Result<(), Failure> {
        if !self.spans_databases && may_span_databases(&command) {
            if self.commands.keys().any(|database| *database != self.database) {
                self.flush().await?;
            }
            self.spans_databases = true;
        }
        self.queued_bytes += command.iter().map(Bytes::len).sum::<usize>();
        self.queued_commands += 1;
        self.commands.entry(self.database.clone()).or_default().push(command);
        self.flush_if_full().await
    }

    async fn flush_if_full(&mut self) -> Result<(), Failure> {
        if self.queued_bytes >= self.batch_bytes || self.queued_commands >= FIRST_START_BATCH_COMMANDS {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        (self.queued_bytes, self.queued_commands, self.spans_databases) = (0, 0, false);
        let keys = std::mem::take(&mut self.keys);
        let commands = std::mem::take(&mut self.commands);
        self.node
            .import(keys, true, RequestContext::internal(Instant::now() + FIRST_START_TIMEOUT))
            .await
            .map_err(failed)?;
        let batches = commands.into_iter().map(|(database, commands)| self.execute_in(database, commands));
        try_join_all(batches).await.map(drop)
    }

    /// Executes commands in the selected database at once, and returns their results. Strings are in base64.
    async fn execute(&self, commands: Vec<Frame>) -> Result<Vec<Value>, Failure> {
        self.execute_in(self.database.clone(), commands).await
    }

    async fn execute_in(&self, database: Bytes, mut commands: Vec<Frame>) -> Result<Vec<Value>, Failure> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }

        commands.insert(0, vec!["SELECT".into(), database]);
        let names: Vec<Bytes> = commands.iter().map(|command| command[0].clone()).collect();
        let request = JsonCommands {
            requesters: Requesters::NONE.clone(),
            caller: Caller::unchecked(User::open_default()),
            commands,
            is_transaction: false,
            base64: true,
        };
        let replies = self.resp.run_json(request).await;

        for (name, reply) in names.iter().zip(&replies) {
            if let Err(error) = reply {
                let remedy = if self.has_commands {
                    "; BGREWRITEAOF in Redis replaces the commands with a dump"
                } else {
                    ""
                };
                return Err(failed(format!(
                    "the command {} failed with `{error}`{remedy}",
                    name.escape_ascii()
                )));
            }
        }

        replies.iter().skip(1).flatten().map(|json| serde_json::from_slice(json).map_err(failed)).collect()
    }
}

/// Returns whether a command may use more than the keys of the selected database, as `MOVE`, `FLUSHALL` and
/// scripts do.
fn may_span_databases(frame: &Frame) -> bool {
    planners::find(&frame[0]).is_none_or(|command| {
        command.spec.has(Property::WritesOtherDatabase)
            || command.spec.resolve(&frame[1..]).is_none_or(|called| called.keys == KeyPositions::NONE)
    })
}

/// Returns the original of the expiry time in a reply, as a command argument, or `None` if the
/// reply has no shifted expiry time.
fn original_expiry_time(reply: &Value) -> Option<Bytes> {
    reply.as_u64().and_then(unshift).map(|expiry_time_ms| expiry_time_ms.to_string().into())
}

/// An iteration with `SCAN` or `HSCAN`.
struct Scan {
    /// The arguments before the cursor.
    command: Frame,
    options: &'static [&'static str],
    /// `None` after the last page.
    cursor: Option<Bytes>,
}

impl Scan {
    fn new(command: Frame, options: &'static [&'static str]) -> Self {
        Self { command, options, cursor: Some("0".into()) }
    }

    async fn next_page(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Bytes>>, Failure> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let mut command = self.command.clone();
        command.extend([cursor, "COUNT".into(), FIRST_START_BATCH_COMMANDS.to_string().into()]);
        command.extend(self.options.iter().copied().map(Bytes::from));
        let reply = loader.execute(vec![command]).await?.pop().unwrap_or_default();
        let string = |value: &Value| BASE64.decode(value.as_str()?).ok().map(Bytes::from);
        let names = reply[1].as_array().and_then(|names| names.iter().map(string).collect());
        let (cursor, names) =
            string(&reply[0]).zip(names).ok_or_else(|| failed("a scan returned no page"))?;
        self.cursor = Some(cursor).filter(|cursor| cursor != "0");
        Ok(Some(names))
    }
}
