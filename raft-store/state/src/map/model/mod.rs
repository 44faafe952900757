//! A reference model of the map for differential testing: one sorted map, with every rule reimplemented
//! from its description and without regard for speed. The tests in `map/tests.rs` apply the same random log
//! to the model and to a `TtlMap`, and compare all replies and reads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use collections::{is_collection, is_of};
use migration::check_copied;
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
use txn::ModelTxn;

use super::record::INLINE_VALUE_BYTES_MAX;
use super::usage::*;
use super::{Entry, LockHandling, Lookup, MapStats, Position, SlotSet, TtlPolicies, ValuePart};
use crate::command::*;
use crate::key_hash::hash_of;

mod collections;
mod field_expiry;
mod import;
mod invalidation;
mod locks;
mod migration;
mod redis;
mod strings;
mod txn;

#[derive(Debug, Clone)]
pub(super) struct Model {
    /// The latest time in a log entry.
    pub(super) time_ms: GroupTime,
    /// The leader's Unix time in the log entry that last set `time_ms`.
    pub(super) wall_ms: UnixTime,
    /// The counter that numbers the group's writes.
    pub(super) version: u64,
    /// Increases whenever the owned slots change.
    epoch: u64,
    owned: SlotSet,
    expired_total: u64,
    evicted_total: u64,
    ttl_policies: TtlPolicies,
    /// The number of the latest change to the namespaces.
    namespace_epoch: u64,
    entries: BTreeMap<Key, Entry>,
    /// The keys and versions of the entries that were written with `NX` and a TTL, or have kept that flag.
    probable_locks: BTreeSet<(Key, u64)>,
    /// The idempotency records, which no command on keys affects.
    records: BTreeMap<Key, Entry>,
    /// The largest version removed from each slot.
    pub(super) removed: BTreeMap<u16, u64>,
    /// The keys that were deleted, each with whether a deletion found an entry to remove. A prepare clears
    /// this in its copy of the model, to learn which keys its own commands delete.
    deleted: BTreeMap<Key, bool>,
    prepared: BTreeMap<TxnId, ModelTxn>,
    /// The time when each transaction was aborted, or `None` if it committed.
    decided: BTreeMap<TxnId, Option<u64>>,
    /// The slots that are being copied here.
    incoming: Option<(TxnId, SlotSet)>,
    /// Each invalidation with its slots and version.
    invalidated: Vec<(SlotSet, Invalidation, u64)>,
}

impl Model {
    pub(super) fn owning_all() -> Self {
        let owned = SlotSet::all();
        let (ttl_policies, entries, removed, prepared, decided) = Default::default();
        let (time_ms, wall_ms, version, epoch, expired_total, evicted_total) = Default::default();
        Self {
            time_ms,
            wall_ms,
            version,
            epoch,
            owned,
            expired_total,
            evicted_total,
            ttl_policies,
            namespace_epoch: 0,
            entries,
            probable_locks: BTreeSet::new(),
            records: BTreeMap::new(),
            removed,
            prepared,
            decided,
            deleted: BTreeMap::new(),
            incoming: None,
            invalidated: Vec::new(),
        }
    }

    pub(super) fn apply(&mut self, time_ms: GroupTime, wall_ms: UnixTime, commands: &[Command]) -> Replies {
        if time_ms >= self.time_ms {
            self.time_ms = time_ms;
            self.wall_ms = wall_ms;
        }
        self.purge_aborts();

        let mut replies = Vec::new();

        // The sender retries a command that is rejected as `Locked` or `NotOwner`. Later commands on its
        // keys must not overtake it, and get the same rejection.
        let mut retried = BTreeMap::<&Key, Rejection>::new();
        for command in commands {
            let earlier = command.keys().find_map(|key| retried.get(key)).cloned();
            let result = earlier.map_or_else(|| self.command(command), Err);
            if let Err(rejection @ (Rejection::Locked | Rejection::NotOwner)) = &result {
                retried.extend(command.keys().map(|key| (key, rejection.clone())));
            }
            replies.push(result.unwrap_or_else(Reply::Rejected));
        }

        // A command's weight is the most keys that it may create. Expired keys are removed in proportion to
        // it.
        let weight = |command: &Command| match command {
            Command::Txn(txn) | Command::Prepare(Prepare { txn, .. }) => txn.commands.len().max(1),
            Command::Branch(c) => 1.max(c.then.len()).max(c.otherwise.len()),
            Command::Guarded(c) => 1.max(c.branch.then.len()).max(c.branch.otherwise.len()),
            Command::CopySlots(c) => c.keys.len().max(1),
            Command::Import(c) => c.keys.len().max(1),
            _ => 1,
        };
        self.remove_expired(commands.iter().map(weight).sum());
        self.expire_all_fields();

        Replies { time_ms: self.time_ms, replies }
    }

    pub(super) fn get(&self, key: &Key) -> Lookup {
        match self.visible(key) {
            _ if !self.owned.contains(key.slot()) => Lookup::NotOwner,
            Some(entry) => Lookup::Hit(entry.clone()),
            None => Lookup::Miss,
        }
    }

    pub(super) fn next_expiry_time(&self) -> Option<GroupTime> {
        let is_parked = |key: &Key, entry| self.is_expired(entry) && !self.owned.contains(key.slot());
        let unlocked =
            self.entries.iter().filter(|(key, entry)| !self.is_locked(key) && !is_parked(key, entry));
        unlocked.flat_map(|(key, entry)| [entry.expiry_time, self.field_expiry_time(key)]).flatten().min()
    }

    pub(super) fn stats(&self) -> MapStats {
        let keys = self.entries.len() as u64;
        let total_bytes = |entries: &BTreeMap<Key, Entry>| {
            let slots: BTreeSet<u16> = entries.keys().map(Key::slot).collect();
            entries.iter().map(|(key, entry)| bytes_of(key, entry)).sum::<u64>()
                + slots.len() as u64 * SLOT_OVERHEAD_BYTES
        };
        let bytes = total_bytes(&self.entries);
        let expired =
            self.entries.iter().filter(|(key, entry)| self.is_expired(entry) && !self.is_locked(key));
        let expired_pending = expired.count() as u64;
        MapStats {
            keys,
            bytes: bytes + total_bytes(&self.records),
            expired_pending,
            expired_pending_bytes: (bytes * expired_pending).checked_div(keys).unwrap_or(0),
            expired_total: self.expired_total,
            evicted_total: self.evicted_total,
        }
    }

    fn is_expired(&self, entry: &Entry) -> bool {
        entry.expiry_time.is_some_and(|expiry_time| expiry_time <= self.time_ms)
    }

    fn visible(&self, key: &Key) -> Option<&Entry> {
        // A key is pinned if it was present when a transaction locked it. It then does not expire.
        let exists = |entry: &&Entry| !self.is_expired(entry) || self.is_pinned(key);
        self.entries.get(key).filter(exists).filter(|entry| !self.is_invalidated(key, entry))
    }

    fn remove_expired(&mut self, commands: usize) {
        // The tests generate too few records to reach the limit on their removal.
        let now_ms = self.time_ms;
        self.records.retain(|_, record| record.expiry_time > Some(now_ms));

        let mut expired: Vec<(GroupTime, u16, u32, Key)> = (self.entries.iter())
            .filter(|(key, entry)| self.is_expired(entry) && !self.is_locked(key))
            .filter(|(key, _)| self.owned.contains(key.slot()))
            .map(|(key, entry)| (entry.expiry_time.unwrap(), key.slot(), hash_of(key.into()), key.clone()))
            .collect();
        expired.sort();

        // These are the map's `EXPIRED_*` limits: per log entry, per command, and a capped part of the
        // backlog. During a migration, that part is at its cap.
        let share = if self.is_migrating() { 2048 } else { (expired.len() / 32).min(2048) };
        let max = 64 + 2 * commands + share;
        for (.., key) in expired.into_iter().take(max) {
            self.remove(&key);
            self.expired_total += 1;
        }
    }

    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.entries.remove(key) {
            self.deleted.insert(key.clone(), true);
            self.record_tombstone(key.slot(), entry.version);
        }
    }

    fn record_tombstone(&mut self, slot: u16, version: u64) {
        let largest = self.removed.entry(slot).or_default();
        *largest = version.max(*largest);
    }

    fn command(&mut self, command: &Command) -> Result<Reply, Rejection> {
        if self.blocks(command) {
            return Err(Rejection::Locked);
        }
        for key in command.keys() {
            self.expire_fields(key);
        }

        if let Command::Prepare(c) = command {
            self.check_can_commit(c.id, c.start_ms)?;
            if self.owned.is_empty() {
                return Err(Rejection::NotOwner);
            }
        }
        if let Command::Guarded(c) = command {
            return self.idempotent(c);
        }
        if command.keys().any(|key| !self.owned.contains(key.slot())) {
            return Err(Rejection::NotOwner);
        }

        let probable_lock = self.probable_lock_of(command);
        let reply = self.execute(command)?;
        if let (Some(key), Reply::Written(_)) = (probable_lock, &reply) {
            self.set_probable_lock(key, true);
        }
        Ok(reply)
    }

    fn execute(&mut self, command: &Command) -> Result<Reply, Rejection> {
        match command {
            Command::Set(c) => self.set(c),
            Command::Delete(c) => self.delete(c),
            Command::CompareAndSet(c) => {
                self.compare_value(&c.set.key, c.set.condition, &c.only)?;
                self.set(&c.set)
            }
            Command::CompareAndDelete(c) => {
                self.compare_value(&c.key, Condition::None, &c.only)?;
                self.delete(&Delete { key: c.key.clone(), condition: Condition::None })
            }
            Command::Touch(c) => self.expiry_time(&c.key, c.condition, Some(self.after(c.ttl_ms))),
            Command::Persist(c) => self.expiry_time(&c.key, c.condition, None),
            Command::Incr(c) => self.incr(c),
            Command::Append(c) => self.append(c),
            Command::AssignSlots(c) => {
                if c.epoch > self.epoch {
                    let lost: Vec<u16> = self.owned.iter().filter(|slot| !c.slots.contains(*slot)).collect();
                    if lost.iter().any(|slot| self.has_locks_in(*slot)) || self.is_migrating() {
                        return Err(Rejection::Locked);
                    }
                    self.version += u64::from(!lost.is_empty());
                    for slot in lost {
                        self.record_tombstone(slot, self.version);
                    }
                    self.epoch = c.epoch;
                    self.owned = c.slots.clone();
                    self.entries.retain(|key, _| c.slots.contains(key.slot()));
                    self.records.retain(|key, _| c.slots.contains(key.slot()));
                }
                Ok(Reply::Done)
            }
            Command::Txn(c) => self.txn(c),
            Command::Branch(c) => self.branch(c),
            Command::Get(c) => self.get_reply(c),
            Command::NextVersion(c) => {
                self.current(&c.key, Condition::None)?;
                self.version += 1;
                Ok(Reply::Length(self.version))
            }
            Command::Expire(c) => self.expire(c),
            Command::ExpireAt(c) => {
                let ttl_ms = c.at_ms.ms_since(self.wall_ms);
                self.expire(&crate::command::Expire { key: c.key.clone(), ttl_ms, only: c.only })
            }
            Command::SetRange(c) => self.set_range(c),
            Command::SetBit(c) => self.set_bit(c),
            Command::EditBitFields(c) => self.edit_bit_fields(c),
            Command::BitOp(c) => self.bit_op(c),
            Command::PfAdd(c) => self.pf_add(c),
            Command::PfCount(c) => self.pf_count(c),
            Command::PfMerge(c) => self.pf_merge(c),
            Command::IncrFloat(c) => self.incr_float(c),
            Command::Rename(c) => self.rename(c),
            Command::Copy(c) => self.copy(c),
            Command::Flush(c) => self.flush_command(c, LockHandling::Remove),
            Command::FlushExceptLocks(c) => self.flush_command(&c.0, LockHandling::Spare),
            Command::Prepare(c) => self.prepare(c),
            Command::Finish(c) => self.finish(c),
            Command::Resolve(c) => self.resolve(c),
            Command::Abort(c) => self.abort(c.id),
            Command::Forget(c) => self.forget(c),
            Command::Evict(c) => self.evict(c),
            Command::SetNamespaces(c) => self.set_namespaces(&c.0),
            Command::OnCollection(c) => self.on_collection(c),
            Command::Store(c) => self.store_result(c),
            Command::MoveElement(c) => self.move_element(c),
            Command::MoveMember(c) => self.move_member(c),
            Command::ReadGroup(c) => self.read_group(c),
            Command::CopySlots(c) => self.copy_slots(c),
            Command::ReleaseSlots(c) => self.release_slots(c),
            Command::AcquireSlots(c) => self.acquire_slots(c),
            Command::Invalidate(c) => self.invalidate(c),
            Command::ImportInvalidations(c) => self.import_invalidations(c),
            Command::PurgeInvalidations(c) => self.purge_invalidations(c),
            Command::Guarded(c) => self.idempotent(c),
            Command::Import(c) => self.import(c),
            Command::Notify(_) => Ok(Reply::Done),
            Command::StoreResult(_) => unreachable!("the model is never given this command"),
            Command::Recover(_) | Command::Delegated(_) => {
                unreachable!("the model has no sessions, and is never given this command")
            }
            Command::Stage(_) | Command::ApplyStaged(_) => {
                unreachable!("the model has no staged values, and is never given this command")
            }
            Command::AcquireLock(c) => self.acquire_lock(c),
            Command::ReleaseLock(c) => self.release_lock(c),
            Command::Fill(_) | Command::RenewFillLease(_) => {
                unreachable!("the model has no fill leases, and is never given this command")
            }
            Command::Verify(_) => Ok(Reply::Done),
            Command::MarkHistory(_) => Ok(Reply::Length(self.version)),
            Command::RaiseVersions(c) => {
                self.version = self.version.max(c.version.min(1 << 52));
                Ok(Reply::Done)
            }
            Command::SkipVersions(_) => {
                self.version = SkipVersions::after(self.version);
                Ok(Reply::Done)
            }
        }
    }

    fn get_reply(&self, c: &Get) -> Result<Reply, Rejection> {
        let mut found = self.current(&c.key, Condition::None)?;
        if let (Some(entry), ValuePart::Metadata) = (&mut found, &c.part) {
            entry.value = Bytes::new();
            entry.content = match &entry.content {
                Content::Compressed(inner) => (**inner).clone(),
                Content::Collection(collection) => Content::Collection(collection.kind().empty()),
                inner => inner.clone(),
            };
        }
        Ok(Reply::Found(found.map(Box::new)))
    }

    fn evict(&mut self, c: &Evict) -> Result<Reply, Rejection> {
        for Victim { position, version } in &c.victims {
            let is_match =
                |key: &Key, entry: &Entry| entry.version == *version && Position::of(key) == *position;
            let found = self.entries.iter().find(|(key, entry)| is_match(key, entry)).map(|(key, _)| key);
            let here = found.filter(|key| self.owned.contains(key.slot()) && !self.is_locked(key)).cloned();
            if let Some(key) = here {
                self.evicted_total += u64::from(!self.is_invalidated(&key, &self.entries[&key]));
                self.remove(&key);
            }
        }
        Ok(Reply::Done)
    }

    /// Returns a key's visible entry, if the key meets the condition.
    fn current(&self, key: &Key, condition: Condition) -> Result<Option<Entry>, Rejection> {
        let entry = self.visible(key).cloned();
        let current = entry.as_ref().map(|entry| entry.version);
        match (condition, current) {
            (Condition::StringOrAbsent, _) if entry.as_ref().is_some_and(is_collection) => {
                Err(Rejection::WrongType)
            }
            (Condition::CollectionOrAbsent(kind), Some(_))
                if !entry.as_ref().is_some_and(|entry| is_of(entry, kind)) =>
            {
                Err(Rejection::WrongType)
            }
            (
                Condition::None
                | Condition::StringOrAbsent
                | Condition::CollectionOrAbsent(_)
                | Condition::TagsSince(_),
                _,
            )
            | (Condition::Absent, None)
            | (Condition::Present, Some(_)) => Ok(entry),
            (Condition::Version(expected), Some(version)) if expected == version => Ok(entry),
            (Condition::AbsentSince(since), None) if self.tombstone_version(key) <= since.0 => Ok(entry),
            _ => Err(Rejection::VersionMismatch { current }),
        }
    }

    /// Returns the largest version that was removed from a key's slot, or the version of the key's own
    /// expired entry if that is larger.
    fn tombstone_version(&self, key: &Key) -> u64 {
        let removed = self.removed.get(&key.slot()).copied().unwrap_or(0);
        self.entries.get(key).map_or(0, |expired| expired.version).max(removed)
    }

    /// Stores `entry` with the next version and its real length, and returns the reply to a write, which
    /// includes `value`. A media type must be 1 to 127 ASCII bytes.
    fn store(&mut self, key: &Key, mut entry: Entry, value: Option<Bytes>) -> Result<Reply, Rejection> {
        match entry.content.base() {
            Content::Media(m) if m.is_empty() || m.len() > 127 || m.iter().any(|b| *b > 127) => {
                return Err(Rejection::WrongContent);
            }
            _ => {}
        }
        self.version += 1;
        entry.len = decompressed(entry.clone()).uncompressed_bytes() as u64;
        entry.version = self.version;
        if let Some(max_ms) = self.ttl_policies.get(&key.namespace()).and_then(|policy| policy.max_ms) {
            let latest =
                self.after(max_ms).max(self.granted_expiry_time(key, &entry).unwrap_or(GroupTime::ZERO));
            entry.expiry_time = Some(entry.expiry_time.map_or(latest, |expiry_time| expiry_time.min(latest)));
        }
        let created = self.visible(key).is_none();
        let written =
            Written { version: self.version, created, expiry_time: entry.expiry_time, value, len: entry.len };
        if self.entries.insert(key.clone(), entry).is_some() && created {
            self.expired_total += 1;
        }
        Ok(Reply::Written(written))
    }

    fn set(&mut self, c: &Set) -> Result<Reply, Rejection> {
        self.check_tags(c)?;
        let old = self.current(&c.key, c.condition)?;
        let expiry_time = match (c.expiry, &old) {
            (Expiry::Never, _) => None,
            (Expiry::AfterMs(ms), _) => Some(self.after(ms)),
            (Expiry::AtMs(at_ms), _) if at_ms <= self.wall_ms => {
                return self.delete(&Delete { key: c.key.clone(), condition: Condition::None });
            }
            (Expiry::AtMs(at_ms), _) => Some(self.after(at_ms.ms_since(self.wall_ms))),
            (Expiry::JitteredMs(ms), _)
                if matches!(c.condition, Condition::None | Condition::TagsSince(_)) =>
            {
                Some(self.jittered_expiry_time(&c.key, ms))
            }
            (Expiry::JitteredMs(ms), _) => Some(self.after(ms)),
            (Expiry::Keep, Some(old)) => old.expiry_time,
            (Expiry::Default, _) | (Expiry::Keep, None) => self.default_expiry_time(&c.key),
        };

        let created_ms = old.map_or(self.time_ms, |old| old.created_ms);
        let value = c.value.clone();
        let content = c.content.clone();
        let modified_ms = self.time_ms;
        self.store(
            &c.key,
            Entry { value, len: 0, content, version: 0, expiry_time, created_ms, modified_ms },
            None,
        )
    }

    /// Returns the expiry time for a TTL of `ms`. The map has 48 bits for it.
    fn after(&self, ms: u64) -> GroupTime {
        self.time_ms.plus_ms(ms).min(GroupTime::from_ms((1 << 48) - 1))
    }

    /// Returns the expiry time that the next write of this key gets for a TTL of `ms`, shortened by the
    /// namespace's jitter, which keeps keys from all expiring at once.
    fn jittered_expiry_time(&self, key: &Key, ms: u64) -> GroupTime {
        match self.ttl_policies.get(&key.namespace()) {
            Some(policy) => {
                self.after(policy.with_jitter(policy.max_ms.map_or(ms, |max| ms.min(max)), self.version + 1))
            }
            None => self.after(ms),
        }
    }

    /// Returns the expiry time that the next write of this key gets without an explicit TTL.
    fn default_expiry_time(&self, key: &Key) -> Option<GroupTime> {
        let policy = self.ttl_policies.get(&key.namespace())?;
        policy.default_ms.or(policy.max_ms).map(|ms| self.jittered_expiry_time(key, ms))
    }

    fn delete(&mut self, c: &Delete) -> Result<Reply, Rejection> {
        let deleted = self.current(&c.key, c.condition)?.is_some();
        self.deleted.entry(c.key.clone()).or_default();
        if deleted {
            self.remove(&c.key);
            self.version += 1;
        }
        Ok(Reply::Deleted { deleted, version: self.version })
    }

    fn expiry_time(
        &mut self,
        key: &Key,
        on: Condition,
        expiry_time: Option<GroupTime>,
    ) -> Result<Reply, Rejection> {
        let old = self.current(key, on)?.ok_or(Rejection::Missing)?;
        self.store(key, Entry { expiry_time, ..old }, None)
    }

    fn incr(&mut self, c: &Incr) -> Result<Reply, Rejection> {
        let fresh = |init: i64| Entry {
            value: Bytes::from(init.to_string()),
            len: 0,
            content: Content::Json,
            version: 0,
            expiry_time: c.ttl_ms.map(|ms| self.after(ms)).or(self.default_expiry_time(&c.key)),
            created_ms: self.time_ms,
            modified_ms: GroupTime::ZERO,
        };
        let old = self.current_string(&c.key, c.condition)?.map(decompressed);
        let old = old.or(c.init.map(fresh)).ok_or(Rejection::Missing)?;
        let text = String::from_utf8(old.value.to_vec()).map_err(|_| Rejection::NotANumber)?;
        let number: i64 = text.parse().map_err(|_| Rejection::NotANumber)?;
        if number.to_string() != text {
            return Err(Rejection::NotANumber);
        }
        let value = Bytes::from(number.checked_add(c.by).ok_or(Rejection::Overflow)?.to_string());
        self.store(&c.key, Entry { value: value.clone(), modified_ms: self.time_ms, ..old }, Some(value))
    }

    fn append(&mut self, c: &Append) -> Result<Reply, Rejection> {
        let old = self.current_string(&c.key, c.condition)?.map(decompressed).unwrap_or(Entry {
            value: Bytes::new(),
            len: 0,
            content: c.content.clone(),
            version: 0,
            expiry_time: self.default_expiry_time(&c.key),
            created_ms: self.time_ms,
            modified_ms: GroupTime::ZERO,
        });
        let content = match old.content.base() {
            Content::Json => return Err(Rejection::WrongContent),
            Content::Text if String::from_utf8(c.suffix.to_vec()).is_err() => {
                old.content.map_base(|_| Content::Octets)
            }
            _ => old.content,
        };
        let value = Bytes::from([&old.value[..], &c.suffix[..]].concat());
        if value.len() as u64 > c.len_max {
            return Err(Rejection::TooLarge);
        }
        self.store(&c.key, Entry { value, content, modified_ms: self.time_ms, ..old }, None)
    }
}

/// Returns an entry with its value decompressed.
fn decompressed(entry: Entry) -> Entry {
    entry.decompressed().expect("tests never corrupt values")
}

/// Returns the cost of an entry in bytes: its record, value and overhead. The terms are the fields of the
/// record format in `map/record.rs`, which begins with one byte of flags.
fn bytes_of(key: &Key, entry: &Entry) -> u64 {
    let varint = |number: u64| (64 - (number | 1).leading_zeros()).div_ceil(7) as usize;
    let value_len = if is_collection(entry) { entry.uncompressed_bytes() } else { entry.value.len() };
    let key_len = key.user_key().len();
    let namespace_len = if key.namespace() == 0 { 0 } else { 2 };
    let media_len = if let Content::Media(media) = entry.content.base() { 1 + media.len() } else { 0 };
    let tags_len = entry.content.tags().map_or(0, |tags| tags.iter().map(|tag| 1 + tag.len()).sum());
    let tags_len = if tags_len == 0 { 0 } else { 2 + varint(tags_len as u64) + tags_len };

    let modified_len = match entry.modified_ms.ms_since(entry.created_ms) {
        0 => 0,
        later => varint(later),
    };
    let expiry_time_len = entry
        .expiry_time
        .map_or(0, |expiry_time| varint(expiry_time.as_ms().wrapping_sub(entry.modified_ms.as_ms())));
    let field_expiry_time =
        field_expiry::field_expiry_times(entry).first().map(|(expiry_time, _)| *expiry_time);
    let fields_len = field_expiry_time.map_or(0, |expiry_time| {
        varint(expiry_time.as_ms()) + key_len + FIELD_EXPIRY_TIME_OVERHEAD_BYTES as usize
    });
    let numbers_len = varint(entry.version)
        + varint(entry.created_ms.as_ms())
        + modified_len
        + expiry_time_len
        + fields_len;

    let record_len = 1
        + namespace_len
        + varint(key_len as u64)
        + key_len
        + numbers_len
        + media_len
        + tags_len
        + varint(value_len as u64)
        + value_len;
    let large = if value_len > INLINE_VALUE_BYTES_MAX { LARGE_VALUE_OVERHEAD_BYTES } else { 0 };
    record_len as u64
        + ENTRY_OVERHEAD_BYTES
        + entry.expiry_time.map_or(0, |_| EXPIRY_TIME_OVERHEAD_BYTES)
        + large
}
