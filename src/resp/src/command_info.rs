//! The facts that `COMMAND INFO` gives clients about commands: categories, tips, and where the keys are.
//!
//! `facts.tsv` has the facts of every command of Redis 7.0, served here or not. Where a command has its keys
//! does not depend on the server, and clients and proxies route commands by it.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;

/// The file with the facts. Its first lines explain the format.
const FACTS: &str = include_str!("command_info.tsv");

/// Words that clients get exactly as they are in the file.
type Words = Vec<&'static str>;

/// The facts about one command.
#[derive(Debug)]
pub(crate) struct Facts {
    /// The number of arguments, the name included. A negative number means at least that many.
    pub(crate) arity: i64,
    /// Flags such as `write` and `fast`.
    pub(crate) flags: Words,
    /// The first key, the last key, and the step from one key to the next, as far as these numbers can say
    /// it.
    pub(crate) positions: [i64; 3],
    /// The categories that `ACL CAT` lists the command in, such as `@string`.
    pub(crate) categories: Words,
    /// Tips for clients: how a client of a cluster may send the command on, and what is fixed in the answer.
    pub(crate) tips: Words,
    /// The places where the command has its keys.
    pub(crate) keys: Vec<KeyPlace>,
}

/// One place where a command has keys.
#[derive(Debug)]
pub(crate) struct KeyPlace {
    /// Where the keys begin.
    pub(crate) begin: Begin,
    /// Which words from there on are keys.
    pub(crate) find: Find,
    /// What the command does with these keys.
    pub(crate) flags: Words,
}

/// Where keys begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Begin {
    /// At this word. The name is word 0.
    Index(i64),
    /// After this keyword. The search for it begins at the given word.
    Keyword(&'static str, i64),
    /// Only the command itself knows.
    Unknown,
}

/// Which words are keys, counted from where they begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Find {
    /// The words up to `last`, which counts from the end if it is negative. If `last` is negative and `limit`
    /// is above 1, only the first part of the words has keys: one word in `limit`.
    Range { last: i64, step: i64, limit: i64 },
    /// As many words as the word at `count` says.
    Counted { count: i64, first: i64, step: i64 },
    /// Only the command itself knows.
    Unknown,
}

/// Returns every command and subcommand, by name.
fn all() -> &'static BTreeMap<&'static str, Facts> {
    static ALL: OnceLock<BTreeMap<&'static str, Facts>> = OnceLock::new();
    ALL.get_or_init(|| FACTS.lines().filter(|line| !line.starts_with('#')).filter_map(read).collect())
}

/// Returns the facts about a command. The name of a subcommand has the form `object|encoding`.
pub(crate) fn of(name: &str) -> Option<&'static Facts> {
    all().get(name)
}

/// Returns the facts about the command that these words call.
pub(crate) fn called(words: &[Bytes]) -> Option<&'static Facts> {
    let lower = |word: &Bytes| String::from_utf8_lossy(word).to_ascii_lowercase();
    let name = lower(words.first()?);
    let container = format!("{name}|");
    let is_container =
        all().range::<&str, _>(&*container..).next().is_some_and(|(next, _)| next.starts_with(&container));
    if is_container { of(&(container + &lower(words.get(1)?))) } else { of(&name) }
}

/// Returns the keys that a replicated Redis command may change, or `None` if they are not at fixed positions or the command is
/// unknown. Read-only commands count too: Redis replicates `PFCOUNT` because it updates a cache inside the value.
pub fn changed_keys(words: &[Bytes]) -> Option<Vec<Bytes>> {
    let facts = called(words).filter(|facts| !facts.flags.contains(&"movablekeys"))?;
    Some(facts.keys(words)?.into_iter().map(|(key, _)| key.clone()).collect())
}

/// The categories of commands, in Redis's order.
pub(crate) const CATEGORIES: &[&str; 21] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

fn read(line: &'static str) -> Option<(&'static str, Facts)> {
    let mut columns = line.split('\t');
    let name = columns.next()?;
    let arity = columns.next()?.parse().ok()?;
    let mut words = || Some(columns.next()?.split_whitespace().collect::<Words>());
    let flags = words()?;
    let positions = words()?.iter().map(|number| number.parse().ok()).collect::<Option<Vec<i64>>>()?;
    let (categories, tips) = (words()?, words()?);
    let places = columns.next()?.split("; ").filter(|place| !place.is_empty());
    let keys = places.map(place).collect::<Option<_>>()?;
    Some((name, Facts { arity, flags, positions: positions.try_into().ok()?, categories, tips, keys }))
}

fn place(text: &'static str) -> Option<KeyPlace> {
    let mut words = text.split(' ');
    let begin = match words.next()? {
        "?" => Begin::Unknown,
        word => match word.split_once('@') {
            Some((keyword, from)) => Begin::Keyword(keyword, from.parse().ok()?),
            None => Begin::Index(word.parse().ok()?),
        },
    };
    let find = match words.next()? {
        "?" => Find::Unknown,
        word => {
            let numbers = word.trim_start_matches('#').split(',').map(|number| number.parse().ok());
            match numbers.collect::<Option<Vec<i64>>>()?[..] {
                [count, first, step] if word.starts_with('#') => Find::Counted { count, first, step },
                [last, step, limit] => Find::Range { last, step, limit },
                _ => return None,
            }
        }
    };
    Some(KeyPlace { begin, find, flags: words.collect() })
}

impl Facts {
    /// Returns whether the command may be called with this many words, the name included.
    pub(crate) fn takes(&self, words: usize) -> bool {
        let words = words as i64;
        if self.arity < 0 { words >= -self.arity } else { words == self.arity }
    }

    /// Returns whether the command may be called without any key.
    pub(crate) fn has_optional_keys(&self) -> bool {
        self.flags.contains(&"no_mandatory_keys")
    }

    /// Returns the keys among the words of a command, each with what the command does with it. Returns `None`
    /// if only the command itself knows its keys.
    pub(crate) fn keys<'a>(&'a self, words: &'a [Bytes]) -> Option<Vec<(&'a Bytes, &'a Words)>> {
        let places = self.keys.iter().filter(|place| !place.flags.contains(&"not_key"));
        let keys =
            places.map(|place| Some(place.keys(words)?.into_iter().map(move |key| (key, &place.flags))));
        Some(keys.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
    }
}

impl KeyPlace {
    fn keys<'a>(&self, words: &'a [Bytes]) -> Option<Vec<&'a Bytes>> {
        let len = words.len() as i64;
        let begin = match self.begin {
            Begin::Index(index) => Some(index),
            Begin::Keyword(keyword, from) => behind(keyword, from, words),
            // `SORT` has its last key behind the last `STORE`. What `BY` and `GET` name are patterns.
            Begin::Unknown if is_sort(words) && self.flags.contains(&"OW") => {
                let store = words.iter().rposition(|word| word.eq_ignore_ascii_case(b"store"));
                return Some(store.and_then(|store| words.get(store + 1)).into_iter().collect());
            }
            Begin::Unknown if is_sort(words) => return Some(Vec::new()),
            Begin::Unknown => return None,
        };
        if self.flags.contains(&"incomplete") {
            return None;
        }
        let Some(begin) = begin else { return Some(Vec::new()) };
        let (first, end, step) = match self.find {
            Find::Range { last, step, limit } if last < 0 && limit > 1 => {
                (begin, begin + (len - begin) / limit, step)
            }
            Find::Range { last, step, .. } if last < 0 => (begin, len + last + 1, step),
            Find::Range { last, step, .. } => (begin, begin + last + 1, step),
            Find::Counted { count, first, step } => {
                let count = at(words, begin + count).and_then(|word| std::str::from_utf8(word).ok());
                let count =
                    count.and_then(|count| count.parse().ok()).filter(|count| (1..=len).contains(count));
                (begin + first, begin + first + count.unwrap_or(0) * step, step)
            }
            Find::Unknown => return None,
        };
        // A command that announces more keys than it has words has none.
        let range = if end <= len { first..end } else { 0..0 };
        Some(range.step_by(step.max(1) as usize).filter_map(|place| at(words, place)).collect())
    }
}

fn is_sort(words: &[Bytes]) -> bool {
    words.first().is_some_and(|name| name.len() >= 4 && name[..4].eq_ignore_ascii_case(b"sort"))
}

fn at(words: &[Bytes], place: i64) -> Option<&Bytes> {
    words.get(usize::try_from(place).ok()?)
}

/// Returns the place after a keyword.
fn behind(keyword: &str, from: i64, words: &[Bytes]) -> Option<i64> {
    let is_keyword =
        |place: &i64| at(words, *place).is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()));
    (from..words.len() as i64).find(is_keyword).map(|place| place + 1)
}

#[cfg(test)]
mod tests;
