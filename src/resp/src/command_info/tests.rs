use super::*;
use quorate_redis::commands::spec::{KeyPositions, Spec};
use crate::command_table;

fn keys(line: &str) -> Option<Vec<String>> {
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let keys = called(&words).unwrap().keys(&words)?;
    Some(keys.into_iter().map(|(key, _)| String::from_utf8(key.to_vec()).unwrap()).collect())
}

#[test]
fn every_line_is_understood() {
    let lines = FACTS.lines().filter(|line| !line.starts_with('#')).count();
    assert_eq!((all().len(), lines), (376, 376));
    assert!(all().values().flat_map(|facts| &facts.categories).all(|name| CATEGORIES.contains(&&name[1..])));
}

/// What a command is told to be is what it is.
#[test]
fn every_command_that_is_served_takes_what_is_said_of_it() {
    let is_so = |spec: &Spec| {
        let facts = of(spec.name).unwrap_or_else(|| panic!("nothing is known of {}", spec.name));
        let (keys, writes) = (spec.keys, facts.flags.contains(&"write"));
        // Such keys have no fixed positions.
        let is_counted =
            [KeyPositions::COUNTED, KeyPositions::COUNTED_FIRST].contains(&keys) || keys.first < 0;
        let keys = if is_counted { KeyPositions::NONE } else { keys };
        let here = (spec.arity.into(), [keys.first, keys.last, keys.step].map(i64::from));
        assert_eq!((facts.arity, facts.positions), here, "{}", spec.name);
        let writes = writes || spec.subcommands.iter().any(Spec::writes);
        assert!(writes == spec.writes() || spec.name == "function|flush", "{}", spec.name);
    };
    for known in command_table::all() {
        is_so(known.spec);
        known.spec.subcommands.iter().for_each(is_so);
    }
}

#[test]
fn keys_are_found_wherever_a_command_has_them() {
    for (line, expected) in [
        ("GET a", "a"),
        ("MSET a 1 b 2", "a b"),
        ("RENAME a b", "a b"),
        ("LCS a b LEN", "a b"),
        ("EVAL script 2 a b x", "a b"),
        ("EVAL script 0 a", ""),
        ("EVAL script 5 a", ""),
        ("EVAL script -1 a", ""),
        ("EVAL script x a", ""),
        ("ZUNIONSTORE d 2 a b WEIGHTS 1 2", "d a b"),
        ("BLPOP a b 0", "a b"),
        ("XREAD COUNT 1 streams a b 0 0", "a b"),
        ("XREAD COUNT 1", ""),
        ("OBJECT ENCODING a", "a"),
        ("SPUBLISH channel a", ""),
        ("SORT a BY b STORE c", "a c"),
    ] {
        assert_eq!(keys(line).map(|keys| keys.join(" ")).as_deref(), Some(expected), "{line}");
    }
    assert_eq!(keys("MIGRATE h 1 k 0 5 KEYS a b"), None);
}
