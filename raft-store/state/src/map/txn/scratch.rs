//! Dry runs: commands execute on a *scratch map*, which is a temporary copy of a few keys, before anything
//! is changed. There are two uses.
//!
//! Inside the state machine, `TtlMap::scratch_copy` lets a command find out whether all its parts will
//! succeed, and lets a prepare compute its write intents.
//!
//! Outside the log, a node uses a `DryRun` for scripts and for transactions that it cannot send to one
//! group as they are:
//! 1. The node reads the keys from their groups, and passes them to `add`.
//! 2. It executes the commands with `run`.
//! 3. It proposes the result of `commands`, on the condition that the keys are unchanged. For each changed
//!    key, that is either a write of the final value, or the original commands if they are cheaper. Sending
//!    the original commands is called a *replay*.
//!
//! A large collection may be added without its elements, and is then called *omitted*. The commands on it
//! are only recorded, and are replayed at the commit.
//!
//! A *budget* limits the reply bytes of a command and counts its *work*, the stored bytes that it processes.
//! A *fill lease* is a client's exclusive right to fetch a missing key, and any write to the key revokes it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    DRY_RUN_REPLY_BYTES_MAX, EXPIRY_TIME_MS_MAX, SMALL_COLLECTION_BYTES_MAX, WORK_BYTES_MAX,
};
use quorate_primitives::time::{GroupTime, UnixTime};

use crate::collection::CollectionCall;
use crate::command::{
    BitOp, Command, Condition, Content, Delete, ExpireAt, ExpireCondition, Expiry, MoveMember, OnCollection,
    Persist, Rejection, Reply, Set, Store, Touch,
};
use crate::map::{
    Entry, FrozenMap, IncomingMigration, KeyLocation, Keyspace, Lookup, NamespaceTable, Sessions, Slots,
    TtlMap, TtlPolicies, TtlPolicy, ValuePart,
};
use crate::reply_budget::ReplyBudget;

impl TtlMap {
    /// Checks that a command succeeds on a copy of its keys. If it fails, the bytes that it has charged on
    /// the copy are charged to this map's budget, because the work was done.
    pub(crate) fn dry_run(
        &mut self,
        keys: &BTreeSet<&Key>,
        command: impl FnOnce(&mut Self) -> Result<Reply, Rejection>,
    ) -> Result<(), Rejection> {
        let mut scratch = self.scratch_copy(keys);
        command(&mut scratch).map(drop).inspect_err(|_| self.budget = scratch.budget)
    }

    /// Copies these keys to a scratch map with their transaction locks, so locked keys do not expire.
    pub(crate) fn scratch_copy(&self, keys: &BTreeSet<&Key>) -> Self {
        let mut copy = Self::from_frozen(FrozenMap {
            header: self.keyspace.header().clone(),
            slots: Slots::default(),
            records: Slots::default(),
            txns: self.txns.locks_on(keys),
            incoming: IncomingMigration::default(),
            invalidations: self.invalidations.clone(),
            sessions: Sessions::default(),
            staged: self.staged.clone(),
        });
        copy.budget = self.budget.clone();
        copy.keeps_due_fields = self.keeps_due_fields;
        let locations = keys.iter().map(|key| KeyLocation::of(key));
        for at in locations.filter(|at| self.keyspace.owns(at.slot)) {
            let removed = self.keyspace.slots().tombstone_version(at.slot);
            if removed > 0 {
                copy.keyspace.record_tombstone(at.slot, removed);
            }
            if let Some(found) = self.keyspace.find(at) {
                copy.keyspace.put_entry(at, found.to_entry(), found.record.stamp.is_probable_lock);
            }
        }
        copy
    }
}

/// Adds a previously read entry, possibly from another map, to a scratch keyspace.
fn add_read(keyspace: &mut Keyspace, key: &Key, entry: &Entry) {
    keyspace.raise_version(entry.version);
    keyspace.put_entry(KeyLocation::of(key), entry.clone(), false);
}

/// Converts the field expiry times of a hash that was read at `read_ms` to a dry run's clock. All of them
/// are in the future afterwards. That is safe, because the commit is valid only if no field has expired.
fn convert_field_expiry_times(content: &mut Content, read_ms: GroupTime, now_ms: GroupTime) {
    if let Some(first) = content.field_expiry_time() {
        content.shift_field_expiry_times(now_ms.ms_ahead_of(read_ms.min(first.minus_ms(1))));
    }
}

/// The reply bytes and the work of some commands.
#[derive(Debug, Clone, Copy, Default)]
struct Charges {
    reply_bytes: usize,
    work_bytes: usize,
}

impl Charges {
    fn plus(self, other: Self) -> Self {
        Self {
            reply_bytes: self.reply_bytes + other.reply_bytes,
            work_bytes: self.work_bytes + other.work_bytes,
        }
    }

    /// Returns whether replaying the commands fits into the budget of the commit, and charges the budget if
    /// so. `value_bytes` is the work of writing their result instead. The commit would have to do that much
    /// anyway, so only the work beyond it counts.
    fn fit_into(self, budget: &mut ReplyBudget, value_bytes: usize) -> bool {
        let work_bytes = self.work_bytes.saturating_sub(value_bytes);
        let fits = budget.work_bytes() + work_bytes <= WORK_BYTES_MAX
            && budget.charge_growth(self.reply_bytes).is_ok();
        budget.record_work(if fits { work_bytes } else { 0 });
        fits
    }
}

/// A dry run of commands on entries that were read beforehand, possibly from several groups. All times are on
/// one frozen clock.
#[derive(Debug)]
pub struct DryRun {
    map: TtlMap,
    /// The keys added to the dry run, each with its entry before any command ran.
    read: BTreeMap<Key, Option<Entry>>,
    /// The keys that were absent when they were read, and that a command has created since, even if a later
    /// one deleted them.
    created: BTreeSet<Key>,
    /// The commands that succeeded, in order.
    executed: Vec<Command>,
    /// What the commands on each key have charged to their budgets.
    charged: BTreeMap<Key, Charges>,
    /// The collections that were added without their elements, and have not been deleted since.
    omitted: BTreeSet<Key>,
    /// The group time at which a key was read. It is kept only for keys that have, or may have, an expiry
    /// time of their own or of a field.
    read_ms: BTreeMap<Key, GroupTime>,
    /// The Unix times that commands have given as expiry times. The commit passes these on as Unix times
    /// instead of TTLs, so that they do not shift by the delay until it is applied.
    unix_expiry_times: BTreeSet<UnixTime>,
    /// The event names given by [`Self::name_store`], by the index in `executed` of the store's last command.
    store_names: BTreeMap<usize, &'static str>,
    /// The index of the first keyspace event of each of the last two commands.
    first_events: [usize; 2],
}

/// Whether a key of a [`DryRun`] exists, before and after the commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyPresence<'a> {
    /// The key.
    pub key: &'a Key,
    /// Whether the key existed when it was read.
    pub existed: bool,
    /// Whether the key exists now.
    pub exists: bool,
}

impl DryRun {
    /// Creates an empty dry run whose group time and wall clock both stand at `time_ms`. The TTL policies
    /// apply without jitter, because results may depend on the exact TTL.
    pub fn new(time_ms: GroupTime, ttl_policies: &TtlPolicies) -> Self {
        let exact = |(namespace, policy): (&_, &_)| (*namespace, TtlPolicy { jitter_percent: 0, ..*policy });
        Self {
            map: empty(time_ms, ttl_policies.iter().map(exact).collect()),
            read: BTreeMap::new(),
            created: BTreeSet::new(),
            executed: Vec::new(),
            charged: BTreeMap::new(),
            omitted: BTreeSet::new(),
            read_ms: BTreeMap::new(),
            unix_expiry_times: BTreeSet::new(),
            store_names: BTreeMap::new(),
            first_events: [0; 2],
        }
    }

    /// Moves the frozen clock to the Unix time `time_ms`. No key may have been added yet.
    pub fn set_time(&mut self, time_ms: GroupTime) {
        debug_assert!(self.read.is_empty());
        let mut map = empty(time_ms, self.map.keyspace.ttl_policies().clone());
        std::mem::swap(&mut map.events, &mut self.map.events);
        self.map = map;
    }

    /// Sets the wall clock of a dry run whose group time is not Unix time. No command may have run yet.
    pub fn set_wall_clock(&mut self, wall_ms: UnixTime) {
        debug_assert!(self.executed.is_empty());
        self.map.keyspace.advance(self.time_ms(), wall_ms);
    }

    /// Sets whether [`Self::commands`] carries the keyspace events of the commands that run from now on.
    pub fn record_events(&mut self, is_enabled: bool) {
        self.map.events.enable(is_enabled);
    }

    /// If the commands since `savepoint` deleted a key and then added elements to it, reports them as one
    /// keyspace event with this name. `SORT … STORE` is executed as two such commands, but must emit a
    /// single event.
    pub fn name_store(&mut self, savepoint: usize, name: &'static str) {
        if let Some([Command::Delete(_), Command::OnCollection(_)]) = self.executed.get(savepoint..) {
            self.store_names.insert(savepoint + 1, name);
            self.map.events.merge_store(self.first_events[0], name);
        }
    }

    /// Returns the dry run's frozen time.
    pub fn time_ms(&self) -> GroupTime {
        self.map.time_ms()
    }

    /// Returns the bytes of the entries, by the map's own accounting.
    pub fn bytes(&self) -> u64 {
        self.map.bytes()
    }

    /// Returns whether a key was added to the dry run.
    pub fn has(&self, key: &Key) -> bool {
        self.read.contains_key(key)
    }

    /// Returns each added key, with whether it existed when it was read and whether it exists now.
    pub fn presence(&self) -> impl Iterator<Item = KeyPresence<'_>> {
        let exists = |key: &Key| self.map.view().visible(KeyLocation::of(key)).is_some();
        self.read.iter().map(move |(key, before)| KeyPresence {
            key,
            existed: before.is_some(),
            exists: exists(key),
        })
    }

    /// Adds a key as it was read at group time `read_ms`. Its times are converted to the dry run's clock,
    /// so it keeps its remaining TTL.
    pub fn add(&mut self, key: &Key, mut entry: Option<Entry>, read_ms: GroupTime) {
        if let Some(entry) = &mut entry {
            let now_ms = self.map.time_ms();
            let shifted = |time_ms: GroupTime| time_ms.shifted(now_ms.ms_ahead_of(read_ms));
            entry.expiry_time =
                entry.expiry_time.map(|expiry_time| shifted(expiry_time).min(EXPIRY_TIME_MS_MAX));
            entry.modified_ms = shifted(entry.modified_ms).min(now_ms);
            entry.created_ms = shifted(entry.created_ms).min(entry.modified_ms);
            convert_field_expiry_times(&mut entry.content, read_ms, now_ms);
            add_read(&mut self.map.keyspace, key, entry);
            if entry.is_omitted() || entry.expiry_time.or(entry.content.field_expiry_time()).is_some() {
                self.read_ms.insert(key.clone(), read_ms);
            }
            if entry.is_omitted() {
                self.omitted.insert(key.clone());
            }
        }
        self.read.insert(key.clone(), entry);
    }

    /// Returns by how many ms the expiry times of a key were moved when it was added, if it has any and is
    /// unchanged since.
    pub fn expiry_time_shift_ms(&self, key: &Key) -> Option<i64> {
        let read_ms = self.read_ms.get(key)?;
        let before = self.read.get(key)?.as_ref()?;
        let is_unchanged = self.entry(key, &ValuePart::Metadata)?.version == before.version
            && (!self.is_omitted(key) || self.calls_on(key).is_empty());
        is_unchanged.then(|| self.time_ms().ms_ahead_of(*read_ms))
    }

    /// Returns whether a key is a large collection that was added without its elements. Only its metadata
    /// can be read. Commands may delete it, overwrite it or change its expiry time. A collection command on
    /// it is only recorded, so the caller must obtain that command's reply from the key's group.
    pub fn is_omitted(&self, key: &Key) -> bool {
        self.omitted.contains(key)
    }

    /// Returns the recorded collection commands of an omitted key.
    pub fn calls_on(&self, key: &Key) -> Vec<CollectionCall> {
        let calls = self.executed.iter().filter_map(|command| match command {
            Command::OnCollection(on) if on.key == *key => Some(on.call.clone()),
            _ => None,
        });
        calls.collect()
    }

    /// Supplies the value of an omitted key, and executes the recorded commands on it.
    pub fn fill(&mut self, key: &Key, mut full: Option<Entry>) {
        if let (Some(full), Some(read_ms)) = (&mut full, self.read_ms.get(key)) {
            convert_field_expiry_times(&mut full.content, *read_ms, self.time_ms());
        }
        if let Some(read) = self.read.get_mut(key) {
            *read = read.take().zip(full).map(|(entry, Entry { value, len, content, .. })| Entry {
                value,
                len,
                content,
                ..entry
            });
        }
        self.replay(self.executed.len());
    }

    /// Executes a command. All its keys must have been added.
    pub fn run(&mut self, command: &Command) -> Reply {
        if command.nested().chain([command]).any(needs_group_state) {
            let reason = "a script, or a transaction that runs like one, cannot acquire a lock, store a fill or use an \
                          idempotency key; send this command on its own";
            return Reply::Rejected(Rejection::InvalidArgument(reason.into()));
        }

        if let Command::OnCollection(on) = command
            && self.is_omitted(&on.key)
        {
            self.record_call(on);
            return Reply::Done;
        }

        self.unix_expiry_times.extend(command.nested().chain([command]).filter_map(unix_expiry_time));
        self.map.budget = ReplyBudget::without_work_limit();
        self.first_events = [self.first_events[1], self.map.events.recorded().len()];
        let version_before = self.map.version();
        let reply = command.apply(None, &mut self.map);

        // A collection command that changed nothing, such as an `LREM` that found no match, is not
        // recorded. The replicas need not repeat its search.
        if matches!(command, Command::OnCollection(_)) && self.map.version() == version_before {
            return reply;
        }

        // `RESTORE` may write fields whose expiry time has already passed. Remove them now, because later
        // reads of the dry run would not.
        self.map.expire_fields_of(command);
        for key in command.keys() {
            if self.is_omitted(key) && self.entry(key, &ValuePart::Metadata).is_none() {
                self.omitted.remove(key);
            }
            let was_absent = self.read.get(key).is_some_and(Option::is_none) && !self.created.contains(key);
            if was_absent && self.map.keyspace.find(KeyLocation::of(key)).is_some() {
                self.created.insert(key.clone());
            }
        }

        let reply_bytes = self.map.budget.used_bytes();
        let work_bytes = self.map.budget.work_bytes();
        if reply_bytes > 0 || work_bytes > 0 {
            for key in command.written_keys() {
                let charged = self.charged.entry(key.clone()).or_default();
                *charged = charged.plus(Charges { reply_bytes, work_bytes });
            }
        }

        self.record(command, &reply);
        reply
    }

    /// Records a command that has been applied, unless it was rejected.
    fn record(&mut self, command: &Command, reply: &Reply) {
        if matches!(reply, Reply::Rejected(_)) {
            return;
        }
        if let Some(key) = command.overwritten_key() {
            self.omitted.remove(key);
        }

        match command {
            // An element move is recorded as its steps, so that each command has one key.
            Command::MoveElement(moved) => {
                self.executed.push(moved.first_step());
                self.executed.extend(moved.remaining_steps(reply));
            }
            Command::MoveMember(moved) => {
                let steps = moved.steps().filter(|_| *reply == MoveMember::reply(true));
                self.executed.extend(steps.map(Command::OnCollection));
            }
            Command::OnCollection(on) => self.record_call(on),
            Command::ReadGroup(read) => {
                for stream in &read.streams {
                    self.record_call(stream);
                }
            }
            // An empty result is a deletion, which revokes a fill lease even if the key was absent.
            Command::Store(Store { to, .. }) | Command::BitOp(BitOp { to, .. })
                if self.entry(to, &ValuePart::Metadata).is_none() =>
            {
                self.executed.push(Command::Delete(Delete { key: to.clone(), condition: Condition::None }));
            }
            // Record the commands of a nested transaction separately, so that each can be replayed on its
            // own key. That is not possible for a command with source keys, such as `SUNIONSTORE`:
            // recording it needs the state right after it, which later commands may have changed.
            Command::Txn(txn) if !txn.commands.iter().any(Command::may_be_too_costly) => {
                let Reply::Many(replies) = reply else { return };
                for (nested, reply) in txn.commands.iter().zip(replies) {
                    self.record(nested, reply);
                }
            }
            command => self.executed.push(command.clone()),
        }
    }

    /// Records a collection command with the dry run's wall clock. Otherwise the commit would use a later
    /// time, and `XADD *` would store another ID than it has returned.
    fn record_call(&mut self, on: &OnCollection) {
        let call = on.call.at_unix_time(self.map.wall_ms()).into_owned();
        self.executed.push(Command::OnCollection(OnCollection { key: on.key.clone(), call }));
    }

    /// Returns the commands that modified each key, or `None` if one of them cannot be replayed on that key
    /// alone.
    fn commands_by_key(&self) -> BTreeMap<&Key, Option<Vec<&Command>>> {
        let mut each = BTreeMap::new();
        for command in &self.executed {
            for key in command.written_keys() {
                let done = each.entry(key).or_insert_with(|| Some(Vec::new()));
                match done {
                    Some(done) if is_replayable(command) => done.push(command),
                    done => *done = None,
                }
            }
        }
        each
    }

    /// Returns the number of commands that have succeeded so far, as a savepoint.
    pub fn savepoint(&self) -> usize {
        self.executed.len()
    }

    /// Rolls back to a savepoint, keeping the effects of the first `savepoint` commands.
    pub fn roll_back_to(&mut self, savepoint: usize) {
        if savepoint != self.executed.len() {
            self.replay(savepoint);
        }
    }

    /// Starts again from the entries as they were read, and executes the first `count` commands. This is
    /// local to the dry run, unlike a replay at the commit.
    fn replay(&mut self, count: usize) {
        let records_events = self.map.events.is_enabled();
        let wall_ms = self.map.wall_ms();
        self.map = empty(self.time_ms(), self.map.keyspace.ttl_policies().clone());
        self.map.keyspace.advance(self.time_ms(), wall_ms);
        self.record_events(records_events);
        for (key, entry) in &self.read {
            if let Some(entry) = entry {
                add_read(&mut self.map.keyspace, key, entry);
            }
        }
        self.charged.clear();
        self.created.clear();
        self.omitted = self.added_omitted().cloned().collect();
        let mut commands = std::mem::take(&mut self.executed);
        commands.truncate(count);
        self.store_names.retain(|index, _| *index < count);
        self.first_events = [0; 2];
        for (index, command) in commands.iter().enumerate() {
            self.run(command);
            if let Some(&name) = self.store_names.get(&index) {
                self.map.events.merge_store(self.first_events[0], name);
            }
        }
        // Keep the original list, because savepoints are indexes into it. The new list could be shorter:
        // `fill` may have supplied a newer value, on which one of the commands is now rejected.
        self.executed = commands;
    }

    /// Returns the keys that were hashes with field expiry times when they were read. Omitted ones are not
    /// among them.
    pub fn expiring_hashes(&self) -> impl Iterator<Item = &Key> {
        let has_expiry_times = |entry: &Entry| entry.content.field_expiry_time().is_some();
        self.read
            .iter()
            .filter(move |(_, entry)| entry.as_ref().is_some_and(has_expiry_times))
            .map(|(key, _)| key)
    }

    /// Returns the keys that were added without their elements, and have not been filled.
    pub fn added_omitted(&self) -> impl Iterator<Item = &Key> {
        self.read
            .iter()
            .filter(|(_, entry)| entry.as_ref().is_some_and(Entry::is_omitted))
            .map(|(key, _)| key)
    }

    /// Returns a key's entry after the commands so far, with the requested part of its value.
    pub fn entry(&self, key: &Key, part: &ValuePart) -> Option<Entry> {
        match self.map.get_part(key, part) {
            Lookup::Hit(entry) => Some(entry),
            Lookup::Miss | Lookup::NotOwner => None,
        }
    }

    /// Returns whether a key is a distributed lock after the commands so far. An added entry does not show
    /// that, so the caller passes the version of the lock that the key's group stores, if there is one.
    pub fn is_lock(&self, key: &Key, stored_lock_version: Option<u64>) -> bool {
        let Some(found) = self.map.view().visible(KeyLocation::of(key)) else { return false };

        // A lock whose TTL has changed is still a lock.
        let is_stored_lock = |read: &Entry| {
            Some(read.version) == stored_lock_version
                && found.expiry_time().is_some()
                && read.value == found.value()
        };
        found.is_lock() || self.read.get(key).and_then(Option::as_ref).is_some_and(is_stored_lock)
    }

    /// Returns the commands that commit the dry run: one per changed key, or the original commands if they
    /// are smaller than the value.
    pub fn commands(&self) -> Vec<Command> {
        self.commands_within(|_, _| false)
    }

    /// Like [`Self::commands`], but a rename or copy of a large value is replayed instead of sending the
    /// value. That requires both keys to be in one group, which `share_group` reports.
    pub fn commands_within(&self, share_group: impl Fn(&Key, &Key) -> bool) -> Vec<Command> {
        let mut commands = Vec::new();
        let done = self.commands_by_key();

        // The commands had a budget each, but share one when replayed as a transaction. A rejection there
        // would apply only part of the work, so keys whose commands do not fit are written in full.
        let mut budget = ReplyBudget::default();
        // An omitted collection cannot be written in full, so its commands must be replayed. Their part of
        // the budget is reserved first.
        let _ = budget.charge_growth(self.added_omitted().count() * DRY_RUN_REPLY_BYTES_MAX);

        let renamed = self.renamed_keys(share_group, &mut budget);
        if !renamed.is_empty() {
            let is_replayed = |command: &&Command| command.written_keys().any(|key| renamed.contains(key));
            commands.extend(self.executed.iter().filter(is_replayed).cloned());
        }

        for (key, before) in self.read.iter().filter(|(key, _)| !renamed.contains(*key)) {
            if self.is_omitted(key) {
                commands.extend(done.get(key).into_iter().flatten().flatten().copied().cloned());
                continue;
            }

            let Some(change) = self.change(key.clone(), before.as_ref()) else {
                if self.created.contains(key) {
                    commands.extend(create_and_delete(key));
                    continue;
                }
                // Deleting an absent key still matters, because it revokes a fill lease.
                if before.is_none() && self.map.keyspace.deletion(key).is_some() {
                    commands.push(Command::Delete(Delete { key: key.clone(), condition: Condition::None }));
                }
                continue;
            };

            if let Some(lock) = self.lock(key) {
                if before.is_some() {
                    commands.push(Command::Delete(Delete { key: key.clone(), condition: Condition::None }));
                }
                commands.push(lock);
                continue;
            }

            let charged = self.charged.get(key).copied().unwrap_or_default();
            match done.get(key) {
                Some(Some(done))
                    if (is_cheaper(done, &change) || moves_field_expiry_times(&change))
                        && charged.fit_into(&mut budget, self.map.scan_bytes(key)) =>
                {
                    commands.extend(done.iter().copied().cloned());
                }
                _ => commands.push(change),
            }
        }

        self.map.events.carry_with(&mut commands, &self.omitted);
        commands
    }

    /// Returns the keys whose commands are replayed so that a large value need not be sent: those of all
    /// renames and copies within a group. The set is empty unless one of these keys has a large value, and
    /// all commands on them can be replayed within the budget. Charges those commands to `budget`.
    fn renamed_keys(
        &self,
        share_group: impl Fn(&Key, &Key) -> bool,
        budget: &mut ReplyBudget,
    ) -> BTreeSet<&Key> {
        let is_local_rename = |command: &Command| match command {
            Command::Rename(rename) => share_group(&rename.from, &rename.to),
            Command::Copy(copy) => share_group(&copy.from, &copy.to),
            _ => false,
        };
        let keys: BTreeSet<&Key> =
            self.executed.iter().filter(|command| is_local_rename(command)).flat_map(Command::keys).collect();
        let is_large = |key: &&Key| {
            self.entry(key, &ValuePart::Metadata).is_some_and(|entry| entry.len > chunk_bytes() as u64)
        };
        let can_replay = |command: &Command| {
            is_replayable(command)
                || is_local_rename(command)
                || !command.written_keys().any(|key| keys.contains(key))
        };
        let charged = keys.iter().filter_map(|key| self.charged.get(*key).copied());
        let charged = charged.fold(Charges::default(), Charges::plus);
        let is_replayed =
            keys.iter().any(is_large) && self.executed.iter().all(can_replay) && charged.fit_into(budget, 0);
        if is_replayed { keys } else { BTreeSet::new() }
    }

    /// Returns the command that writes a key as a distributed lock, if the dry run made it one. Only a write
    /// with `Condition::Absent` marks a lock.
    fn lock(&self, key: &Key) -> Option<Command> {
        let at = KeyLocation::of(key);
        if !self.map.keyspace.is_probable_lock(at) {
            return None;
        }
        let Entry { value, mut content, expiry_time, .. } = self.map.keyspace.stored(at)?;

        // In a `Set` command, field expiry times count from the time at which it is applied.
        content.shift_field_expiry_times(-self.time_ms().as_ms().cast_signed());
        let expiry = self.expiry_of(expiry_time?);
        Some(Command::Set(Set { key: key.clone(), value, content, expiry, condition: Condition::Absent }))
    }

    /// Converts an expiry time on the dry run's clock to the expiry option of the committing command: a
    /// Unix time if a command gave it as one, and otherwise a TTL.
    fn expiry_of(&self, expiry_time: GroupTime) -> Expiry {
        let at_ms = expiry_time.to_unix(self.map.wall_ms().offset_from(self.time_ms()));
        if self.unix_expiry_times.contains(&at_ms) {
            Expiry::AtMs(at_ms)
        } else {
            Expiry::AfterMs(expiry_time.ms_since(self.time_ms()))
        }
    }

    /// Returns the one command that changes the entry `before` to the key's final state, or `None` if the
    /// key is unchanged.
    fn change(&self, key: Key, before: Option<&Entry>) -> Option<Command> {
        let at = KeyLocation::of(&key);
        let condition = Condition::None;
        let after = self.map.keyspace.stored(at);
        if after.as_ref().map(|entry| entry.version) == before.map(|entry| entry.version) {
            return None;
        }
        let Some(Entry { value, mut content, expiry_time, .. }) = after else {
            return Some(Command::Delete(Delete { key, condition }));
        };

        // An unchanged expiry time must not shift by the delay until the command is applied. Otherwise a
        // counter that is updated constantly would never expire.
        let has_same_expiry_time = before.is_some_and(|before| before.expiry_time == expiry_time);

        // If only the expiry time has changed, the value need not be sent. A large collection counts as
        // changed, because comparing it would take longer than replaying its commands.
        let is_value = |before: &Entry| {
            let is_large = matches!(before.content, Content::Collection(_))
                && before.len > SMALL_COLLECTION_BYTES_MAX as u64;
            !is_large && before.value == value && before.content == content
        };
        let is_same = !has_same_expiry_time && before.is_some_and(is_value);

        // In a `Set` command, field expiry times count from the time at which it is applied.
        content.shift_field_expiry_times(-self.time_ms().as_ms().cast_signed());
        Some(match expiry_time.map_or(Expiry::Never, |expiry_time| self.expiry_of(expiry_time)) {
            Expiry::AfterMs(ttl_ms) if is_same => Command::Touch(Touch { key, ttl_ms, condition }),
            Expiry::AtMs(at_ms) if is_same => {
                Command::ExpireAt(ExpireAt { key, at_ms, only: ExpireCondition::Always })
            }
            Expiry::Never if is_same => Command::Persist(Persist { key, condition }),
            moved => {
                let expiry = if has_same_expiry_time { Expiry::Keep } else { moved };
                Command::Set(Set { key, value, content, expiry, condition })
            }
        })
    }
}

/// Returns the commands that commit a key that was created and removed again. They raise its tombstone
/// version, so that a `WATCH` of the key fails.
fn create_and_delete(key: &Key) -> [Command; 2] {
    let value = Bytes::new();
    let content = Content::Octets;
    let expiry = Expiry::Never;
    let condition = Condition::None;
    [
        Command::Set(Set { key: key.clone(), value, content, expiry, condition }),
        Command::Delete(Delete { key: key.clone(), condition }),
    ]
}

/// Returns the Unix time at which a command makes its key expire, if it has one.
fn unix_expiry_time(command: &Command) -> Option<UnixTime> {
    let expiry = match command {
        Command::ExpireAt(expire) => return Some(expire.at_ms),
        Command::Set(set) => set.expiry,
        Command::CompareAndSet(compare) => compare.set.expiry,
        _ => return None,
    };
    if let Expiry::AtMs(at_ms) = expiry { Some(at_ms) } else { None }
}

/// Returns whether a command depends on state that a dry run lacks: the group's version counter, its
/// invalidations or its stored replies.
fn needs_group_state(command: &Command) -> bool {
    matches!(
        command,
        Command::AcquireLock(_) | Command::Fill(_) | Command::RenewFillLease(_) | Command::Guarded(_)
    )
}

/// Returns whether a command has one key, and has the same effect on it when it is replayed in its group.
fn is_replayable(command: &Command) -> bool {
    matches!(
        command,
        Command::OnCollection(_)
            | Command::Expire(_)
            | Command::ExpireAt(_)
            | Command::Touch(_)
            | Command::Persist(_)
            | Command::Delete(_)
            | Command::Set(_)
            | Command::SetBit(_)
            | Command::EditBitFields(_)
            | Command::PfAdd(_)
            | Command::SetRange(_)
    )
}

/// Returns whether replaying commands is cheaper than writing their result. A large result is applied in
/// chunks and does not delay the log, so large commands, such as the push of `SORT … STORE`, are replayed
/// only if they are less than half its size.
fn is_cheaper(commands: &[&Command], result: &Command) -> bool {
    let bytes: usize = commands.iter().map(|command| command.bytes()).sum();
    let weight = if bytes > chunk_bytes() { 2 } else { 1 };
    matches!(result, Command::Set(_)) && weight * bytes < result.bytes()
}

/// Returns whether writing a result would shift field expiry times by the delay until it is applied. The
/// fields of a hash that is updated constantly would then never expire.
fn moves_field_expiry_times(result: &Command) -> bool {
    matches!(result, Command::Set(set) if set.content.field_expiry_time().is_some())
}

/// Returns an empty map that owns all slots, with both its group time and its wall clock at `time_ms`.
fn empty(time_ms: GroupTime, ttl_policies: TtlPolicies) -> TtlMap {
    let mut map = TtlMap::owning_all();
    map.keyspace.advance(time_ms, time_ms.as_unix_time());
    map.keyspace.set_namespaces(NamespaceTable { ttl_policies, ..NamespaceTable::default() });
    map.keyspace.track_deletions();
    map
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Incr;

    fn entry(value: &'static str, expiry_time: Option<u64>) -> Entry {
        let len = value.len() as u64;
        let value = Bytes::from_static(value.as_bytes());
        let content = Content::Octets;
        Entry {
            value,
            len,
            content,
            version: 70,
            expiry_time: expiry_time.map(GroupTime::from_ms),
            created_ms: GroupTime::from_ms(10),
            modified_ms: GroupTime::from_ms(20),
        }
    }

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    #[test]
    fn stream_command_is_recorded_with_the_time_of_the_dry_run() {
        let wall_ms = UnixTime::from_ms(9_000);
        let command = crate::collection::CollectionCommand::find(b"xadd").unwrap();
        let call = CollectionCall::new(command, ["*", "f", "v", ""].map(Bytes::from).to_vec()).unwrap();
        let mut scratch = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        scratch.set_wall_clock(wall_ms);
        scratch.add(&key("s"), None, GroupTime::from_ms(1_000));

        let reply = scratch.run(&Command::OnCollection(OnCollection { key: key("s"), call: call.clone() }));

        assert_eq!(
            reply,
            Reply::Collection(crate::collection::CollectionReply::Bytes("9000-0".into()).encode())
        );
        assert_eq!(scratch.calls_on(&key("s")), [call.at_unix_time(wall_ms).into_owned()]);
    }

    #[test]
    fn unix_expiry_time_is_judged_by_the_wall_clock_of_the_dry_run() {
        let set = |at_ms| {
            let (value, content, condition) = (Bytes::from("v"), Content::Octets, Condition::None);
            let expiry = Expiry::AtMs(UnixTime::from_ms(at_ms));
            Command::Set(Set { key: key("k"), value, content, expiry, condition })
        };
        let mut scratch = DryRun::new(GroupTime::from_ms(9_000), &TtlPolicies::new());
        scratch.set_wall_clock(UnixTime::from_ms(1_000));
        scratch.add(&key("k"), None, GroupTime::from_ms(9_000));

        scratch.run(&set(5_000));
        scratch.run(&set(500));
        scratch.roll_back_to(1);

        assert_eq!(scratch.commands(), [set(5_000)]);
    }

    #[test]
    fn empty_bit_op_commits_a_delete_of_an_absent_destination() {
        let mut scratch = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        scratch.add(&key("from"), None, GroupTime::from_ms(100));
        scratch.add(&key("to"), None, GroupTime::from_ms(100));
        let operator = crate::command::BitOperator::Or;
        scratch.run(&Command::BitOp(BitOp {
            operator,
            to: key("to"),
            from: vec![key("from")],
            len_max: 100,
        }));
        assert_eq!(
            scratch.commands(),
            [Command::Delete(Delete { key: key("to"), condition: Condition::None })]
        );
    }

    /// Only a write with `Condition::Absent` is protected from eviction, in one group or as a write intent.
    #[test]
    fn dry_run_commits_a_lock_as_a_lock() {
        let mut scratch = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        scratch.add(&key("lock"), None, GroupTime::from_ms(100));
        let value = Bytes::from_static(b"me");
        let content = Content::Octets;
        let expiry = Expiry::AfterMs(500);
        let lock =
            Command::Set(Set { key: key("lock"), value, content, expiry, condition: Condition::Absent });
        scratch.run(&lock);
        assert_eq!(scratch.commands(), [lock]);
        assert_eq!(
            scratch.presence().collect::<Vec<_>>(),
            [KeyPresence { key: &key("lock"), existed: false, exists: true }]
        );
    }

    #[test]
    fn large_collection_is_changed_without_reading_its_elements() {
        use crate::collection::CollectionCommand;
        use crate::command::OnCollection;

        let list = key("list");
        let call = |name: &str, arguments| {
            CollectionCall::new(CollectionCommand::find(name.as_bytes()).unwrap(), arguments).unwrap()
        };
        let on = |call| Command::OnCollection(OnCollection { key: list.clone(), call });

        // This dry run stands for the group that has the list. `read` checks that it never sends more than
        // about one element.
        let mut replica = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        replica.add(&list, None, GroupTime::from_ms(1_000));
        replica.run(&on(call("rpush", (0..100).map(|byte| Bytes::from(vec![byte; 1_000])).collect())));
        let read = |replica: &DryRun, part| {
            let entry = replica.entry(&list, &part).unwrap();
            let mut sent = Vec::new();
            crate::map::put_entry(&mut sent, &entry);
            assert!(sent.len() < 1_200, "{} bytes", sent.len());
            entry
        };

        let mut scratch = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        scratch.add(&list, Some(read(&replica, ValuePart::UnlessLarge)), GroupTime::from_ms(1_000));
        let full = replica.entry(&list, &ValuePart::Full);
        let pop = on(call("lpop", Vec::new()));
        scratch.run(&pop);
        scratch.run(&pop);
        let second = read(&replica, ValuePart::DryRun(scratch.calls_on(&list))).value;
        replica.run(&pop);
        assert_eq!(replica.run(&pop), Reply::Collection(second));

        scratch.run(&Command::Delete(Delete { key: list.clone(), condition: Condition::None }));
        assert!(!scratch.is_omitted(&list));
        scratch.roll_back_to(2);
        assert!(scratch.is_omitted(&list));
        assert_eq!(scratch.commands(), [pop.clone(), pop.clone()]);
        scratch.fill(&list, full);
        assert_eq!(scratch.run(&pop), replica.run(&pop));
    }

    fn on(name: &str, command: &str, arguments: Vec<Bytes>) -> Command {
        let command = crate::collection::CollectionCommand::find(command.as_bytes()).unwrap();
        let call = CollectionCall::new(command, arguments).unwrap();
        Command::OnCollection(crate::command::OnCollection { key: key(name), call })
    }

    /// Returns a dry run in which `large` is a list of 1 MB, and `other` is absent.
    fn with_large_list() -> DryRun {
        let mut replica = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        replica.add(&key("large"), None, GroupTime::from_ms(1_000));
        replica.run(&on("large", "rpush", vec![Bytes::from(vec![0; 1_000]); 1_000]));
        assert!(matches!(replica.commands()[..], [Command::Set(_)]), "a large result can be staged");
        let mut scratch = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        scratch.add(&key("large"), replica.entry(&key("large"), &ValuePart::Full), GroupTime::from_ms(1_000));
        scratch.add(&key("other"), None, GroupTime::from_ms(1_000));
        scratch
    }

    #[test]
    fn rename_of_a_large_value_is_replayed_within_a_group() {
        let mut scratch = with_large_list();
        let rename = crate::command::Rename { from: key("large"), to: key("other"), if_absent: false };
        let commands =
            [on("large", "lpop", Vec::new()), Command::Rename(rename), on("other", "rpop", Vec::new())];
        for command in &commands {
            scratch.run(command);
        }
        assert_eq!(scratch.commands_within(|_, _| true), commands);
        assert!(matches!(scratch.commands()[..], [Command::Delete(_), Command::Set(_)]));
    }

    #[test]
    fn transaction_on_a_large_collection_commits_its_commands() {
        let mut scratch = with_large_list();
        let commands = vec![on("large", "lpop", Vec::new()), on("large", "rpop", Vec::new())];
        scratch.run(&Command::Txn(crate::command::Txn::new(Vec::new(), commands.clone())));
        assert_eq!(scratch.commands(), commands);
    }

    #[test]
    fn dry_run_commits_one_command_per_key() {
        let mut scratch = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
        for (name, expiry_time) in [("counted", Some(150)), ("gone", None), ("kept", None), ("touched", None)]
        {
            scratch.add(&key(name), Some(entry("5", expiry_time)), GroupTime::from_ms(100));
        }
        scratch.add(&key("absent"), None, GroupTime::from_ms(100));
        let condition = Condition::None;
        for _ in 0..2 {
            let incr = Incr { key: key("counted"), by: 1, init: None, ttl_ms: None, condition };
            assert!(matches!(scratch.run(&Command::Incr(incr)), Reply::Written(_)));
        }
        scratch.run(&Command::Delete(Delete { key: key("gone"), condition }));
        scratch.run(&Command::Delete(Delete { key: key("absent"), condition }));
        scratch.run(&Command::Touch(Touch { key: key("touched"), ttl_ms: 9, condition }));

        // The key had 50 ms left when it was read at time 100, and the dry run's clock is at 1,000.
        assert_eq!(
            scratch.entry(&key("counted"), &ValuePart::Full).unwrap().expiry_time,
            Some(GroupTime::from_ms(1_050))
        );
        let value = Bytes::from_static(b"7");
        let content = Content::Octets;
        let expiry = Expiry::Keep;
        let expected = [
            Command::Delete(Delete { key: key("absent"), condition }),
            Command::Set(Set { key: key("counted"), value, content, expiry, condition }),
            Command::Delete(Delete { key: key("gone"), condition }),
            Command::Touch(Touch { key: key("touched"), ttl_ms: 9, condition }),
        ];
        assert_eq!(scratch.commands(), expected);
        let done = scratch.savepoint();
        for name in ["counted", "kept"] {
            scratch.run(&Command::Delete(Delete { key: key(name), condition }));
        }
        assert_ne!(scratch.commands(), expected);
        scratch.roll_back_to(done);
        assert_eq!(scratch.commands(), expected);
        scratch.roll_back_to(0);
        assert_eq!(scratch.commands(), []);
    }
}
