//! The model against which the Redis workloads' histories are checked: one sequential Redis server, with
//! Quorate's tags and fill leases (the exclusive right to fetch a missing key) as the documentation
//! describes them. It shares no code with the product.
//!
//! The model has the keys of one test *round*: a few pipelines on keys that no other round uses.
//!
//! It has no clock, so a key with a TTL may disappear at any point. A *tag* is a label by which keys are
//! invalidated at once, and each round has one.

use std::collections::{BTreeMap, VecDeque};

use quorate_test_resp::Value;

use super::command::{Command, KEYS, KeyId, STRINGS, key_name};

/// The deviations from a healthy server that are allowed in a test round.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rules {
    pub(super) round: usize,
    /// Commands may fail, and connections may close.
    pub(super) has_faults: bool,
    /// Commands may be refused for lack of memory, and whatever has a TTL may be evicted.
    pub(super) is_full: bool,
    /// The groups' times may jump, which ends even long TTLs.
    pub(super) has_clock_jumps: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Lease {
    /// No client holds a fill lease, and no absence is cached.
    #[default]
    Free,
    /// The absence of the key is cached, so no lease is granted.
    Absent,
    /// The token is `None` if its reply was lost.
    Granted {
        token: Option<i64>,
        /// Whether the tag was invalidated after the grant, in which case the fill is refused.
        is_tag_invalidated: bool,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Entry {
    string: Option<String>,
    list: VecDeque<String>,
    has_ttl: bool,
    is_tagged: bool,
    lease: Lease,
}

impl Entry {
    fn of(value: &str) -> Self {
        Self { string: Some(value.to_owned()), ..Self::default() }
    }
}

/// The state of the key that a connection watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Watch {
    Unchanged(KeyId),
    Changed,
}

/// The keys of one round, and the watches on them by connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Store {
    entries: [Entry; KEYS],
    watches: BTreeMap<usize, Watch>,
}

impl Store {
    /// Returns the state after a command, or `None` if the command cannot have this reply. If the reply was
    /// lost, any result is accepted.
    pub(super) fn step(
        &self,
        connection: usize,
        command: &Command,
        reply: Option<&Value>,
        rules: Rules,
    ) -> Option<Self> {
        let mut next = self.clone();
        match command {
            Command::Watch(key) => drop(next.watches.insert(connection, Watch::Unchanged(*key))),
            Command::Exec(_) => {
                let is_aborted = reply == Some(&Value::Null);
                match next.watches.remove(&connection) {
                    Some(Watch::Changed) => return is_aborted.then_some(next),
                    // As documented, a missing key may count as changed because of another key in its slot.
                    Some(Watch::Unchanged(key)) if is_aborted => {
                        return self.entries[key].string.is_none().then_some(next);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        let expected = next.apply(command, reply, rules.round);
        reply.is_none_or(|reply| *reply == expected).then(|| next.with_changes_since(self))
    }

    /// Returns the states in which one more value, lease or cached absence has expired or been evicted.
    pub(super) fn after_a_removal(&self, rules: Rules) -> Vec<Self> {
        let mut states = Vec::new();
        for key in STRINGS {
            let entry = &self.entries[key];
            if entry.has_ttl || entry.lease != Lease::Free && (rules.is_full || rules.has_clock_jumps) {
                let mut next = self.clone();
                next.entries[key] = Entry::default();
                states.push(next.with_changes_since(self));
            }
        }
        states
    }

    fn with_changes_since(mut self, before: &Self) -> Self {
        for watch in self.watches.values_mut() {
            if matches!(*watch, Watch::Unchanged(key) if self.entries[key].string != before.entries[key].string)
            {
                *watch = Watch::Changed;
            }
        }
        self
    }

    /// Executes a command and returns its reply. Where the server is free to choose, as with a fill token,
    /// the model copies its choice from the `actual` reply.
    fn apply(&mut self, command: &Command, actual: Option<&Value>, round: usize) -> Value {
        // A command that is refused inside `EXEC` has no effect, but the other commands of the transaction
        // are still applied.
        if let Some(refusal @ Value::Error(_)) = actual {
            return refusal.clone();
        }

        let entries = &mut self.entries;
        match command {
            Command::Get(key) => return bulk_or_null(&entries[*key].string),
            Command::MGet(keys) => {
                return Value::Array(keys.iter().map(|key| bulk_or_null(&entries[*key].string)).collect());
            }
            Command::Set { key, value, ttl_ms } => {
                entries[*key] = Entry { has_ttl: ttl_ms.is_some(), ..Entry::of(value) };
            }
            Command::MSet(keys, value) => {
                for key in keys {
                    entries[*key] = Entry::of(value);
                }
            }
            Command::MSetNx(keys, value) => {
                let are_missing = keys.iter().all(|key| entries[*key].string.is_none());
                if are_missing {
                    for key in keys {
                        entries[*key] = Entry::of(value);
                    }
                }
                return Value::Integer(are_missing.into());
            }
            Command::Append(key, value) => {
                entries[*key].lease = Lease::Free;
                let string = entries[*key].string.get_or_insert_default();
                string.push_str(value);
                return Value::Integer(string.len() as i64);
            }
            Command::Del(keys) => {
                let deleted = keys.iter().filter_map(|key| std::mem::take(&mut entries[*key]).string);
                return Value::Integer(deleted.count() as i64);
            }
            Command::SetTagged(key, value) => entries[*key] = Entry { is_tagged: true, ..Entry::of(value) },
            Command::Invalidate(key) => match &mut entries[*key] {
                Entry { lease: Lease::Granted { is_tag_invalidated, .. }, .. } => *is_tag_invalidated = true,
                entry if entry.is_tagged => *entry = Entry::default(),
                _ => {}
            },
            Command::Absent(key) => entries[*key] = Entry { lease: Lease::Absent, ..Entry::default() },
            Command::Lease(key) => return lease(&mut entries[*key], actual.and_then(fill_token)),
            Command::Fill { key, value, token } => match entries[*key].lease {
                Lease::Granted { token: granted, is_tag_invalidated } if granted == Some(*token) => {
                    if is_tag_invalidated {
                        entries[*key] = Entry::default();
                        return Value::Null;
                    }
                    entries[*key] = Entry { is_tagged: true, ..Entry::of(value) };
                }
                _ => return Value::Null,
            },

            Command::Range(key) => return Value::Array(entries[*key].list.iter().map(bulk).collect()),
            Command::Push(key, element) => {
                entries[*key].list.push_back(element.clone());
                return Value::Integer(entries[*key].list.len() as i64);
            }
            Command::Move { from, to, .. } => {
                let element = entries[*from].list.pop_front();
                entries[*to].list.extend(element.clone());
                return bulk_or_null(&element);
            }
            Command::Pop { keys, blocks } => {
                for &key in keys {
                    if let Some(element) = entries[key].list.pop_front().map(bulk) {
                        let popped = if *blocks { element } else { Value::Array(vec![element]) };
                        return Value::Array(vec![bulk(key_name(round, key)), popped]);
                    }
                }
                return Value::Null;
            }

            Command::Publish(_) => return actual.cloned().unwrap_or(Value::Null),
            Command::Watch(_) => {}
            Command::Exec(calls) | Command::Script { calls, .. } => {
                let mut actual = actual.map(elements).unwrap_or_default().iter();
                return Value::Array(
                    calls.iter().map(|call| self.apply(call, actual.next(), round)).collect(),
                );
            }
        }

        Value::Simple("OK".to_owned())
    }
}

/// Executes `CACHE.GET` with `FILL`. The reply is the value, followed by the token of a new lease, by 0 if
/// there is nothing to fetch, or by null if the lease is already taken.
fn lease(entry: &mut Entry, token: Option<i64>) -> Value {
    let state = match entry.lease {
        Lease::Free if entry.string.is_none() => {
            entry.lease = Lease::Granted { token, is_tag_invalidated: false };
            // No reply has a negative token.
            Value::Integer(token.unwrap_or(-1))
        }
        Lease::Free | Lease::Absent => Value::Integer(0),
        Lease::Granted { .. } => Value::Null,
    };
    Value::Array(vec![bulk_or_null(&entry.string), state])
}

/// Returns the token in a reply that grants a fill lease.
pub(super) fn fill_token(reply: &Value) -> Option<i64> {
    match elements(reply) {
        [Value::Null, Value::Integer(token @ 1..)] => Some(*token),
        _ => None,
    }
}

/// Returns the elements of an array. Other replies have none.
pub(super) fn elements(reply: &Value) -> &[Value] {
    if let Value::Array(elements) = reply { elements } else { &[] }
}

pub(super) fn bulk(bytes: impl AsRef<[u8]>) -> Value {
    Value::Bulk(bytes.as_ref().to_vec())
}

fn bulk_or_null(text: &Option<String>) -> Value {
    text.as_ref().map_or(Value::Null, bulk)
}
