//! Keyspace events, in log order and with Redis's event names.
//!
//! The map records them only when they are enabled. They are not replicated state.

use quorate_base::key::Key;

use crate::collection::{CollectionCall, CollectionKind};
use crate::command::{Command, Content, Expiry, Set, SetRange};
use crate::map::{KeyLocation, TtlMap};

/// A keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key.
    pub key: Key,
    /// The class of the event.
    pub class: EventClass,
    /// Redis's name for the event, such as `set` or `expired`.
    pub name: &'static str,
}

/// The event classes of `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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

impl TtlMap {
    /// Enables or disables the recording of keyspace events.
    pub fn enable_events(&mut self, is_enabled: bool) {
        if is_enabled != self.events.is_some() {
            self.events = is_enabled.then(Vec::new);
        }
    }

    /// Returns the events recorded since the last call.
    pub fn take_events(&mut self) -> Vec<KeyEvent> {
        self.events.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Records an event, if recording is enabled.
    pub(crate) fn emit_event(&mut self, at: KeyLocation<'_>, class: EventClass, name: &'static str) {
        if let Some(events) = &mut self.events {
            events.push(KeyEvent { key: at.key.to_key(), class, name });
        }
    }

    /// Records the events of a command that was applied when the map had version `before`.
    pub(crate) fn emit_command_events(&mut self, command: &Command, before: u64) {
        if self.events.is_none() || self.version() == before {
            return;
        }
        let generic = EventClass::Generic;
        match command {
            Command::Set(set) => self.emit_set_events(set),
            Command::Append(append) => {
                self.emit_event(KeyLocation::of(&append.key), EventClass::String, "append")
            }
            Command::SetRange(range) if range.offset == SetRange::AT_END => {
                self.emit_event(KeyLocation::of(&range.key), EventClass::String, "append");
            }
            Command::SetRange(range) => {
                self.emit_event(KeyLocation::of(&range.key), EventClass::String, "setrange")
            }
            Command::SetBit(bit) => self.emit_event(KeyLocation::of(&bit.key), EventClass::String, "setbit"),
            Command::Incr(incr) => self.emit_event(KeyLocation::of(&incr.key), EventClass::String, "incrby"),
            Command::IncrFloat(incr) => {
                self.emit_event(KeyLocation::of(&incr.key), EventClass::String, "incrbyfloat")
            }
            Command::Delete(delete) => self.emit_event(KeyLocation::of(&delete.key), generic, "del"),
            Command::Expire(expire) => self.emit_event_or_del(&expire.key, generic, "expire"),
            Command::Touch(touch) => self.emit_event_or_del(&touch.key, generic, "expire"),
            Command::Persist(persist) => self.emit_event(KeyLocation::of(&persist.key), generic, "persist"),
            Command::Rename(rename) => {
                self.emit_event(KeyLocation::of(&rename.from), generic, "rename_from");
                self.emit_event(KeyLocation::of(&rename.to), generic, "rename_to");
            }
            Command::Copy(copy) => self.emit_event(KeyLocation::of(&copy.to), generic, "copy_to"),
            Command::OnCollection(on) => {
                let class = EventClass::Collection(on.call.command.kind());
                if let Some(name) = event_name(&on.call) {
                    self.emit_event(KeyLocation::of(&on.key), class, name);
                }
                if self.visible(KeyLocation::of(&on.key)).is_none() {
                    self.emit_event(KeyLocation::of(&on.key), generic, "del");
                }
            }
            // The other commands affect the group itself, or consist of nested commands.
            _ => {}
        }
    }

    fn emit_set_events(&mut self, set: &Set) {
        self.emit_write_event(KeyLocation::of(&set.key), &set.content);
        if matches!(set.expiry, Expiry::AfterMs(_) | Expiry::JitteredMs(_)) {
            self.emit_event(KeyLocation::of(&set.key), EventClass::Generic, "expire");
        }
    }

    /// Records the event for replacing a key's entire value.
    pub(crate) fn emit_write_event(&mut self, at: KeyLocation<'_>, content: &Content) {
        let Content::Collection(collection) = content else {
            return self.emit_event(at, EventClass::String, "set");
        };
        let name = match collection.kind() {
            CollectionKind::Hash => "hset",
            CollectionKind::List => "rpush",
            CollectionKind::Set => "sadd",
            CollectionKind::SortedSet => "zadd",
            CollectionKind::Stream => "xadd",
        };
        self.emit_event(at, EventClass::Collection(collection.kind()), name);
    }

    fn emit_event_or_del(&mut self, key: &Key, class: EventClass, name: &'static str) {
        let name = if self.visible(KeyLocation::of(key)).is_some() { name } else { "del" };
        self.emit_event(KeyLocation::of(key), class, name);
    }
}

/// Returns Redis's event name for a collection command, or `None` if it emits no event.
fn event_name(call: &CollectionCall) -> Option<&'static str> {
    Some(match call.command.name {
        "hmset" | "hsetnx" => "hset",
        "lpushx" => "lpush",
        "rpushx" => "rpush",
        "zincrby" => "zincr",
        "xreadgroup" | "xclaim" | "xautoclaim" | "xack" => return None,
        "xgroup" => match &call.arguments.first()?.to_ascii_lowercase()[..] {
            b"create" => "xgroup-create",
            b"createconsumer" => "xgroup-createconsumer",
            b"delconsumer" => "xgroup-delconsumer",
            b"destroy" => "xgroup-destroy",
            _ => "xgroup-setid",
        },
        name => name,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Condition, Delete, Expire, ExpireCondition, OnCollection};

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    fn set(name: &str, expiry: Expiry) -> Command {
        let (key, value, content) = (key(name), Bytes::from_static(b"v"), Content::Octets);
        Command::Set(Set { key, value, content, expiry, condition: Condition::None })
    }

    fn on_list(name: &'static str, arguments: &[&'static str]) -> Command {
        let command = crate::collection::CollectionCommand::find(name.as_bytes()).unwrap();
        let arguments = arguments.iter().map(|argument| Bytes::from_static(argument.as_bytes())).collect();
        Command::OnCollection(OnCollection { key: key("l"), call: CollectionCall { command, arguments } })
    }

    fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<String> {
        map.apply(&packed(time_ms, time_ms, commands)).unwrap();
        let format_event = |event: KeyEvent| {
            format!("{}:{} {}", event.class.letter(), event.name, event.key.user_key().escape_ascii())
        };
        map.take_events().into_iter().map(format_event).collect()
    }

    #[test]
    fn events_are_emitted_only_for_changes() {
        let mut map = TtlMap::owning_all();
        assert!(apply(&mut map, 1, &[set("a", Expiry::Never)]).is_empty(), "events are disabled");
        map.enable_events(true);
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
