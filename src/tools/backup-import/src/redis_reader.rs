//! Reads the current keys and settings of a running Redis.

use std::collections::BTreeMap;

use anyhow::anyhow;
use bytes::Bytes;
use quorate_cli_io::error::Failure;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use quorate_state::command::Content;
use quorate_state::map::CopiedKey;
use quorate_state::rdb::{DumpError, RdbKey, RdbValue, load_libraries};

use super::rdb;
use super::redis_client::{RedisReply, RedisSession, command, refused_by_redis};
use super::source::{DatabaseMapping, name_collision};
use super::validate::{KeyChecker, describe, describe_unsupported};
use crate::limits::IMPORT_FETCH_KEYS;

/// A running Redis, seen through the mapping of its databases to namespaces.
pub(crate) struct LiveSource {
    pub(crate) session: RedisSession,
    pub(crate) mapping: DatabaseMapping,
}

/// A `SCAN` over all databases that map to one namespace.
pub(crate) struct SourceScan {
    /// The databases that are left. The last one is being scanned.
    databases: Vec<u32>,
    cursor: String,
}

impl LiveSource {
    pub(crate) async fn replication_info(&mut self, field: &str) -> Result<String, Failure> {
        let info = self.session.request(&["INFO", "replication"]).await?;
        let mut lines = info.text().unwrap_or_default().lines();
        let value = lines.find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value
            .map(|value| value.trim().to_owned())
            .ok_or_else(|| unexpected(format!("INFO has no field {field}")))
    }

    /// Returns the replication offset of the last write.
    pub(crate) async fn offset(&mut self) -> Result<u64, Failure> {
        let offset = self.replication_info("master_repl_offset").await?;
        offset.parse().map_err(|_| unexpected(format!("master_repl_offset is not a number: {offset:?}")))
    }

    /// Returns the number of keys in each database that has any. Expired keys count until Redis removes them.
    pub(crate) async fn key_counts(&mut self) -> Result<BTreeMap<u32, u64>, Failure> {
        let info = self.session.request(&["INFO", "keyspace"]).await?;
        let mut counts = BTreeMap::new();
        for line in info.text().unwrap_or_default().lines() {
            let Some(line) = line.strip_prefix("db") else { continue };
            let parsed = line.split_once(":keys=").and_then(|(database, rest)| {
                Some((database.parse::<u32>().ok()?, rest.split(',').next()?.trim().parse::<u64>().ok()?))
            });
            let (database, count) = parsed
                .ok_or_else(|| unexpected(format!("cannot parse the INFO keyspace line `db{line}`")))?;
            counts.insert(database, count);
        }
        Ok(counts)
    }

    /// Returns the code of all function libraries.
    pub(crate) async fn libraries(&mut self) -> Result<Vec<Bytes>, Failure> {
        let RedisReply::Text(dump) = self.session.request(&["FUNCTION", "DUMP"]).await? else {
            return Err(unexpected("FUNCTION DUMP returned no payload"));
        };
        load_libraries(&dump, usize::MAX, usize::MAX)
            .map_err(|error| unexpected(format!("FUNCTION DUMP: {error}")))
    }

    /// Returns the databases that may have keys for a namespace, in ascending order.
    async fn databases_of(&mut self, namespace: &str) -> Result<Vec<u32>, Failure> {
        if self.mapping.namespace.is_none() {
            return Ok(namespace.parse().into_iter().collect());
        }
        match self.mapping.only {
            Some(only) => Ok(vec![only]),
            None => Ok(self.key_counts().await?.into_keys().collect()),
        }
    }

    pub(crate) async fn scan(&mut self, namespace: &str) -> Result<SourceScan, Failure> {
        Ok(SourceScan { databases: self.databases_of(namespace).await?, cursor: "0".to_owned() })
    }

    /// Returns the next key names of a scan, or `None` after the last page. A name may be returned more than
    /// once.
    pub(crate) async fn next_page(&mut self, scan: &mut SourceScan) -> Result<Option<Vec<Bytes>>, Failure> {
        let Some(database) = scan.databases.last() else { return Ok(None) };
        let select = command(&["SELECT", &database.to_string()]);
        let next = command(&["SCAN", &scan.cursor, "COUNT", &IMPORT_FETCH_KEYS.to_string()]);
        let replies = self.session.pipeline(&[select, next]).await?;
        require_success(&replies)?;
        let Some(RedisReply::List(page)) = replies.last() else {
            return Err(unexpected("SCAN returned no array"));
        };
        let [cursor, keys] = &page[..] else { return Err(unexpected("SCAN returned no cursor")) };
        cursor.text().unwrap_or("0").clone_into(&mut scan.cursor);
        if scan.cursor == "0" {
            scan.databases.pop();
        }
        keys.strings().map(Some).ok_or_else(|| unexpected("SCAN returned no keys"))
    }

    /// Fetches the current value of each key. The result is `None` if the key does not exist, or if it is
    /// invalid and skipped.
    ///
    /// # Errors
    /// If a key is invalid and may not be skipped.
    pub(crate) async fn fetch(
        &mut self,
        namespace: &str,
        keys: &[Bytes],
        checker: &mut KeyChecker,
    ) -> Result<Vec<Option<CopiedKey>>, Failure> {
        let databases = self.databases_of(namespace).await?;
        let now_ms = wall_ms();
        let mut replies = self.dump_keys(&databases, keys).await?.into_iter();

        // `PTTL` is -1 for a key without an expiry time, which the conversion to `u64` below maps to
        // `None`. `found_in` has the first database of each key, to detect names that collide.
        let mut values = vec![None; keys.len()];
        let mut found_in = vec![None; keys.len()];
        for &database in &databases {
            let _selected = replies.next();
            for (index, key) in keys.iter().enumerate() {
                let (expiry_time_ms, payload) = match (replies.next(), replies.next()) {
                    (Some(_), Some(RedisReply::Nil)) => continue,
                    (Some(RedisReply::Number(ttl_ms)), Some(RedisReply::Text(payload))) => {
                        (u64::try_from(ttl_ms).ok().map(|ttl_ms| now_ms.plus_ms(ttl_ms)), payload)
                    }
                    _ => return Err(unexpected("PTTL or DUMP returned the wrong type")),
                };

                let first = *found_in[index].get_or_insert(database);
                if first != database {
                    checker.report(name_collision(key, first, database));
                    continue;
                }

                match decode(database, key, &payload, expiry_time_ms) {
                    Ok(None) => {}
                    Ok(Some(value)) => match checker.problem(namespace, &value, true).await? {
                        Some(problem) => checker.report(problem),
                        None => values[index] = Some(value),
                    },
                    Err(problem) => checker.report(problem.to_string()),
                }
            }
        }

        checker.require_valid()?;
        Ok(values)
    }

    /// Returns for each database the reply to `SELECT`, followed by those to `PTTL` and `DUMP` of each key.
    async fn dump_keys(&mut self, databases: &[u32], keys: &[Bytes]) -> Result<Vec<RedisReply>, Failure> {
        let mut commands = Vec::new();
        for database in databases {
            commands.push(command(&["SELECT", &database.to_string()]));
            for key in keys {
                commands.push(vec!["PTTL".into(), key.clone()]);
                commands.push(vec!["DUMP".into(), key.clone()]);
            }
        }
        // Without a transaction, a key that is being moved could be found in two databases.
        let is_atomic = databases.len() > 1;
        if is_atomic {
            commands.insert(0, command(&["MULTI"]));
            commands.push(command(&["EXEC"]));
        }
        let mut replies = self.session.pipeline(&commands).await?;
        require_success(&replies)?;
        if is_atomic {
            let Some(RedisReply::List(results)) = replies.pop() else {
                return Err(unexpected("EXEC returned no array"));
            };
            require_success(&results)?;
            replies = results;
        }
        Ok(replies)
    }
}

fn decode(
    database: u32,
    key: &Bytes,
    payload: &Bytes,
    expiry_time_ms: Option<UnixTime>,
) -> anyhow::Result<Option<CopiedKey>> {
    let value = RdbValue::load_for_import(payload).map_err(|error| match error {
        DumpError::Unsupported(type_name) => anyhow!(describe_unsupported(key, database, &type_name)),
        error => anyhow!(describe(key, &error.to_string())),
    })?;
    rdb::convert_key(RdbKey { database, key: key.clone(), value, content: Content::Octets, expiry_time_ms })
}

fn require_success(replies: &[RedisReply]) -> Result<(), Failure> {
    for reply in replies {
        if let RedisReply::Error(error) = reply {
            return Err(refused_by_redis(error));
        }
    }
    Ok(())
}

fn unexpected(detail: impl Into<String>) -> Failure {
    Failure::error("Unexpected reply from the Redis", detail)
}
