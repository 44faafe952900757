use quorate_commands::commands::spec::{KeyPositions, Spec};

use super::*;
use crate::command_table;

fn keys(line: &str) -> Option<Vec<String>> {
    let args: Vec<Bytes> = line.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
    let keys = for_call(&args).unwrap().keys(&args)?;
    Some(keys.into_iter().map(|(key, _)| String::from_utf8(key.to_vec()).unwrap()).collect())
}

#[test]
fn every_line_parses() {
    let lines = COMMAND_INFO_TSV.lines().filter(|line| !line.starts_with('#')).count();
    let derived = commands().filter(|command| command.spec.key_flags.is_some()).count();
    assert_eq!(all().len(), lines + derived);
    assert!(all().values().flat_map(|info| &info.categories).all(|name| CATEGORIES.contains(name)));
}

#[test]
fn derived_command_info_matches_redis() {
    for line in include_str!("recorded.tsv").lines().filter(|line| !line.starts_with('#')) {
        let (name, recorded) = parse_line(line).unwrap();
        assert_eq!(by_name(name), Some(&recorded), "{name}");
    }
}

#[test]
fn specs_match_redis_command_info() {
    let assert_matches = |spec: &Spec| {
        let info = by_name(spec.name).unwrap_or_else(|| panic!("no command info for {}", spec.name));
        let (keys, writes) = (spec.keys, info.flags.contains(&"write"));
        // Such keys have no fixed positions.
        let is_counted =
            [KeyPositions::NUMKEYS_SECOND, KeyPositions::NUMKEYS_FIRST, KeyPositions::NUMKEYS_PAIRS]
                .contains(&keys)
                || keys.first < 0;
        let keys = if is_counted { KeyPositions::NONE } else { keys };
        let here = (spec.arity.into(), [keys.first, keys.last, keys.step].map(i64::from));
        assert_eq!((info.arity, info.positions), here, "{}", spec.name);
        let writes = writes || spec.subcommands.iter().any(Spec::writes);
        assert!(writes == spec.writes() || spec.name.starts_with("function"), "{}", spec.name);
    };
    for known in command_table::all() {
        assert_matches(known.spec);
        known.spec.subcommands.iter().for_each(assert_matches);
    }
}

#[test]
fn key_specs_locate_keys() {
    for (line, expected) in [
        ("GET a", "a"),
        ("MSET a 1 b 2", "a b"),
        ("MSETEX 2 a 1 b 2 EX 9", "a b"),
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
