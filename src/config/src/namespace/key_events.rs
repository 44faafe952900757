//! The keyspace events that a namespace publishes, in the format of Redis's `notify-keyspace-events`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The classes of events, in Redis's order: generic, string, list, set, hash, sorted set, expired, evicted,
/// stream and module. `A` stands for all of them.
const CLASSES: &str = "g$lshzxetd";
/// The flags that `A` does not include: `K` and `E` (the channel kinds) and `n` (new keys).
const OTHERS: &str = "KEn";

/// The `notify-keyspace-events` flags: event classes, plus `K` and `E` for the keyspace and keyevent
/// channels. Without `K` or `E`, no events are published.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyspaceEventFlags(String);

/// The error returned when a string is not a valid [`KeyspaceEventFlags`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid event class character. Use 'Ag$lshzxeKEtdn'.")]
pub struct ParseKeyspaceEventFlagsError;

impl KeyspaceEventFlags {
    /// Returns whether a flag is set, directly or through `A`.
    pub fn has(&self, letter: char) -> bool {
        self.0.contains(letter) || self.0.contains('A') && CLASSES.contains(letter)
    }

    /// Returns whether any events are published, which requires `K` or `E`.
    pub fn is_enabled(&self) -> bool {
        self.has('K') || self.has('E')
    }
}

impl FromStr for KeyspaceEventFlags {
    type Err = ParseKeyspaceEventFlagsError;

    fn from_str(text: &str) -> Result<Self, ParseKeyspaceEventFlagsError> {
        let is_known = |letter| letter == 'A' || CLASSES.contains(letter) || OTHERS.contains(letter);
        if !text.chars().all(is_known) {
            return Err(ParseKeyspaceEventFlagsError);
        }
        let has = |letter: &char| text.contains(*letter);
        let has_all = has(&'A') || CLASSES.chars().all(|letter| has(&letter));
        let classes = if has_all { "A".to_owned() } else { CLASSES.chars().filter(has).collect() };
        Ok(Self(classes + &OTHERS.chars().filter(has).collect::<String>()))
    }
}

impl fmt::Display for KeyspaceEventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for KeyspaceEventFlags {
    type Error = ParseKeyspaceEventFlagsError;

    fn try_from(text: String) -> Result<Self, ParseKeyspaceEventFlagsError> {
        text.parse()
    }
}

impl From<KeyspaceEventFlags> for String {
    fn from(letters: KeyspaceEventFlags) -> Self {
        letters.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_normalised_as_in_redis() {
        let shown = |text: &str| text.parse::<KeyspaceEventFlags>().unwrap().to_string();
        for (given, expected) in
            [("", ""), ("EKg", "gKE"), ("$lshzxeKE", "$lshzxeKE"), ("KA", "AK"), ("g$lshzxetdE", "AE")]
        {
            assert_eq!(shown(given), expected);
        }

        // `A` stands for all classes of events, but not for `n` (new keys). `K` and `E` select the
        // channels, and without either nothing is published. Redis's `m` (key misses) is not supported.
        assert_eq!("Km".parse::<KeyspaceEventFlags>(), Err(ParseKeyspaceEventFlagsError));
        let all: KeyspaceEventFlags = "AE".parse().unwrap();
        assert!(all.has('x') && !all.has('n') && all.is_enabled());
        assert!(!"g".parse::<KeyspaceEventFlags>().unwrap().is_enabled());
    }
}
