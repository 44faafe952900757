//! Keyspace events, in log order and with Redis's event names.
//!
//! The map records them only when they are enabled. They are not replicated state.

use quorate_base::key::Key;

use crate::collection::{CollectionCall, CollectionKind};
use crate::command::{Command, Content, Expiry, Set, SetRange};
use crate::map::{KeyLocation, KeyRef, KeyView};

/// A keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key that the keyspace event is about.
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
        if let Some(events) = &mut self.0 {
            events.push(KeyEvent { key: KeyRef::to_key(key.into()), class, name });
        }
    }

    /// Records the events of a command that changed the map. `keys` is the state after it.
    pub(crate) fn emit_command(&mut self, command: &Command, keys: KeyView<'_>) {
        let generic = EventClass::Generic;
        match command {
            Command::Set(set) => self.emit_set(set),
            Command::Append(append) => self.emit(&append.key, EventClass::String, "append"),
            Command::SetRange(range) if range.offset == SetRange::AT_END => {
                self.emit(&range.key, EventClass::String, "append");
            }
            Command::SetRange(range) => self.emit(&range.key, EventClass::String, "setrange"),
            Command::SetBit(bit) => self.emit(&bit.key, EventClass::String, "setbit"),
            Command::Incr(incr) => self.emit(&incr.key, EventClass::String, "incrby"),
            Command::IncrFloat(incr) => self.emit(&incr.key, EventClass::String, "incrbyfloat"),
            Command::Delete(delete) => self.emit(&delete.key, generic, "del"),
            Command::Expire(expire) => self.emit_or_del(&expire.key, "expire", keys),
            Command::Touch(touch) => self.emit_or_del(&touch.key, "expire", keys),
            Command::Persist(persist) => self.emit(&persist.key, generic, "persist"),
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
                if let Some(name) = event_name(&on.call) {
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

    fn emit_set(&mut self, set: &Set) {
        self.emit_write(&set.key, &set.content);
        if matches!(set.expiry, Expiry::AfterMs(_) | Expiry::JitteredMs(_)) {
            self.emit(&set.key, EventClass::Generic, "expire");
        }
    }

    pub(crate) fn emit_write(&mut self, key: &Key, content: &Content) {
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
    use crate::map::TtlMap;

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
        map.events().take().into_iter().map(format_event).collect()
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
