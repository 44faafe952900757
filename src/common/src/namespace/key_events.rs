//! Which events about keys a namespace tells its subscribers of, in the form of Redis's `notify-keyspace-events`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The classes of events, in Redis's order. `A` stands for all of them.
const CLASSES: &str = "g$lshzxetd";
/// The two kinds of channels, and the class of new keys, which `A` leaves out.
const OTHERS: &str = "KEn";

/// Letters that stand for classes of events, and `K` and `E` for the two kinds of channels. Without either of these, nobody is
/// told of anything.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyEventLetters(String);

/// The error of a text that is no [`KeyEventLetters`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid event class character. Use 'Ag$lshzxeKEtdn'.")]
pub struct NoKeyEvents;

impl KeyEventLetters {
    /// Returns whether a letter is there. `A` stands for several.
    pub fn has(&self, letter: char) -> bool {
        self.0.contains(letter) || self.0.contains('A') && CLASSES.contains(letter)
    }

    /// Returns whether anybody is told of anything.
    pub fn are_any(&self) -> bool {
        self.has('K') || self.has('E')
    }
}

impl FromStr for KeyEventLetters {
    type Err = NoKeyEvents;

    fn from_str(text: &str) -> Result<Self, NoKeyEvents> {
        let is_known = |letter| letter == 'A' || CLASSES.contains(letter) || OTHERS.contains(letter);
        if !text.chars().all(is_known) {
            return Err(NoKeyEvents);
        }
        let has = |letter: &char| text.contains(*letter);
        let are_all = has(&'A') || CLASSES.chars().all(|letter| has(&letter));
        let classes = if are_all { "A".to_owned() } else { CLASSES.chars().filter(has).collect() };
        Ok(Self(classes + &OTHERS.chars().filter(has).collect::<String>()))
    }
}

impl fmt::Display for KeyEventLetters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for KeyEventLetters {
    type Error = NoKeyEvents;

    fn try_from(text: String) -> Result<Self, NoKeyEvents> {
        text.parse()
    }
}

impl From<KeyEventLetters> for String {
    fn from(letters: KeyEventLetters) -> Self {
        letters.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_come_in_redis_order_and_all_classes_are_one_letter() {
        let shown = |text: &str| text.parse::<KeyEventLetters>().unwrap().to_string();
        for (given, expected) in
            [("", ""), ("EKg", "gKE"), ("$lshzxeKE", "$lshzxeKE"), ("KA", "AK"), ("g$lshzxetdE", "AE")]
        {
            assert_eq!(shown(given), expected);
        }
        assert_eq!("Km".parse::<KeyEventLetters>(), Err(NoKeyEvents));
        let all: KeyEventLetters = "AE".parse().unwrap();
        assert!(all.has('x') && !all.has('n') && all.are_any());
        assert!(!"g".parse::<KeyEventLetters>().unwrap().are_any());
    }
}
