//! Tests of commands that store the result of a set operation.

use quorate_primitives::limits::{COMMAND_WORK_BYTES_MAX, MEMBER_WORK_BYTES};

use super::*;
use crate::collection::{CollectionCall, CollectionCommand, CollectionReply, Combination, SetOperation};
use crate::map::{DryRun, TtlPolicies};

/// The number of members from which visiting a whole set is too costly while the log is applied.
const LARGE: usize = COMMAND_WORK_BYTES_MAX / MEMBER_WORK_BYTES + 1;

fn named(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

fn zadd(name: &str, members: usize) -> Command {
    let arguments =
        (0..members).flat_map(|member| [member, member]).map(|n| Bytes::from(n.to_string())).collect();
    let call = CollectionCall { command: CollectionCommand::find(b"zadd").unwrap(), arguments };
    Command::OnCollection(OnCollection { key: named(name), call })
}

fn store(query: StoreQuery, sources: &[&str]) -> Command {
    Command::Store(Store { to: k(), sources: sources.iter().map(|name| named(name)).collect(), query })
}

fn combined(operation: SetOperation, sources: &[&str]) -> Command {
    store(StoreQuery::SortedSets(Combination::new(operation)), sources)
}

fn count(members: usize) -> Reply {
    Reply::Collection(CollectionReply::count(members).encode())
}

#[test]
fn store_cost_follows_the_members_visited() {
    let mut fixture = Fixture::new();
    fixture.run(zadd("large", LARGE));
    fixture.run(zadd("small", 2));
    let range =
        |last: &str| store(StoreQuery::Range(vec![b"0".to_vec(), last.as_bytes().to_vec()]), &["large"]);
    assert_eq!(fixture.run(combined(SetOperation::Intersection, &["large", "small"])), count(2));
    assert_eq!(fixture.run(combined(SetOperation::Difference, &["small", "large"])), count(0));
    assert_eq!(fixture.run(range("2")), count(3));
    let union = combined(SetOperation::Union, &["small", "large"]);
    assert_eq!(fixture.rejected(range("-1")), Rejection::TooCostly);
    assert_eq!(fixture.rejected(union.clone()), Rejection::TooCostly);

    // A dry run, which a node executes outside the log, has no such limit. It commits only the result.
    let mut dry_run = DryRun::new(fixture.0.time_ms(), &TtlPolicies::new());
    for key in union.keys() {
        let Lookup::Hit(entry) = fixture.0.get(key) else { panic!("no entry") };
        dry_run.add(key, Some(entry), fixture.0.time_ms());
    }
    assert_eq!(dry_run.run(&union), count(LARGE));
    assert!(matches!(&dry_run.commands()[..], [Command::Set(set)] if set.key == k()));
}

#[test]
fn store_replaces_any_value_and_its_expiry_time() {
    let mut fixture = Fixture::new();
    fixture.run(zadd("z", 2));
    fixture.run(set_full("v", Content::Octets, Expiry::AfterMs(10_000), Condition::None));
    assert_eq!(fixture.rejected(combined(SetOperation::Union, &["z", "k"])), Rejection::WrongType);
    assert_eq!(fixture.rejected(store(StoreQuery::Sets(SetOperation::Union), &["z"])), Rejection::WrongType);
    fixture.0.events().enable(true);
    assert_eq!(fixture.run(combined(SetOperation::Union, &["z", "absent"])), count(2));
    assert_eq!(fixture.entry().expiry_time, None);
    assert_eq!(fixture.run(combined(SetOperation::Difference, &["k", "z"])), count(0));
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
    let events: Vec<_> = fixture.0.events().take().into_iter().map(|event| event.name).collect();
    assert_eq!(events, ["zunionstore", "del"]);
}
