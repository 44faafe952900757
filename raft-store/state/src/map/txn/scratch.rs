//! Small maps on which commands are tried before anything is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::map::frozen::Frozen;
use crate::map::{At, Entry, LifetimeTable, Lifetimes, Lookup, RecordValue, Slots, Stamp, TtlMap, ValuePart};
use crate::budget::ReplyBudget;
use crate::command::{
    Access, Command, Condition, DEADLINE_MS_MAX, Delete, Expiry, Persist, Reply, Set, Touch,
};
use quorate_base::key::Key;

impl TtlMap {
    /// Returns a map with the same head, and of the entries only those of these keys. What a transaction keeps from expiring is
    /// there too.
    pub(crate) fn with_only(&self, keys: &BTreeSet<&Key>) -> Self {
        let (head, slots) = (self.state.head.clone(), Slots::default());
        let txns = self.state.txns.as_ref().filter(|_| self.holds_keys());
        let txns = txns.map(|txns| Arc::new(txns.of_keys(keys.iter().copied())));
        let mut some = Self::from_frozen(Frozen { head, slots, txns });
        some.budget = self.budget.clone();
        let places = keys.iter().map(|key| At::of(key));
        for at in places.filter(|at| self.state.head.owned.contains(at.slot)) {
            let removed = self.state.slots.removed(at.slot);
            if removed > 0 {
                some.state.slots.note_removed(at.slot, removed);
            }
            if let Some(found) = self.state.slots.get(at.slot, at.hash, at.key) {
                some.keep(at, found.to_entry(), found.record.stamp.is_lock);
            }
        }
        some
    }

    /// Adds an entry that was read, maybe from another map.
    fn add_read(&mut self, key: &Key, entry: &Entry) {
        let head = &mut self.state.head;
        head.version = head.version.max(entry.version);
        self.keep(At::of(key), entry.clone(), false);
    }

    fn keep(&mut self, at: At<'_>, entry: Entry, is_lock: bool) {
        let Entry { value, content, version, deadline, created_ms, modified_ms, .. } = entry;
        let stamp = Stamp { version, deadline, created_ms, modified_ms, is_lock };
        self.put(at, &stamp, &content, RecordValue::Own(value), false);
    }
}

/// Entries that were read, possibly from several groups, and commands that are tried on them. All times are
/// those of one clock, which stands still.
#[derive(Debug)]
pub struct Trial {
    map: TtlMap,
    /// The keys that were added, each with its entry as it was then.
    read: BTreeMap<Key, Option<Entry>>,
    /// What was done, in order.
    done: Vec<Command>,
    /// The bytes that the commands on each key have charged to their budgets.
    charged: BTreeMap<Key, usize>,
}

impl Trial {
    /// Creates a trial without entries at this time, ms. Keys live as long as `lifetimes` says, to the millisecond: what
    /// was tried may depend on that.
    pub fn new(time_ms: u64, lifetimes: &LifetimeTable) -> Self {
        let exact = |(namespace, own): (&_, &_)| (*namespace, Lifetimes { jitter_percent: 0, ..*own });
        Self {
            map: empty(time_ms, lifetimes.iter().map(exact).collect()),
            read: BTreeMap::new(),
            done: Vec::new(),
            charged: BTreeMap::new(),
        }
    }

    /// Returns the time, ms.
    pub fn time_ms(&self) -> u64 {
        self.map.time_ms()
    }

    /// Returns the bytes of the entries, by the map's own accounting.
    pub fn bytes(&self) -> u64 {
        self.map.state.slots.bytes()
    }

    /// Returns whether a key was added.
    pub fn has(&self, key: &Key) -> bool {
        self.read.contains_key(key)
    }

    /// Adds a key as it was read at the group time `read_ms`. Its deadline keeps its distance from then.
    pub fn add(&mut self, key: &Key, mut entry: Option<Entry>, read_ms: u64) {
        if let Some(entry) = &mut entry {
            let now_ms = self.map.time_ms();
            let shifted = |time_ms: u64| now_ms.saturating_add(time_ms).saturating_sub(read_ms);
            entry.deadline = entry.deadline.map(|deadline| shifted(deadline).min(DEADLINE_MS_MAX));
            entry.modified_ms = shifted(entry.modified_ms).min(now_ms);
            entry.created_ms = shifted(entry.created_ms).min(entry.modified_ms);
            self.map.add_read(key, entry);
        }
        self.read.insert(key.clone(), entry);
    }

    /// Tries a command. All its keys must have been added.
    pub fn run(&mut self, command: &Command) -> Reply {
        self.map.budget = ReplyBudget::default();
        let reply = command.apply(None, &mut self.map);
        if self.map.budget.used_bytes() > 0 {
            for key in command.keys() {
                *self.charged.entry(key.clone()).or_default() += self.map.budget.used_bytes();
            }
        }
        if !matches!(reply, Reply::Rejected(_)) {
            match command {
                // It is logged as two commands, each about one key.
                Command::MovePart(moved) => {
                    self.done.push(moved.taking());
                    self.done.extend(moved.giving(&reply).map(|(_, give)| give));
                }
                command => self.done.push(command.clone()),
            }
        }
        reply
    }

    /// Returns what was done to each key, or `None` after a command that cannot be repeated by itself.
    fn done_to_each(&self) -> BTreeMap<&Key, Option<Vec<&Command>>> {
        use Command::{Delete, Expire, OnCollection, Persist, Set, SetBit, SetRange, Touch};
        let mut each = BTreeMap::new();
        for command in &self.done {
            let is_single = matches!(
                command,
                OnCollection(_)
                    | Expire(_)
                    | Touch(_)
                    | Persist(_)
                    | Delete(_)
                    | Set(_)
                    | SetBit(_)
                    | SetRange(_)
            );
            for (key, _) in command.uses().filter(|(_, access)| *access != Access::Reads) {
                let done = each.entry(key).or_insert_with(|| Some(Vec::new()));
                match done {
                    Some(done) if is_single => done.push(command),
                    done => *done = None,
                }
            }
        }
        each
    }

    /// Returns the number of commands that have done something so far.
    pub fn done(&self) -> usize {
        self.done.len()
    }

    /// Undoes everything but what the first `done` commands did.
    pub fn go_back(&mut self, done: usize) {
        if done == self.done.len() {
            return;
        }
        self.map = empty(self.time_ms(), self.map.lifetimes().clone());
        for (key, entry) in &self.read {
            entry.iter().for_each(|entry| self.map.add_read(key, entry));
        }
        self.charged.clear();
        let commands = std::mem::take(&mut self.done);
        for command in &commands[..done] {
            self.run(command);
        }
    }

    /// Returns the entry of a key as the commands so far leave it, with a part of its value.
    pub fn entry(&self, key: &Key, part: &ValuePart) -> Option<Entry> {
        match self.map.get_part(key, part) {
            Lookup::Hit(entry) => Some(entry),
            Lookup::Miss | Lookup::NotOwner => None,
        }
    }

    /// Returns the commands that do what was tried: one for each key that has changed, or for a large value those that
    /// have changed it.
    pub fn commands(&self) -> Vec<Command> {
        let (mut commands, done) = (Vec::new(), self.done_to_each());
        // The commands had a budget each, but share one when they are replayed as a transaction. If a replayed command
        // were rejected, only a part of the work would take effect. Keys whose commands do not fit are written whole.
        let mut budget = ReplyBudget::default();
        for (key, before) in &self.read {
            let Some(change) = self.change(key.clone(), before.as_ref()) else {
                // A delete counts also if the key is absent: somebody may be fetching it.
                let done = done.get(key).and_then(Option::as_ref).filter(|_| before.is_none());
                let deletes = |command: &&&Command| matches!(command, Command::Delete(_));
                commands.extend(done.and_then(|done| done.iter().find(deletes)).copied().cloned());
                continue;
            };
            if let Some(lock) = self.lock(key) {
                if before.is_some() {
                    commands.push(Command::Delete(Delete { key: key.clone(), condition: Condition::None }));
                }
                commands.push(lock);
                continue;
            }
            match done.get(key) {
                Some(Some(done))
                    if done.iter().map(|command| command.bytes()).sum::<usize>() < value_bytes(&change)
                        && budget.charge_growth(self.charged.get(key).copied().unwrap_or(0)).is_ok() =>
                {
                    commands.extend(done.iter().copied().cloned());
                }
                _ => commands.push(change),
            }
        }
        commands
    }

    /// Returns the command that writes a key as a lock, if it became one here. Only a write with `Condition::Absent` marks a lock.
    fn lock(&self, key: &Key) -> Option<Command> {
        let at = At::of(key);
        if !self.map.is_lock(at) {
            return None;
        }
        let Entry { value, content, deadline, .. } = self.map.stored(at)?;
        let expiry = Expiry::AfterMs(deadline?.saturating_sub(self.time_ms()));
        Some(Command::Set(Set { key: key.clone(), value, content, expiry, condition: Condition::Absent }))
    }

    fn change(&self, key: Key, before: Option<&Entry>) -> Option<Command> {
        let (at, condition) = (At::of(&key), Condition::None);
        let after = self.map.state.slots.get(at.slot, at.hash, at.key).map(|found| found.to_entry());
        if after.as_ref().map(|entry| entry.version) == before.map(|entry| entry.version) {
            return None;
        }
        let Some(Entry { value, content, deadline, .. }) = after else {
            return Some(Command::Delete(Delete { key, condition }));
        };
        let left_ms = deadline.map(|deadline| deadline.saturating_sub(self.time_ms()));
        // A deadline that stays must not move by the time until the command is applied. Otherwise a counter that is
        // changed all the time would never expire.
        let is_kept = before.is_some_and(|before| before.deadline == deadline);
        // A value that stays need not travel.
        let is_value = |before: &Entry| before.value == value && before.content == content;
        let is_same = !is_kept && before.is_some_and(is_value);
        Some(match left_ms {
            Some(ttl_ms) if is_same => Command::Touch(Touch { key, ttl_ms, condition }),
            None if is_same => Command::Persist(Persist { key, condition }),
            left_ms => {
                let moved = left_ms.map_or(Expiry::Never, Expiry::AfterMs);
                let expiry = if is_kept { Expiry::Keep } else { moved };
                Command::Set(Set { key, value, content, expiry, condition })
            }
        })
    }
}

/// Returns the bytes of the value that a command sets, or 0.
fn value_bytes(command: &Command) -> usize {
    if let Command::Set(_) = command { command.bytes() } else { 0 }
}

/// Returns a map without entries that owns all slots.
fn empty(time_ms: u64, lifetimes: LifetimeTable) -> TtlMap {
    let mut map = TtlMap::owning_all();
    map.state.head.time_ms = time_ms;
    map.set_lifetimes(lifetimes);
    map
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::{Content, Incr};

    fn entry(value: &'static str, deadline: Option<u64>) -> Entry {
        let (value, len) = (Bytes::from_static(value.as_bytes()), value.len() as u64);
        let content = Content::Octets;
        Entry { value, len, content, version: 70, deadline, created_ms: 10, modified_ms: 20 }
    }

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    #[test]
    fn what_was_tried_is_told_as_one_command_for_each_key() {
        let mut trial = Trial::new(1_000, &LifetimeTable::new());
        for (name, deadline) in [("counted", Some(150)), ("gone", None), ("kept", None), ("touched", None)] {
            trial.add(&key(name), Some(entry("5", deadline)), 100);
        }
        trial.add(&key("absent"), None, 100);
        let condition = Condition::None;
        for _ in 0..2 {
            let incr = Incr { key: key("counted"), by: 1, init: None, condition };
            assert!(matches!(trial.run(&Command::Incr(incr)), Reply::Written(_)));
        }
        trial.run(&Command::Delete(Delete { key: key("gone"), condition }));
        trial.run(&Command::Delete(Delete { key: key("absent"), condition }));
        trial.run(&Command::Touch(Touch { key: key("touched"), ttl_ms: 9, condition }));
        assert_eq!(trial.entry(&key("counted"), &ValuePart::Whole).unwrap().deadline, Some(1_050));
        let (value, content, expiry) = (Bytes::from_static(b"7"), Content::Octets, Expiry::Keep);
        let expected = [
            Command::Delete(Delete { key: key("absent"), condition }),
            Command::Set(Set { key: key("counted"), value, content, expiry, condition }),
            Command::Delete(Delete { key: key("gone"), condition }),
            Command::Touch(Touch { key: key("touched"), ttl_ms: 9, condition }),
        ];
        assert_eq!(trial.commands(), expected);
        let done = trial.done();
        for name in ["counted", "kept"] {
            trial.run(&Command::Delete(Delete { key: key(name), condition }));
        }
        assert_ne!(trial.commands(), expected);
        trial.go_back(done);
        assert_eq!(trial.commands(), expected);
        trial.go_back(0);
        assert_eq!(trial.commands(), []);
    }
}
