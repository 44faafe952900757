//! One database of a Redis as the destination of a mirror. The mirror reads the current state of each
//! changed key from the cluster, and this module converts that state to commands that replace or delete the
//! whole key.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use quorate_backup_import::redis_client::RedisReply;
use quorate_cli_io::error::Failure;
use quorate_mirror::{KeyStates, KeysPage, MergedStates, MirrorDestination, StateParts};
use quorate_node::{MirroredState, PartAssembler, decode_states};
use quorate_primitives::limits::KEY_BYTES_MAX;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::map::Entry;

use super::server::{Pipeline, RedisError, RedisServer};
use crate::limits::{MIRROR_PIPELINE_BYTES, MIRROR_SCAN_KEYS};
use crate::redis_commands::replace_key;

/// The cursor with which `SCAN` starts and ends.
const SCAN_START: &str = "0";
/// Why an older server gets no hash with field TTLs. Without their TTLs, the fields would never expire.
const NEEDS_FIELD_TTLS: &str = "the TTLs of a hash's fields need Redis 7.4 or Valkey 9; upgrade the server, or remove them with HPERSIST";

/// The entry of each key and the group time at which it was read, or `None` if the key does not exist. Expiry
/// times refer to it, so they are converted to the wall clock for Redis.
type Entries = BTreeMap<Bytes, Option<(Entry, GroupTime)>>;

/// A database that a mirror keeps equal to a namespace.
pub(super) struct RedisDatabase {
    server: Arc<RedisServer>,
    number: u32,
}

impl RedisDatabase {
    pub(super) fn new(server: Arc<RedisServer>, number: u32) -> Self {
        Self { server, number }
    }

    /// Returns whether any key has this prefix.
    pub(super) async fn has_keys(&self, prefix: &str) -> Result<bool, RedisError> {
        let mut page = self.keys(prefix, None).await?;
        while page.keys.is_empty()
            && let Some(cursor) = &page.cursor
        {
            page = self.keys(prefix, Some(cursor)).await?;
        }
        Ok(!page.keys.is_empty())
    }

    async fn write(
        &self,
        entries: Entries,
        read_ms: &RangeInclusive<u64>,
    ) -> Result<MergedStates, RedisError> {
        let applied = entries.len() as u64;
        for pipeline in self.pipelines(entries, read_ms)? {
            self.server.write(self.number, &pipeline).await?;
        }
        Ok(MergedStates { applied, stale: 0 })
    }

    /// Returns the commands in pipelines of limited size, so that other keys can be sent between those of a
    /// large value.
    fn pipelines(
        &self,
        entries: Entries,
        read_ms: &RangeInclusive<u64>,
    ) -> Result<Vec<Pipeline>, RedisError> {
        let has_field_ttls = self.server.info.has_field_ttls();
        let mut pipelines: Vec<Pipeline> = Vec::new();
        let mut emit = |arguments: &[&[u8]]| match pipelines.last_mut() {
            Some(pipeline) if pipeline.bytes.len() < MIRROR_PIPELINE_BYTES => pipeline.push(arguments),
            _ => pipelines.push(Pipeline::of(arguments)),
        };
        for (key, entry) in entries {
            let Some((entry, time_ms)) = entry else {
                emit(&[b"DEL", &key]);
                continue;
            };
            let mut entry = entry.decompressed().map_err(malformed)?;
            let offset_ms = clock_offset_ms(time_ms, read_ms);
            entry.expiry_time = entry.expiry_time.map(|expiry_time| expiry_time.shifted(offset_ms));
            entry.content.shift_field_expiry_times(offset_ms);
            if !has_field_ttls && entry.content.field_expiry_time().is_some() {
                return Err(RedisError::Rejected(NEEDS_FIELD_TTLS.to_owned()));
            }
            replace_key(&key, entry, &mut emit);
        }
        Ok(pipelines)
    }
}

impl MirrorDestination for RedisDatabase {
    type Error = RedisError;

    /// The Redis is an exact copy: it accepts every state, without comparing it to the one that it has.
    const RESOLVES_CONFLICTS: bool = false;

    async fn keys(&self, prefix: &str, cursor: Option<&str>) -> Result<KeysPage, RedisError> {
        let count = MIRROR_SCAN_KEYS.to_string();
        let scan = [b"SCAN", cursor.unwrap_or(SCAN_START).as_bytes(), b"COUNT", count.as_bytes()];
        let reply = self.server.read(self.number, &scan).await?;
        let page = match &reply {
            RedisReply::List(page) => {
                page.first().and_then(RedisReply::text).zip(page.get(1).and_then(RedisReply::strings))
            }
            _ => None,
        };
        let (cursor, mut keys) =
            page.ok_or_else(|| malformed("the reply to SCAN is not a cursor and keys"))?;
        // A key above Quorate's length limit cannot be looked up in the cluster, so it is left in the
        // Redis.
        keys.retain(|key| key.starts_with(prefix.as_bytes()) && key.len() <= KEY_BYTES_MAX);
        Ok(KeysPage { keys, cursor: (cursor != SCAN_START).then(|| cursor.to_owned()) })
    }

    async fn merge(&self, states: &KeyStates) -> Result<MergedStates, RedisError> {
        let mut entries: Entries = states.keys.iter().map(|key| (key.clone(), None)).collect();
        for (key, state) in decode_states(states.encoded.clone()).map_err(malformed)? {
            let entry = match state {
                MirroredState::Entry(_, entry, time_ms) => Some((entry, time_ms)),
                MirroredState::Deleted(..) | MirroredState::Absent(..) => None,
            };
            entries.insert(key, entry);
        }
        self.write(entries, &states.read_ms).await
    }

    /// Applies the state of one key whose value arrives in parts, because it may have any size.
    async fn merge_parts(&self, mut parts: StateParts) -> Result<MergedStates, RedisError> {
        let mut assembler = PartAssembler::default();
        while let Some(part) = parts.next_part().await? {
            assembler.push(part).map_err(malformed)?;
        }
        let entry = assembler.finish().map_err(malformed)?;
        self.write(Entries::from([(parts.key, entry)]), &parts.read_ms).await
    }
}

/// Returns how far the wall clock is ahead of a group's clock, in ms. The group's time was `time_ms` at
/// some instant within `read_ms`, the wall-clock interval of the read.
///
/// The result is the smallest offset that is consistent with that interval. If the clocks agree, it is 0
/// and expiry times stay exact, however long the read took.
fn clock_offset_ms(time_ms: GroupTime, read_ms: &RangeInclusive<u64>) -> i64 {
    let wall_ms = UnixTime::from_ms(time_ms.as_ms().max(*read_ms.start()).min(*read_ms.end()));
    wall_ms.offset_from(time_ms)
}

fn malformed(error: impl Display) -> RedisError {
    RedisError::Failed(Failure::invalid_response(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_times_are_shifted_only_if_the_clocks_differ() {
        // The group's time was read while the wall clock went from 1000 to 1050, so any time in that range
        // agrees with it.
        let offsets = [900, 1000, 1020, 1050, 1200]
            .map(|time_ms| clock_offset_ms(GroupTime::from_ms(time_ms), &(1000..=1050)));
        assert_eq!(offsets, [100, 0, 0, 0, -150]);
    }
}
