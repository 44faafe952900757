//! The reference store behind generated histories: a map, a version counter, and a clock that the caller
//! sets.

use std::collections::HashMap;

use crate::history::{Expect, Expires, Input, Output, Seen};

/// A sequential key-value store with versions and expiry times.
#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    entries: HashMap<String, Entry>,
    /// The last version assigned. All keys share this counter, and every write or effective delete
    /// increases it.
    version: u64,
}

#[derive(Debug, Clone)]
struct Entry {
    value: String,
    version: u64,
    expiry_time_ms: Option<u64>,
}

impl Store {
    /// The key's version, or 0 if it is not stored. An expired key stays stored until its next operation.
    pub(super) fn version_of(&self, key: &str) -> u64 {
        self.entries.get(key).map_or(0, |entry| entry.version)
    }

    /// Executes one operation at `now_ms`, which stands for group time.
    pub(crate) fn apply(&mut self, now_ms: u64, key: &str, input: &Input) -> (Output, Expires) {
        if self.entries.get(key).is_some_and(|e| e.expiry_time_ms.is_some_and(|at| at <= now_ms)) {
            self.entries.remove(key);
        }

        let old = self.entries.get(key).cloned();
        let old_expiry_time = old.as_ref().and_then(|entry| entry.expiry_time_ms);
        let fresh = |ttl_ms: Option<u64>| ttl_ms.map(|ttl| now_ms + ttl);
        let (value, expiry_time_ms) = match input {
            Input::Get(_) => return read_result(old.as_ref(), now_ms),
            Input::Delete => return (self.delete(key), Expires::Unreported),
            Input::Set { value, ttl_ms } => (value.clone(), fresh(*ttl_ms)),
            Input::Cas { expect, .. } if !condition_holds(expect, old.as_ref()) => {
                return (Output::Mismatch { current: old.map(|entry| entry.version) }, Expires::Unreported);
            }
            Input::Cas { value, ttl_ms, .. } => (value.clone(), fresh(*ttl_ms)),
            Input::Incr { by } => match old.as_ref().map_or(Ok(0), |entry| entry.value.parse::<i64>()) {
                Ok(number) => ((number + by).to_string(), old_expiry_time),
                Err(_) => return (Output::NotANumber, Expires::Unreported),
            },
            Input::Append { value } => {
                (old.as_ref().map_or(String::new(), |entry| entry.value.clone()) + value, old_expiry_time)
            }
            Input::Touch { .. } | Input::Persist => match &old {
                Some(entry) => (entry.value.clone(), fresh(input.ttl_ms())),
                None => return (Output::Missing, Expires::Unreported),
            },
        };

        let returned = matches!(input, Input::Incr { .. }).then(|| value.clone());
        self.version += 1;
        let entry = Entry { value, version: self.version, expiry_time_ms };
        let expires = remaining_ttl(&entry, now_ms);
        self.entries.insert(key.to_owned(), entry);

        (
            Output::Written { version: Some(self.version), created: Some(old.is_none()), value: returned },
            expires,
        )
    }

    fn delete(&mut self, key: &str) -> Output {
        let deleted = self.entries.remove(key).is_some();
        self.version += u64::from(deleted);
        Output::Deleted { deleted, version: Some(self.version) }
    }
}

fn read_result(entry: Option<&Entry>, now_ms: u64) -> (Output, Expires) {
    let seen = entry.map(|entry| Seen { value: entry.value.clone(), version: Some(entry.version) });
    (Output::Read(seen), entry.map_or(Expires::Unreported, |entry| remaining_ttl(entry, now_ms)))
}

fn remaining_ttl(entry: &Entry, now_ms: u64) -> Expires {
    entry.expiry_time_ms.map_or(Expires::Never, |at| Expires::In(at - now_ms))
}

fn condition_holds(expect: &Expect, entry: Option<&Entry>) -> bool {
    match expect {
        // The store does not remember removals, so it treats `AbsentSince` like `Absent`.
        Expect::Absent | Expect::AbsentSince(_) => entry.is_none(),
        Expect::Present => entry.is_some(),
        Expect::Version(version) => entry.is_some_and(|e| e.version == *version),
        Expect::Value(value) => entry.is_some_and(|e| e.value == *value),
    }
}
