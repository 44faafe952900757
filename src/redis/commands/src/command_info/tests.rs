use super::*;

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
        ("MIGRATE h 1 k 0 5 COPY", "k"),
        // The two spaces enclose an empty key argument, and the first `KEYS` is the password of `AUTH`.
        ("MIGRATE h 1  0 5 AUTH KEYS KEYS a b", "a b"),
    ] {
        assert_eq!(keys(line).map(|keys| keys.join(" ")).as_deref(), Some(expected), "{line}");
    }
}
