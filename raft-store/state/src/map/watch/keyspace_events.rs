//! What happens to keys, in the order of the log and under the names that Redis has for it.
//!
//! A map notes this only if somebody wants to know. It is not part of the replicated state.

use crate::map::{At, TtlMap};
use crate::collection::{CollectionCall, CollectionKind};
use crate::command::{Command, Content, Expiry, Set, SetRange};
use quorate_base::key::Key;

/// Something that happened to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key.
    pub key: Key,
    /// The class of the event.
    pub class: EventClass,
    /// Redis's name for the event, such as `set` or `expired`.
    pub name: &'static str,
}

/// The classes of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventClass {
    /// What can happen to every key, such as `del` and `expire`.
    Generic,
    /// A string was changed.
    Plain,
    /// A collection of this type was changed.
    Collection(CollectionKind),
    /// The key has expired.
    Expired,
    /// The key made room.
    Evicted,
    /// There was no such key before.
    New,
}

impl EventClass {
    /// Returns the letter that stands for the class in Redis's `notify-keyspace-events`.
    pub fn letter(self) -> char {
        match self {
            Self::Generic => 'g',
            Self::Plain => '$',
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
    /// Notes from now on what happens to keys, or does so no longer.
    pub fn note_events(&mut self, is_wanted: bool) {
        if is_wanted != self.events.is_some() {
            self.events = is_wanted.then(Vec::new);
        }
    }

    /// Returns what has happened since the last call.
    pub fn take_events(&mut self) -> Vec<KeyEvent> {
        self.events.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Notes an event, if that is wanted.
    pub(crate) fn happened(&mut self, at: At<'_>, class: EventClass, name: &'static str) {
        if let Some(events) = &mut self.events {
            events.push(KeyEvent { key: at.key.to_key(), class, name });
        }
    }

    /// Notes what a command did that was carried out when the map had the version `before`.
    pub(crate) fn note_command(&mut self, command: &Command, before: u64) {
        if self.events.is_none() || self.version() == before {
            return;
        }
        let generic = EventClass::Generic;
        match command {
            Command::Set(set) => self.note_set(set),
            Command::Append(append) => self.happened(At::of(&append.key), EventClass::Plain, "append"),
            Command::SetRange(range) if range.offset == SetRange::AT_END => {
                self.happened(At::of(&range.key), EventClass::Plain, "append");
            }
            Command::SetRange(range) => self.happened(At::of(&range.key), EventClass::Plain, "setrange"),
            Command::SetBit(bit) => self.happened(At::of(&bit.key), EventClass::Plain, "setbit"),
            Command::Incr(incr) => self.happened(At::of(&incr.key), EventClass::Plain, "incrby"),
            Command::IncrFloat(incr) => self.happened(At::of(&incr.key), EventClass::Plain, "incrbyfloat"),
            Command::Delete(delete) => self.happened(At::of(&delete.key), generic, "del"),
            Command::Expire(expire) => self.note_unless_gone(&expire.key, generic, "expire"),
            Command::Touch(touch) => self.note_unless_gone(&touch.key, generic, "expire"),
            Command::Persist(persist) => self.happened(At::of(&persist.key), generic, "persist"),
            Command::Rename(rename) => {
                self.happened(At::of(&rename.from), generic, "rename_from");
                self.happened(At::of(&rename.to), generic, "rename_to");
            }
            Command::Copy(copy) => self.happened(At::of(&copy.to), generic, "copy_to"),
            Command::OnCollection(on) => {
                let class = EventClass::Collection(on.call.command.kind());
                if let Some(name) = name_of(&on.call) {
                    self.happened(At::of(&on.key), class, name);
                }
                if self.visible(At::of(&on.key)).is_none() {
                    self.happened(At::of(&on.key), generic, "del");
                }
            }
            // These are about the group, or made of other commands.
            _ => {}
        }
    }

    fn note_set(&mut self, set: &Set) {
        self.note_content(At::of(&set.key), &set.content);
        if matches!(set.expiry, Expiry::AfterMs(_) | Expiry::AboutMs(_)) {
            self.happened(At::of(&set.key), EventClass::Generic, "expire");
        }
    }

    /// Notes that a key was given a whole new value.
    pub(crate) fn note_content(&mut self, at: At<'_>, content: &Content) {
        let Content::Collection(collection) = content else {
            return self.happened(at, EventClass::Plain, "set");
        };
        let name = match collection.kind() {
            CollectionKind::Hash => "hset",
            CollectionKind::List => "rpush",
            CollectionKind::Set => "sadd",
            CollectionKind::SortedSet => "zadd",
            CollectionKind::Stream => "xadd",
        };
        self.happened(at, EventClass::Collection(collection.kind()), name);
    }

    fn note_unless_gone(&mut self, key: &Key, class: EventClass, name: &'static str) {
        let name = if self.visible(At::of(key)).is_some() { name } else { "del" };
        self.happened(At::of(key), class, name);
    }
}

/// Returns Redis's name for what a command on a collection does, if others may want to know of it.
fn name_of(call: &CollectionCall) -> Option<&'static str> {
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
    use crate::command::{Condition, Delete, Expire, ExpireOnly, OnCollection};

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    fn set(name: &str, expiry: Expiry) -> Command {
        let (key, value, content) = (key(name), Bytes::from_static(b"v"), Content::Octets);
        Command::Set(Set { key, value, content, expiry, condition: Condition::None })
    }

    fn on_list(name: &'static str, arguments: &[&'static str]) -> Command {
        let command = crate::collection::CollectionCommand::find(name.as_bytes()).unwrap();
        let arguments = arguments.iter().map(|word| Bytes::from_static(word.as_bytes())).collect();
        Command::OnCollection(OnCollection { key: key("l"), call: CollectionCall { command, arguments } })
    }

    fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<String> {
        map.apply(&packed(time_ms, time_ms, commands)).unwrap();
        let shown = |event: KeyEvent| {
            format!("{}:{} {}", event.class.letter(), event.name, event.key.user_key().escape_ascii())
        };
        map.take_events().into_iter().map(shown).collect()
    }

    #[test]
    fn events_tell_what_happened_and_nothing_else() {
        let mut map = TtlMap::owning_all();
        assert!(apply(&mut map, 1, &[set("a", Expiry::Never)]).is_empty(), "nobody wants to know");
        map.note_events(true);
        assert_eq!(apply(&mut map, 2, &[set("a", Expiry::Never)]), ["$:set a"]);
        assert_eq!(apply(&mut map, 3, &[set("b", Expiry::AfterMs(5))]), ["n:new b", "$:set b", "g:expire b"]);
        let delete = |name| Command::Delete(Delete { key: key(name), condition: Condition::None });
        assert_eq!(apply(&mut map, 4, &[delete("a"), delete("a")]), ["g:del a"]);
        assert_eq!(apply(&mut map, 9, &[]), ["x:expired b"]);
        assert_eq!(apply(&mut map, 10, &[on_list("rpush", &["x"])]), ["n:new l", "l:rpush l"]);
        assert_eq!(apply(&mut map, 11, &[on_list("lpop", &[])]), ["l:lpop l", "g:del l"]);
        assert!(apply(&mut map, 12, &[on_list("lpop", &[])]).is_empty());
        let expire = Command::Expire(Expire { key: key("c"), ttl_ms: 0, only: ExpireOnly::Always });
        assert_eq!(
            apply(&mut map, 13, &[set("c", Expiry::Never), expire]),
            ["n:new c", "$:set c", "g:del c"]
        );
    }
}
