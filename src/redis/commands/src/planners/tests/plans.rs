//! Tests of the plans that commands produce: an atomic operation is one store command, and a read never
//! writes.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_state::collection::CollectionCommand;
use quorate_state::command::{Command, Growth, Rejection, Reply};
use quorate_state::map::{IndexRange, ValuePart};

use super::super::glob::Glob;
use super::super::keyspace::{matching, random_key_reply, scan_reply};
use super::super::{commands, find};
use super::CONTEXT;
use super::fake_server::split_args;
use crate::plan::{Applied, KeyspaceOp, Plan};
use crate::protocol::Value;

fn plan(line: &str) -> Plan {
    let args = split_args(line);
    find(&args[0]).unwrap().plan(&CONTEXT, &args[1..]).unwrap()
}

/// Returns the kinds of the store commands in a write plan.
fn write_kinds(line: &str) -> Vec<&'static str> {
    let Plan::Write { commands, .. } = plan(line) else { panic!("{line} writes nothing") };
    commands.iter().map(kind).collect()
}

fn kind(command: &Command) -> &'static str {
    match command {
        Command::Set(_) => "set",
        Command::Delete(_) => "delete",
        Command::Txn(txn) if txn.watched.is_empty() => "txn",
        Command::Txn(_) => "watched txn",
        Command::Rename(_) => "rename",
        Command::Copy(_) => "copy",
        Command::Expire(_) | Command::ExpireAt(_) => "expire",
        Command::AcquireLock(_) => "acquire-lock",
        Command::ReleaseLock(_) => "release-lock",
        Command::Fill(_) => "fill",
        other => panic!("{other:?}"),
    }
}

#[test]
fn atomic_operations_plan_a_single_command() {
    for line in ["MSET a 1 b 2", "PERSIST a"] {
        assert_eq!(write_kinds(line), ["txn"], "{line}");
    }
    // These require the key to be a string or missing.
    for line in ["MSETNX a 1 b 2", "SET a 1 GET", "GETSET a 1", "GETDEL a", "GETEX a EX 10"] {
        assert_eq!(write_kinds(line), ["watched txn"], "{line}");
    }
    assert_eq!(write_kinds("RENAME a b"), ["rename"]);
    assert_eq!(write_kinds("COPY a b"), ["copy"]);
    assert_eq!(write_kinds("MSET a 1"), ["set"]);
}

/// A plan without a read takes one round trip between the leader and its followers.
#[test]
fn locks_and_fills_are_one_write_without_a_read() {
    assert_eq!(write_kinds("LOCK.ACQUIRE job a 1000"), ["acquire-lock"]);
    assert_eq!(write_kinds("LOCK.RELEASE job a"), ["release-lock"]);
    assert_eq!(write_kinds("CACHE.SET k v FILL 7"), ["fill"]);
    assert_eq!(write_kinds("CACHE.ABSENT k PX 1000 FILL 7"), ["fill"]);
}

#[test]
fn multi_key_deletes_and_reads_are_planned_per_key() {
    assert_eq!(write_kinds("DEL a b a"), ["delete", "delete", "delete"]);
    assert_eq!(write_kinds("UNLINK a"), ["delete"]);
    for line in ["MGET a b", "EXISTS a b", "TOUCH a b", "LCS a b"] {
        let Plan::Read { reads, .. } = plan(line) else { panic!("{line}") };
        let keys: Vec<Key> = reads.into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys[..], ["a", "b"].map(|key| Key::new(0, key.as_bytes()).unwrap()), "{line}");
    }
}

/// A large value is not fetched if only its metadata is needed.
#[test]
fn reads_fetch_only_what_the_reply_needs() {
    let requested =
        |line| if let Plan::Read { reads, .. } = plan(line) { reads[0].1.clone() } else { panic!("{line}") };
    for line in ["EXISTS a", "TTL a", "PTTL a", "TYPE a"] {
        assert_eq!(requested(line), ValuePart::Metadata, "{line}");
    }
    assert_eq!(requested("EXPIRETIME a"), ValuePart::UnixTime);
    assert_eq!(requested("TOUCH a"), ValuePart::UpTo(0));
    assert_eq!(requested("STRLEN a"), ValuePart::UpTo(0));
    assert_eq!(requested("GETRANGE a 1 -2"), ValuePart::Range(IndexRange { start: 1, end: -2 }));
    assert_eq!(requested("GETBIT a 17"), ValuePart::Range(IndexRange { start: 2, end: 2 }));
    for line in ["BITCOUNT a", "BITPOS a 1", "BITFIELD_RO a GET u8 0", "BITFIELD a GET u8 0"] {
        assert!(matches!(requested(line), ValuePart::Bits(_)), "{line}");
    }
    assert_eq!(requested("BITCOUNT a x y"), ValuePart::UpTo(0));
    assert_eq!(requested("GET a"), ValuePart::Full);
}

#[test]
fn write_flag_matches_plan() {
    for command in commands() {
        // The fewest arguments that the command accepts. The arity includes the name, and is negative if it
        // is a minimum.
        let args: Vec<Bytes> = (0..command.spec.arity.unsigned_abs() - 1).map(|_| "1".into()).collect();
        let writes = match command.plan(&CONTEXT, &args) {
            Ok(Plan::Write { .. } | Plan::Keyspace(KeyspaceOp::Flush | KeyspaceOp::FlushAll)) => true,
            Ok(Plan::Immediate(_) | Plan::Read { .. } | Plan::Keyspace(_)) => false,
            // Errors come from calls like `COPY 1 1` and `OBJECT 1`. In a multi-step command, each step has
            // its own flags.
            Err(_) | Ok(Plan::Steps(_) | Plan::Pop(..) | Plan::Wait(_)) => command.spec.writes(),
        };
        // These only read if they have no modifying option, or an invalid value.
        let may_read =
            ["bitfield", "georadius", "georadiusbymember", "getex", "restore"].contains(&command.spec.name);
        // With invalid options, these read the type of the key.
        let on_fields = ["hexpire", "hexpireat", "hpexpire", "hpexpireat", "hpersist", "hgetdel", "hgetex"];
        let may_read = may_read || on_fields.contains(&command.spec.name);
        assert_eq!(writes, command.spec.writes() && !may_read, "{}", command.spec.name);
    }
}

#[test]
fn store_decides_whether_an_expiry_time_has_passed() {
    assert_eq!(write_kinds("SET k v PXAT 1"), ["set"]);
    assert_eq!(write_kinds("SET k v PX 1"), ["set"]);
    assert_eq!(write_kinds("EXPIRE k 0"), ["expire"]);
}

#[test]
fn planners_do_not_panic_on_any_argument_count() {
    for command in commands() {
        for count in 0..6 {
            // Only checks that there is no panic.
            let _ = command.plan(&CONTEXT, &vec![Bytes::from_static(b"1"); count]);
        }
    }
}

#[test]
fn scan_options_are_parsed() {
    let scan = |line: &str| match plan(line) {
        Plan::Keyspace(KeyspaceOp::Scan(scan)) => scan,
        _ => panic!("{line} is no scan"),
    };
    let plain = scan("SCAN 0");
    assert_eq!((plain.cursor, plain.limit, plain.pattern), (0, 10, None));
    let full = scan("SCAN 18446744073709551615 match a* COUNT 50 TYPE String count 70");
    assert_eq!((full.cursor, full.limit, full.pattern), (u64::MAX, 70, Some(Glob::new(b"a*"))));
    assert_eq!(scan("SCAN 0 MATCH *").pattern, None);
    assert_eq!(scan("SCAN 0 COUNT 9223372036854775807").limit, i64::MAX as usize);
    assert_eq!(
        (full.kind.as_deref(), scan("SCAN 7 TYPE list").kind.as_deref()),
        (Some("string"), Some("list"))
    );
}

#[test]
fn keys_are_returned_without_namespace() {
    let keys = || ["ab", "b", "a"].map(|key| Key::new(3, key.as_bytes()).unwrap());
    let bulk = |text: &'static str| Value::text(text);
    let pattern = Glob::new(b"a*");
    let page = Value::Array(vec![bulk("17"), Value::Array(vec![bulk("ab"), bulk("a")])]);
    assert_eq!(scan_reply(Some(&pattern), keys(), 17), page);
    assert_eq!(matching(None, keys()).count(), 3);
    assert_eq!((random_key_reply(keys().first()), random_key_reply(None)), (bulk("ab"), Value::Null));
}

#[test]
fn command_names_are_unique_and_case_insensitive() {
    for command in commands() {
        let uppercase = command.spec.name.to_uppercase();
        assert_eq!(find(uppercase.as_bytes()).unwrap().spec, command.spec);
        assert_eq!(commands().filter(|other| other.spec.name == command.spec.name).count(), 1);
    }
    assert!(find(b"unknown").is_none());
}

/// In a large `EXEC`, the value may be too large to return. The write was still applied, so the error must be
/// `UNKNOWN`.
#[test]
fn applied_write_with_oversized_read_returns_unknown() {
    let Plan::Write { builder, .. } = plan("GETDEL k") else { panic!("it writes") };
    let deleted = Reply::Deleted { deleted: true, version: 7 };
    let reply = Reply::Many(vec![Reply::Rejected(Rejection::TooLarge), deleted]);
    let value = builder.build(&CONTEXT, [Applied { reply, time_ms: GroupTime::from_ms(1) }].into());
    assert!(matches!(value, Value::Error(text) if text.starts_with("UNKNOWN ")));
}

/// A queue must remain drainable when memory is full.
#[test]
fn collection_memory_growth_matches_denyoom_flag() {
    for command in commands() {
        if let Some(stored) = CollectionCommand::find(command.spec.name.as_bytes()) {
            let is_denied = command.spec.flags.contains(&"denyoom");
            assert!(
                is_denied == (stored.growth() == Growth::Data) || command.spec.name == "xgroup",
                "{}",
                command.spec.name
            );
        }
    }
}
