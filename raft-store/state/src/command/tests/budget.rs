//! The byte budgets of a command, a transaction and a log entry.

use quorate_primitives::limits::{
    ENTRY_BUDGET_BYTES, REPLY_BYTES_MAX, REPLY_ELEMENT_OVERHEAD_BYTES, WORK_BYTES_MAX,
};
use quorate_primitives::time::{GroupTime, UnixTime};

use super::*;
use crate::collection::{CollectionCall, CollectionCommand};
use crate::map::{DryRun, TtlPolicies};
use crate::reply_budget::ReplyBudget;

const MIB: usize = 1 << 20;
const OVER_BUDGET: Reply = Reply::Rejected(Rejection::OverBudget);
/// The seed or the time that the node appends to the arguments of some commands.
const SUFFIX: &str = "\0\0\0\0\0\0\0\0";

fn call(name: &str, arguments: &[&str]) -> CollectionCall {
    let arguments = arguments.iter().map(|argument| Bytes::copy_from_slice(argument.as_bytes())).collect();
    CollectionCall { command: CollectionCommand::find(name.as_bytes()).unwrap(), arguments }
}

fn on_k(name: &str, arguments: &[&str]) -> Command {
    Command::OnCollection(OnCollection { key: k(), call: call(name, arguments) })
}

fn numbered(number: usize) -> Key {
    Key::new(0, number.to_string().as_bytes()).unwrap()
}

fn transaction(fixture: &mut Fixture, commands: Vec<Command>) -> Vec<Reply> {
    let Reply::Many(replies) = fixture.run(Command::Txn(Txn::new(vec![], commands))) else { panic!() };
    replies
}

#[test]
fn oversized_read_in_a_transaction_fails_and_the_write_is_applied() {
    let mut fixture = Fixture::new();
    fixture.run(on_k("sadd", &[&"x".repeat(10_000)]));

    // A negative count repeats members, so the reply would have 10 GB.
    let part = crate::map::ValuePart::Call(call("srandmember", &["-1000000", SUFFIX]));
    let replies = transaction(&mut fixture, vec![on_k("sadd", &["y"]), Command::Get(Get { key: k(), part })]);
    assert!(matches!(replies[0], Reply::Collection(_)));
    assert!(replies[1].data_bytes() < 100);
}

#[test]
fn pop_that_exceeds_the_budget_removes_nothing() {
    let element = "x".repeat(100);
    let cases: [(&str, &[&str], &str, &[&str]); 5] = [
        ("rpush", &[&element], "lpop", &[]),
        ("rpush", &[&element], "rpop", &["2"]),
        ("sadd", &[&element], "spop", &[SUFFIX]),
        ("zadd", &["1", &element], "zpopmin", &[]),
        ("zadd", &["1", &element], "zpopmax", &["2"]),
    ];
    for (add, added, pop, arguments) in cases {
        let mut collection = call(add, added).command.kind().empty();
        call(add, added).apply(&mut collection, &mut ReplyBudget::default()).unwrap();
        let popped = call(pop, arguments).apply(&mut collection, &mut ReplyBudget::new(99));
        assert_eq!((popped, collection.len()), (Err(Rejection::OverBudget), 1), "{pop}");
    }
}

#[test]
fn data_that_a_transaction_generates_is_limited() {
    let len_max = u64::MAX;
    let generators: [&dyn Fn(Key) -> Command; 3] = [
        &|key| Command::SetRange(SetRange { key, offset: MIB as u64, value: "x".into(), len_max }),
        &|key| Command::SetBit(SetBit { key, offset: 8 * MIB as u64, bit: true, len_max }),
        &|to| Command::Copy(Copy { from: k(), to, replace: true }),
    ];
    for generate in generators {
        let mut fixture = Fixture::new();
        fixture.run(set(&"x".repeat(MIB)));
        let replies = transaction(&mut fixture, (0..100).map(numbered).map(generate).collect());

        // Each command generates 1 MiB or slightly more, and only those that fit into the budget succeed.
        assert_eq!(replies.iter().filter(|reply| **reply != OVER_BUDGET).count(), REPLY_BYTES_MAX / MIB - 1);
        assert!(fixture.0.bytes() < (REPLY_BYTES_MAX + MIB) as u64);
    }
}

#[test]
fn claim_that_would_store_a_long_consumer_name_many_times_is_rejected() {
    let mut fixture = Fixture::new();
    let ids: Vec<String> = (1..=200).map(|seq| format!("1-{seq}")).collect();
    transaction(&mut fixture, ids.iter().map(|id| on_k("xadd", &[id, "f", "v", SUFFIX])).collect());
    fixture.run(on_k("xgroup", &["create", "g", "0", SUFFIX]));
    let consumer = "c".repeat(MIB);
    let mut arguments = vec!["g", &consumer, "0"];
    arguments.extend(ids.iter().map(String::as_str));
    arguments.extend(["force", "justid", SUFFIX]);
    assert_eq!(fixture.rejected(on_k("xclaim", &arguments)), Rejection::OverBudget);
    let read = on_k("xreadgroup", &["g", &consumer, ">", "0", "0", SUFFIX]);
    assert_eq!(fixture.rejected(read), Rejection::OverBudget);
}

#[test]
fn commands_after_a_full_entry_budget_are_left_for_a_retry() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(ENTRY_BUDGET_BYTES / 2)));
    let get = || Command::Get(Get::full(k()));
    let commands = [get(), get(), get(), delete(Condition::None), Command::SkipVersions(SkipVersions)];
    let replies = fixture.0.apply(&arbitrary::packed(2_000, 0, &commands)).unwrap().replies;
    assert!(matches!(replies[..2], [Reply::Found(Some(_)), Reply::Found(Some(_))]));

    // `Locked` makes the node propose a command again. No key is locked here.
    assert_eq!(replies[2..4], [Reply::Rejected(Rejection::Locked), Reply::Rejected(Rejection::Locked)]);
    assert_eq!(replies[4], Reply::Done, "internal commands are never retried, so they must be applied");
    assert_eq!(fixture.entry().value.len(), ENTRY_BUDGET_BYTES / 2);
}

#[test]
fn commit_of_a_script_never_exceeds_the_budget() {
    let mut scratch = DryRun::new(GroupTime::from_ms(1_000), &TtlPolicies::new());
    for key in (0..70).map(numbered) {
        scratch.add(&key, None, GroupTime::from_ms(1_000));
        scratch.run(&Command::SetRange(SetRange {
            key,
            offset: MIB as u64,
            value: "x".into(),
            len_max: u64::MAX,
        }));
    }
    let replies = transaction(&mut Fixture::new(), scratch.commands());
    assert_eq!(replies.iter().filter(|reply| matches!(reply, Reply::Written(_))).count(), 70);
}

#[test]
fn new_elements_count_towards_the_limit_of_prepared_transactions() {
    let mut fixture = Fixture::new();

    // Two such elements exceed `TXN_PREPARED_BYTES_MAX` (48 MiB).
    let element = "x".repeat(25 * MIB);
    let mut prepare = |number: usize| {
        let push =
            Command::OnCollection(OnCollection { key: numbered(number), call: call("rpush", &[&element]) });
        let txn = Txn::new(vec![], vec![push]);
        fixture.run(Command::Prepare(Prepare::lock(TxnId(number as u128), txn)))
    };
    assert!(matches!(prepare(1), Reply::Many(_)));
    assert_eq!(prepare(2), Reply::Rejected(Rejection::Locked));
}

#[test]
fn prepare_of_a_pipeline_that_exceeds_the_entry_budget_is_rejected_as_a_whole() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(ENTRY_BUDGET_BYTES / 3)));
    let prepare = |reads: usize| prepare_pipeline(vec![Command::Get(Get::full(k())); reads]);
    assert_eq!(fixture.run(prepare(3)), OVER_BUDGET);
    assert!(!fixture.0.txns().has_locked_keys());
    assert!(matches!(fixture.run(prepare(2)), Reply::Many(replies) if replies.len() == 2));
}

fn prepare_pipeline(commands: Vec<Command>) -> Command {
    Command::Prepare(Prepare { is_pipeline: true, ..Prepare::lock(TxnId(1), Txn::new(vec![], commands)) })
}

#[test]
fn prepare_of_a_pipeline_that_exactly_fills_the_entry_budget_runs_all_its_commands() {
    let delete_other = Command::Delete(Delete { key: numbered(1), condition: Condition::None });
    let pipeline = prepare_pipeline(vec![Command::Get(Get::full(k())), delete_other]);
    let value_bytes = ENTRY_BUDGET_BYTES - REPLY_ELEMENT_OVERHEAD_BYTES;

    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(value_bytes + 1)));
    assert!(fixture.run(pipeline.clone()) == OVER_BUDGET);

    fixture.run(set(&"x".repeat(value_bytes)));
    assert!(matches!(fixture.run(pipeline), Reply::Many(replies) if replies.len() == 2));
}

#[test]
fn rejected_prepare_of_a_pipeline_counts_its_work_and_stops_at_the_entry_budget() {
    let mut fixture = Fixture::new();
    let search = on_k("lrem", &["0", &long_list(&mut fixture)]);
    fixture.run(search.clone());
    let search_bytes = fixture.0.last_entry_bytes();

    let pad = SetRange {
        key: numbered(1),
        offset: ENTRY_BUDGET_BYTES as u64,
        value: "x".into(),
        len_max: u64::MAX,
    };
    let pipeline = prepare_pipeline(vec![search.clone(), search.clone(), Command::SetRange(pad), search]);
    assert_eq!(fixture.run(pipeline), OVER_BUDGET);
    assert_eq!((fixture.0.last_entry_bytes() - ENTRY_BUDGET_BYTES) / search_bytes, 2);
}

/// Creates a list whose search takes a quarter of the work budget. Returns an element that is not in the
/// list, but is as long as those that are.
fn long_list(fixture: &mut Fixture) -> String {
    let element = "x".repeat(WORK_BYTES_MAX / 16);
    fixture.run(on_k("rpush", &[&element, &element, &element, &element]));
    "y".repeat(element.len())
}

#[test]
fn entry_defers_only_expensive_commands_after_its_work() {
    let mut fixture = Fixture::new();
    let missing = long_list(&mut fixture);
    let other = Command::Delete(Delete { key: numbered(1), condition: Condition::None });

    // Applies six searches and one cheap command in one log entry, and returns which of them were deferred.
    let mut apply = |search: Command| {
        let mut batch = BatchBuilder::new();
        for command in std::iter::repeat_n(&search, 6).chain([&other]) {
            batch.push(command);
        }
        let replies = fixture.0.apply(&batch.finish(fixture.0.time_ms(), UnixTime::ZERO)).unwrap().replies;
        replies.iter().map(|reply| *reply == Reply::Rejected(Rejection::Locked)).collect::<Vec<_>>()
    };
    assert_eq!(apply(on_k("lrem", &["0", &missing])), [false, false, false, false, true, true, false]);
    assert_eq!(
        apply(on_k("lrem", &["0", "short"])),
        [false; 7],
        "the work that was done counts, not the estimate"
    );
}

#[test]
fn transaction_is_limited_by_the_values_that_it_could_create() {
    let mut fixture = Fixture::new();
    long_list(&mut fixture);
    let search = Command::OnCollection(OnCollection { key: numbered(1), call: call("lrem", &["0", "y"]) });
    let rename = Command::Rename(Rename { from: k(), to: numbered(1), if_absent: false });
    let searches = vec![search; 10];

    // The searched key is absent, so the searches are cheap. After the rename, they would search the long
    // list.
    assert_eq!(transaction(&mut fixture, searches.clone()).len(), 10);
    let txn = Txn::new(vec![], [vec![rename], searches].concat());
    assert!(txn.may_be_too_costly());
    assert_eq!(fixture.rejected(Command::Txn(txn)), Rejection::TooCostly);
}

/// A node takes a slower path for a transaction that may be too costly, without knowing its values.
#[test]
fn three_searches_may_be_too_costly_but_two_searches_or_any_plain_writes_may_not() {
    let may_be_too_costly = |command, count| Txn::new(vec![], vec![command; count]).may_be_too_costly();
    assert!(may_be_too_costly(on_k("lrem", &["0", "y"]), 3));
    assert!(!may_be_too_costly(on_k("lrem", &["0", "y"]), 2));
    assert!(!may_be_too_costly(set("v"), 1_000));

    // An increment processes exactly its value, so three of them exceed the limit only just.
    assert!(may_be_too_costly(incr(1, None), 3));
}

#[test]
fn reads_of_a_compressed_string_count_its_decompression() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(8 * MIB)).with_compressed(&|_| Some(1)).unwrap());
    let part = crate::map::ValuePart::Range(crate::map::IndexRange { start: 0, end: 0 });
    let unchanged_bit = Command::SetBit(SetBit { key: k(), offset: 0, bit: false, len_max: u64::MAX });
    for command in [Command::Get(Get { key: k(), part }), unchanged_bit, incr(1, None)] {
        // Each command would decompress 8 MiB, so seven of them exceed `WORK_BYTES_MAX` (32 MiB).
        assert_eq!(fixture.rejected(Command::Txn(Txn::new(vec![], vec![command; 7]))), Rejection::TooCostly);
    }
}

#[test]
fn move_that_fails_after_copying_its_element_is_charged() {
    let mut fixture = Fixture::new();
    let element_bytes = long_list(&mut fixture).len();
    fixture.run(Command::OnCollection(OnCollection { key: numbered(1), call: call("sadd", &["member"]) }));
    let push = PushCommand(call("rpush", &[]).command);
    let moved = MoveElement { from: k(), pop: call("lpop", &[]), to: numbered(1), push };
    assert_eq!(fixture.rejected(Command::MoveElement(moved)), Rejection::WrongType);
    assert!(fixture.0.last_entry_bytes() >= element_bytes);
}

#[test]
fn dry_run_commits_a_value_instead_of_repeating_its_searches() {
    let mut fixture = Fixture::new();
    let missing = long_list(&mut fixture);
    let mut dry_run = DryRun::new(GroupTime::ZERO, &TtlPolicies::new());
    dry_run.add(&k(), Some(fixture.entry()), GroupTime::ZERO);
    dry_run.run(&on_k("lrem", &["0", &missing]));
    assert_eq!(dry_run.commands(), []);
    let mut dry_run = DryRun::new(GroupTime::ZERO, &TtlPolicies::new());
    dry_run.add(&k(), None, GroupTime::ZERO);
    dry_run.run(&on_k("rpush", &vec!["x"; 10_000]));
    let entry = dry_run.entry(&k(), &crate::map::ValuePart::Full);
    let mut dry_run = DryRun::new(GroupTime::ZERO, &TtlPolicies::new());
    dry_run.add(&k(), entry, GroupTime::ZERO);

    // After a few iterations, the commit repeats the commands. After many, it writes the resulting list.
    for round in 0..250 {
        dry_run.run(&on_k("rpush", &["y", "z"]));
        dry_run.run(&on_k("lrem", &["0", "y"]));
        if round == 10 {
            assert_eq!(dry_run.commands().len(), 22);
        }
    }
    assert!(matches!(dry_run.commands()[..], [Command::Set(_)]));
}
