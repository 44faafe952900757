//! Keyspace events, in log order and with Redis's event names, for `notify-keyspace-events`.
//!
//! The map records the events only when they are enabled, and the replica takes them after it has applied a
//! log entry. They are not replicated state.
//!
//! Scripts need special handling. A script runs as a *dry run* on a copy of its keys, and its commit may
//! write only the resulting values, which would emit the wrong events. The commit therefore *carries* the
//! events of the dry run in `Notify` commands, and those replace the events of its own writes.

use std::borrow::Cow;
use std::collections::BTreeSet;

use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_primitives::limits::CARRIED_EVENTS_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::collection::CollectionKind;
use crate::command::{Command, Content, Expiry, Notify, Set, SetRange};
use crate::map::{KeyLocation, KeyRef, KeyView};

/// A keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key that the keyspace event is about.
    pub key: Key,
    /// The class of the event.
    pub class: EventClass,
    /// Redis's name for the event, such as `set` or `expired`.
    pub name: Cow<'static, str>,
}

impl KeyEvent {
    /// Returns about how many bytes the event takes in memory.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.as_bytes().len()
    }
}

/// The event classes of `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventClass {
    /// A type-independent event, such as `del` or `expire`.
    Generic,
    /// A string was changed.
    String,
    /// A collection of this type was changed.
    Collection(CollectionKind),
    /// The key has expired.
    Expired,
    /// The key was evicted.
    Evicted,
    /// The key was created.
    New,
}

impl EventClass {
    /// Returns the class's flag character in Redis's `notify-keyspace-events`.
    pub fn letter(self) -> char {
        match self {
            Self::Generic => 'g',
            Self::String => '$',
            Self::Collection(CollectionKind::List) => 'l',
            Self::Collection(CollectionKind::Set) => 's',
            Self::Collection(CollectionKind::Hash) => 'h',
            Self::Collection(CollectionKind::SortedSet) => 'z',
            Self::Collection(CollectionKind::Stream) => 't',
            Self::Expired => 'x',
            Self::Evicted => 'e',
            Self::New => 'n',
        }
    }
}

/// The events that have not been taken yet, if recording is enabled.
#[derive(Debug, Default)]
pub struct KeyEvents(Option<Vec<KeyEvent>>);

impl KeyEvents {
    /// Enables or disables recording.
    pub fn enable(&mut self, is_enabled: bool) {
        if is_enabled != self.is_enabled() {
            self.0 = is_enabled.then(Vec::new);
        }
    }

    /// Returns the events recorded since the last call.
    pub fn take(&mut self) -> Vec<KeyEvent> {
        self.0.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn emit<'k>(&mut self, key: impl Into<KeyRef<'k>>, class: EventClass, name: &'static str) {
        let Some(events) = &mut self.0 else { return };

        // Clients do not see the meta group's internal keys, so those have no events.
        let key: KeyRef<'_> = key.into();
        if key.namespace & IDEMPOTENCY_RECORDS == 0 {
            events.push(KeyEvent { key: key.to_key(), class, name: name.into() });
        }
    }

    /// Returns the events that have not been taken yet.
    pub(crate) fn recorded(&self) -> &[KeyEvent] {
        self.0.as_deref().unwrap_or_default()
    }

    pub(crate) fn extend(&mut self, more: Vec<KeyEvent>) {
        if let Some(events) = &mut self.0 {
            events.extend(more);
        }
    }

    /// The events from index `first` on are those of deleting a key and adding elements to it again, as
    /// `SORT … STORE` does. Replaces them with one event that has this name.
    pub(crate) fn merge_store(&mut self, first: usize, name: &'static str) {
        let Some(events) = &mut self.0 else { return };
        let Some([oldest, .., last]) = events.get(first..) else { return };
        // Keep the first event only if it is `new`. A key that existed before gets neither a `del` nor a
        // `new` event.
        let kept = first + usize::from(oldest.class == EventClass::New);
        let stored = KeyEvent { name: name.into(), ..last.clone() };
        events.truncate(kept);
        events.push(stored);
    }

    /// Appends the events of a dry run to the commands that commit it, unless they are too many. Those
    /// commands write resulting values, so their own events would have the wrong names.
    ///
    /// The `omitted` keys are large collections that the dry run did not load. The commands on them run
    /// only at the commit, and emit their own events.
    pub(crate) fn carry_with(&self, commands: &mut Vec<Command>, omitted: &BTreeSet<Key>) {
        let Some(events) = &self.0 else { return };
        if events.iter().map(KeyEvent::bytes).sum::<usize>() > CARRIED_EVENTS_BYTES_MAX {
            return;
        }
        let notify = |run: &[KeyEvent]| Notify {
            key: run[0].key.clone(),
            events: run.iter().map(|event| (event.class, event.name.clone())).collect(),
        };
        let mut carried: Vec<Notify> = events.chunk_by(|one, next| one.key == next.key).map(notify).collect();
        carried.retain(|notify| !omitted.contains(&notify.key));
        // Some changes, such as `XACK`, have no event, and writing their result must not emit one.
        let named: BTreeSet<&Key> = events.iter().map(|event| &event.key).collect();
        for command in commands.iter() {
            if let Command::Set(set) = command
                && !named.contains(&set.key)
            {
                carried.push(Notify { key: set.key.clone(), events: Vec::new() });
            }
        }
        commands.extend(carried.into_iter().map(Command::Notify));
    }

    /// Replaces the events of a transaction, which start at index `first`, with those that its commands
    /// carry.
    pub(crate) fn replace_with_carried(&mut self, first: usize, commands: &[Command]) {
        let Some(events) = &mut self.0 else { return };
        let carried = commands.iter().filter_map(|command| match command {
            Command::Notify(notify) => Some(notify),
            _ => None,
        });
        let named: BTreeSet<&Key> = carried.clone().map(|notify| &notify.key).collect();
        let own = events.split_off(first);
        events.extend(own.into_iter().filter(|event| !named.contains(&event.key)));
        for notify in carried {
            for (class, name) in &notify.events {
                events.push(KeyEvent { key: notify.key.detached(), class: *class, name: name.clone() });
            }
        }
    }

    /// Records the events of a command that changed the map. `keys` is the state after it.
    pub(crate) fn emit_command(&mut self, command: &Command, keys: KeyView<'_>) {
        let generic = EventClass::Generic;
        match command {
            Command::Set(set) => self.emit_set(set, keys),
            Command::CompareAndSet(compare) => self.emit_set(&compare.set, keys),
            Command::CompareAndDelete(delete) => self.emit(&delete.key, generic, "del"),
            Command::Append(append) => self.emit(&append.key, EventClass::String, "append"),
            Command::SetRange(range) if range.offset == SetRange::AT_END => {
                self.emit(&range.key, EventClass::String, "append");
            }
            Command::SetRange(range) => self.emit(&range.key, EventClass::String, "setrange"),
            Command::SetBit(bit) => self.emit(&bit.key, EventClass::String, "setbit"),
            Command::EditBitFields(edit) => self.emit(&edit.key, EventClass::String, "setbit"),
            Command::BitOp(op) if keys.visible(KeyLocation::of(&op.to)).is_none() => {
                self.emit(&op.to, generic, "del")
            }
            Command::BitOp(op) => self.emit(&op.to, EventClass::String, "set"),
            Command::PfAdd(add) => self.emit(&add.key, EventClass::String, "pfadd"),
            Command::PfMerge(merge) => self.emit(&merge.to, EventClass::String, "pfadd"),
            Command::Incr(incr) => self.emit(&incr.key, EventClass::String, "incrby"),
            Command::IncrFloat(incr) => self.emit(&incr.key, EventClass::String, "incrbyfloat"),

            Command::Delete(delete) => self.emit(&delete.key, generic, "del"),
            Command::Expire(expire) => self.emit_or_del(&expire.key, "expire", keys),
            Command::ExpireAt(expire) => self.emit_or_del(&expire.key, "expire", keys),
            Command::Touch(touch) => self.emit_or_del(&touch.key, "expire", keys),
            Command::Persist(persist) => self.emit(&persist.key, generic, "persist"),

            // Only `MOVE` renames a key into another namespace.
            Command::Rename(rename) if rename.from.namespace() != rename.to.namespace() => {
                self.emit(&rename.from, generic, "move_from");
                self.emit(&rename.to, generic, "move_to");
            }
            Command::Rename(rename) => {
                self.emit(&rename.from, generic, "rename_from");
                self.emit(&rename.to, generic, "rename_to");
            }
            Command::Copy(copy) => self.emit(&copy.to, generic, "copy_to"),

            Command::Store(store) if keys.visible(KeyLocation::of(&store.to)).is_some() => {
                self.emit(&store.to, EventClass::Collection(store.query.kind()), store.query.name());
            }
            Command::Store(store) => self.emit(&store.to, generic, "del"),
            Command::OnCollection(on) => {
                let class = EventClass::Collection(on.call.command.kind());
                for name in on.call.at(keys.keyspace.time_ms(), keys.keyspace.wall_ms()).events() {
                    self.emit(&on.key, class, name);
                }
                if keys.visible(KeyLocation::of(&on.key)).is_none() {
                    self.emit(&on.key, generic, "del");
                }
            }

            // The other commands affect the group itself, or consist of nested commands.
            _ => {}
        }
    }

    fn emit_set(&mut self, set: &Set, keys: KeyView<'_>) {
        if set.expiry.has_passed(keys.keyspace.wall_ms()) {
            return self.emit(&set.key, EventClass::Generic, "del");
        }
        self.emit_write(&set.key, &set.content);
        if matches!(set.expiry, Expiry::AfterMs(_) | Expiry::JitteredMs(_) | Expiry::AtMs(_)) {
            self.emit(&set.key, EventClass::Generic, "expire");
        }
    }

    fn emit_write(&mut self, key: &Key, content: &Content) {
        let Content::Collection(collection) = content else {
            return self.emit(key, EventClass::String, "set");
        };
        let name = match collection.kind() {
            CollectionKind::Hash => "hset",
            CollectionKind::List => "rpush",
            CollectionKind::Set => "sadd",
            CollectionKind::SortedSet => "zadd",
            CollectionKind::Stream => "xadd",
        };
        self.emit(key, EventClass::Collection(collection.kind()), name);
    }

    fn emit_or_del(&mut self, key: &Key, name: &'static str, keys: KeyView<'_>) {
        let name = if keys.visible(KeyLocation::of(key)).is_some() { name } else { "del" };
        self.emit(key, EventClass::Generic, name);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_primitives::time::{GroupTime, UnixTime};

    use super::*;
    use crate::collection::CollectionCall;
    use crate::command::arbitrary::packed;
    use crate::command::{Condition, Delete, Expire, ExpireCondition, OnCollection};
    use crate::map::TtlMap;

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    fn set(name: &str, expiry: Expiry) -> Command {
        let key = key(name);
        let value = Bytes::from_static(b"v");
        let content = Content::Octets;
        Command::Set(Set { key, value, content, expiry, condition: Condition::None })
    }

    /// Returns a collection command on the key `l`. Some tests use that key for a hash.
    fn on_list(name: &'static str, arguments: &[&'static str]) -> Command {
        let command = crate::collection::CollectionCommand::find(name.as_bytes()).unwrap();
        let arguments = arguments.iter().map(|argument| Bytes::from_static(argument.as_bytes())).collect();
        Command::OnCollection(OnCollection { key: key("l"), call: CollectionCall { command, arguments } })
    }

    /// Applies a log entry, and returns its events as `class:name key`. The class is Redis's letter for it.
    fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<String> {
        map.apply(&packed(time_ms, time_ms, commands)).unwrap();
        let format_event = |event: KeyEvent| {
            format!("{}:{} {}", event.class.letter(), event.name, event.key.user_key().escape_ascii())
        };
        map.events().take().into_iter().map(format_event).collect()
    }

    #[test]
    fn unix_time_that_has_passed_emits_a_deletion() {
        let mut map = TtlMap::owning_all();
        map.events().enable(true);

        apply(&mut map, 1000, &[set("k", Expiry::Never), on_list("hset", &["a", "1", "b", "2"])]);
        assert_eq!(apply(&mut map, 1000, &[set("k", Expiry::AtMs(UnixTime::from_ms(1000)))]), ["g:del k"]);
        assert_eq!(apply(&mut map, 1000, &[set("k", Expiry::AtMs(UnixTime::from_ms(1000)))]), [""; 0]);

        // With `@`, the expiry is a Unix time in ms. The wall clock is at 1,000.
        let expire_field = |at| on_list("hexpire", &[at, "always", "a"]);
        assert_eq!(apply(&mut map, 1000, &[expire_field("@1001")]), ["h:hexpire l"]);
        assert_eq!(apply(&mut map, 1000, &[expire_field("@1000")]), ["h:hdel l"]);
    }

    #[test]
    fn commit_of_a_dry_run_emits_its_events_directly_or_from_write_intents() {
        use crate::command::{Finish, Prepare, Rename, Txn, TxnId};
        use crate::map::{DryRun, TtlPolicies};

        let mut scratch = DryRun::new(GroupTime::from_ms(1), &TtlPolicies::new());
        scratch.record_events(true);
        for name in ["l", "m"] {
            scratch.add(&key(name), None, GroupTime::from_ms(1));
        }
        scratch.run(&on_list("lpush", &["x"]));
        let savepoint = scratch.savepoint();
        scratch.run(&on_list("lpop", &[]));
        scratch.roll_back_to(savepoint);
        scratch.run(&Command::Rename(Rename { from: key("l"), to: key("m"), if_absent: false }));
        let txn = Txn::new(Vec::new(), scratch.commands());
        let expected = ["n:new l", "l:lpush l", "n:new m", "g:rename_from l", "g:rename_to m"];
        let recording = || {
            let mut map = TtlMap::owning_all();
            map.events().enable(true);
            map
        };
        assert_eq!(apply(&mut recording(), 1, &[Command::Txn(txn.clone())]), expected);
        for commits in [false, true] {
            let mut map = recording();
            let id = TxnId(1);
            let prepare = Prepare::lock(id, txn.clone());
            assert!(apply(&mut map, 1, &[Command::Prepare(prepare)]).is_empty());
            let events = apply(&mut map, 2, &[Command::Finish(Finish { id, commits })]);
            assert_eq!(events, if commits { &expected[..] } else { &expected[..0] });
        }
    }

    #[test]
    fn rotating_a_list_of_one_element_does_not_delete_the_key() {
        use crate::collection::CollectionCommand;
        use crate::command::{MoveElement, PushCommand};

        let find = |name: &str| CollectionCommand::find(name.as_bytes()).unwrap();
        let pop = CollectionCall { command: find("rpop"), arguments: Vec::new() };
        let rotate = MoveElement { from: key("l"), pop, to: key("l"), push: PushCommand(find("lpush")) };
        let mut map = TtlMap::owning_all();
        map.events().enable(true);
        apply(&mut map, 1, &[on_list("rpush", &["x"])]);
        assert_eq!(apply(&mut map, 2, &[Command::MoveElement(rotate)]), ["l:lpush l", "l:rpop l"]);
    }

    #[test]
    fn field_expiry_events_depend_on_the_expiry() {
        let mut map = TtlMap::owning_all();
        apply(&mut map, 1, &[on_list("hset", &["a", "1", "b", "1", "c", "1"])]);
        map.events().enable(true);
        let cases: [(&str, &[&str], &[&str]); 7] = [
            ("hsetex", &["persist", "always", "a", "2"], &["h:hset l"]),
            ("hsetex", &["900", "always", "a", "3"], &["h:hset l", "h:hexpire l"]),
            ("hgetex", &["persist", "a"], &["h:hpersist l"]),
            ("hexpire", &["900", "always", "a"], &["h:hexpire l"]),
            ("hexpire", &["0", "always", "a"], &["h:hdel l"]),
            ("hsetex", &["0", "always", "b", "2"], &["h:hset l", "h:hdel l"]),
            ("hgetdel", &["c"], &["h:hdel l", "g:del l"]),
        ];
        for (index, (name, arguments, expected)) in (2..).zip(cases) {
            assert_eq!(apply(&mut map, index, &[on_list(name, arguments)]), expected, "{name} {arguments:?}");
        }
    }

    #[test]
    fn events_are_emitted_only_for_changes() {
        let mut map = TtlMap::owning_all();
        assert!(apply(&mut map, 1, &[set("a", Expiry::Never)]).is_empty(), "events are disabled");
        map.events().enable(true);
        assert_eq!(apply(&mut map, 2, &[set("a", Expiry::Never)]), ["$:set a"]);
        assert_eq!(apply(&mut map, 3, &[set("b", Expiry::AfterMs(5))]), ["n:new b", "$:set b", "g:expire b"]);
        let delete = |name| Command::Delete(Delete { key: key(name), condition: Condition::None });
        assert_eq!(apply(&mut map, 4, &[delete("a"), delete("a")]), ["g:del a"]);
        assert_eq!(apply(&mut map, 9, &[]), ["x:expired b"]);
        assert_eq!(apply(&mut map, 10, &[on_list("rpush", &["x"])]), ["n:new l", "l:rpush l"]);
        assert_eq!(apply(&mut map, 11, &[on_list("lpop", &[])]), ["l:lpop l", "g:del l"]);
        assert!(apply(&mut map, 12, &[on_list("lpop", &[])]).is_empty());
        let expire = Command::Expire(Expire { key: key("c"), ttl_ms: 0, only: ExpireCondition::Always });
        assert_eq!(
            apply(&mut map, 13, &[set("c", Expiry::Never), expire]),
            ["n:new c", "$:set c", "g:del c"]
        );
    }
}
