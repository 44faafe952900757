//! Property tests of cross-group commits. A prepare followed by a commit must have the same effect as
//! applying the commands directly. A prepare followed by an abort must have no effect. Both must be true
//! whatever other clients do in between.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestCaseResult;

use super::*;
use crate::map::{ChangeKind, ChangeRecord, KeyEvent, KeyLocation, RemovalCause, Revision, SlotSet};
use crate::snapshot::{ChunkWriter, read_all};

const TESTED: TxnId = TxnId(1);
const READER: TxnId = TxnId(2);

/// A command, or one that needs the token of a key's current fill lease.
#[derive(Debug, Clone)]
enum Action {
    Plain(Command),
    Fill(Set),
    Renew(Key, u64),
}

impl Action {
    fn command(&self, map: &TtlMap) -> Command {
        let token = |key: &Key| {
            let lease = key.fill_lease();
            let found = map.admit(KeyLocation::of(&lease), Condition::None).unwrap();
            found.as_ref().and_then(fill_token).unwrap_or(0)
        };
        match self {
            Self::Plain(command) => command.clone(),
            Self::Fill(set) => Command::Fill(Fill::value(set.clone(), token(&set.key))),
            Self::Renew(key, ttl_ms) => {
                Command::RenewFillLease(RenewFillLease::new(key.clone(), token(key), *ttl_ms))
            }
        }
    }
}

/// Returns one of only four keys, so that the actions often conflict.
fn hot_key() -> impl Strategy<Value = Key> {
    select(arbitrary::keys()[1..5].to_vec())
}

/// Returns an action that may be part of a transaction, and has no condition on versions.
fn cache_action() -> BoxedStrategy<Action> {
    let tags = || select(vec![Tags::default(), Tags::of(["red"]).unwrap()]);
    let set = || {
        (hot_key(), tags(), 1..200u64).prop_map(|(key, tags, ttl_ms)| Set {
            key,
            value: ttl_ms.to_string().into(),
            content: Content::Octets.tagged(tags),
            expiry: Expiry::AfterMs(ttl_ms),
            condition: Condition::None,
        })
    };
    let plain = prop_oneof![
        set().prop_map(Command::Set),
        hot_key().prop_map(|key| Command::Get(Get::full(key))),
        hot_key().prop_map(|key| Command::Delete(Delete { key, condition: Condition::None })),
        (hot_key(), tags()).prop_map(|(key, tags)| Command::Fill(Fill::marker(
            key,
            Fill::ABSENT,
            300,
            tags,
            None
        ))),
        arbitrary::on_fields(),
    ];
    prop_oneof![
        8 => plain.prop_map(Action::Plain),
        1 => set().prop_map(Action::Fill),
        1 => (hot_key(), select(vec![0, 300])).prop_map(|(key, ttl_ms)| Action::Renew(key, ttl_ms)),
    ]
    .boxed()
}

/// Returns the command that grants a fill lease. Like a node's, it also watches the key.
pub(super) fn grant_lease(key: Key) -> Command {
    let acquire = AcquireLock::new(key.fill_lease(), String::new(), 300);
    let watched = vec![(key.fill_lease(), Condition::Absent), (key, Condition::None)];
    Command::Txn(Txn::new(watched, vec![Command::AcquireLock(acquire)]))
}

/// Returns an action of another client.
fn other_action() -> BoxedStrategy<Action> {
    let invalidation = select(vec![Invalidation::Tag(0, "red".into()), Invalidation::Prefix(0, "x".into())]);
    let plain = prop_oneof![
        5 => hot_key().prop_map(grant_lease),
        2 => invalidation.prop_map(|one| Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations: vec![one] })),
        1 => Just(Command::Flush(Flush::all_slots(Some(0)))),
    ];
    prop_oneof![2 => cache_action(), 1 => plain.prop_map(Action::Plain)].boxed()
}

#[derive(Debug, Clone)]
struct Case {
    before: Vec<Action>,
    tested: Vec<Action>,
    /// The actions between the prepare and the finish, each after a pause in ms.
    between: Vec<(u64, Action)>,
    commits: bool,
    is_pipeline: bool,
    /// Whether keyspace events are enabled. Without them, a prepare computes an unconditional `SET` without
    /// a scratch map, and the test also restores the prepared state from a snapshot.
    has_events: bool,
}

fn case() -> impl Strategy<Value = Case> {
    use prop::collection::vec;
    let any_keyed = || arbitrary::keyed().prop_map(Action::Plain).boxed();
    let policies = arbitrary::set_namespaces().prop_map(Action::Plain);
    let read_lock = hot_key().prop_map(|key| {
        let txn = Txn::new(Vec::new(), vec![Command::Get(Get::full(key))]);
        Action::Plain(Command::Prepare(Prepare::lock(READER, txn)))
    });
    let before = vec(prop_oneof![20 => other_action(), 10 => any_keyed(), 1 => policies], 0..16);
    let tested = vec(prop_oneof![cache_action(), any_keyed()], 1..6);
    let between = vec((0..60u64, prop_oneof![5 => other_action(), 1 => read_lock]), 0..6);
    (before, tested, between, prop::bool::weighted(0.75), any::<[bool; 2]>()).prop_map(
        |(before, tested, between, commits, [is_pipeline, has_events])| Case {
            before,
            tested,
            between,
            commits,
            is_pipeline,
            has_events,
        },
    )
}

fn apply(map: &mut TtlMap, command: Command) -> Reply {
    map.apply(&arbitrary::packed(map.time_ms().as_ms(), 0, &[command])).unwrap().replies.remove(0)
}

fn entry_of(map: &TtlMap, key: &Key) -> Option<Entry> {
    if let Lookup::Hit(entry) = map.get(key) { Some(entry) } else { None }
}

/// Clears the version of a collection, so that entries can be compared. The expiry of fields gives a hash a
/// new version, which depends on when the hash is unlocked.
fn unversioned(entry: Entry) -> Entry {
    if matches!(entry.content, Content::Collection(_)) { Entry { version: 0, ..entry } } else { entry }
}

fn unversioned_reply(reply: Reply) -> Reply {
    match reply {
        Reply::Found(Some(entry)) => Reply::Found(Some(Box::new(unversioned(*entry)))),
        Reply::Many(replies) => Reply::Many(replies.into_iter().map(unversioned_reply).collect()),
        other => other,
    }
}

/// Takes the events of a log entry, without those of the expiry at its end.
fn command_events(map: &mut TtlMap) -> Vec<KeyEvent> {
    map.events().take().into_iter().take_while(|event| !event.name.ends_with("expired")).collect()
}

/// What a local read found, which a client may have cached.
#[derive(Debug)]
struct CachedRead {
    key: Key,
    version: Option<u64>,
    revision: Revision,
}

/// Two maps with the same history, except that one prepares the transaction.
struct Twins {
    direct: TtlMap,
    prepared: TtlMap,
    reads: Vec<CachedRead>,
}

impl Twins {
    /// Lets time pass, and makes the version counters of both maps equal, so that later writes get the same
    /// versions and fill tokens.
    fn pause(&mut self, pause_ms: u64) {
        for map in [&mut self.direct, &mut self.prepared] {
            map.apply(&arbitrary::packed(map.time_ms().plus_ms(pause_ms).as_ms(), 0, &[])).unwrap();
        }
        self.direct.keyspace.raise_version(self.prepared.version());
        self.prepared.keyspace.raise_version(self.direct.version());
    }

    /// Applies a command to both maps, unless it must wait for a lock. Returns whether it was applied.
    fn try_apply(&mut self, command: &Command) -> Result<bool, TestCaseError> {
        let reply = apply(&mut self.prepared, command.clone());
        if reply == Reply::Rejected(Rejection::Locked) {
            return Ok(false);
        }
        let expected = apply(&mut self.direct, command.clone());
        prop_assert_eq!(unversioned_reply(reply), unversioned_reply(expected), "{:?}", command);
        Ok(true)
    }

    /// Checks that readers that need not wait find the same entries, tags, leases and cached absences.
    fn read_all_keys(&mut self) -> TestCaseResult {
        let map = &self.prepared;
        for key in arbitrary::keys() {
            for read in [key.clone(), key.fill_lease()] {
                if map.view().undecided_since(&read, map.time_ms()).is_some() {
                    break;
                }
                let [found, expected] = [map, &self.direct].map(|map| entry_of(map, &read).map(unversioned));
                prop_assert_eq!(found, expected, "{:?}", read);
            }
            let version = entry_of(map, &key).map(|entry| entry.version);
            self.reads.push(CachedRead { key, version, revision: map.revision() });
        }
        Ok(())
    }

    /// Checks that the change feed is in order, and that it and `WATCH` notice every read that is out of
    /// date.
    fn check_feed(&mut self) -> TestCaseResult {
        let feed = self.prepared.change_feed().take();
        let mut versions = BTreeMap::new();
        for change in &feed {
            let Some(last) = change.key().and_then(|key| versions.insert(key, change.version)) else {
                continue;
            };
            let is_put = matches!(change.kind, ChangeKind::Put(_));
            prop_assert!(last + u64::from(is_put) <= change.version, "{:?} follows version {}", change, last);
        }
        for read in &self.reads {
            let follows = |change: &&ChangeRecord| {
                let is_expiry = matches!(change.kind, ChangeKind::Removed(_, RemovalCause::Expire));
                change.revision > read.revision || is_expiry && change.revision == read.revision
            };
            let mut later = feed.iter().filter(follows);
            let unchanged = read.version.map_or(Condition::AbsentSince(read.revision), Condition::Version);
            if later.clone().any(|change| change.kind == ChangeKind::Put(read.key.clone())) {
                prop_assert!(
                    !self.prepared.meets(&read.key, unchanged),
                    "WATCH misses a write after {:?}",
                    read
                );
            }
            if entry_of(&self.prepared, &read.key).map(|entry| entry.version) != read.version {
                let is_invalidated = later.any(|change| change.key().is_none_or(|key| *key == read.key));
                prop_assert!(is_invalidated, "no change follows {:?}", read);
            }
        }
        prop_assert!(feed.is_sorted_by_key(|change| change.revision));
        Ok(())
    }
}

fn check(case: &Case) -> TestCaseResult {
    let mut twins = Twins { direct: Fixture::new().0, prepared: Fixture::new().0, reads: Vec::new() };
    for action in &case.before {
        twins.try_apply(&action.command(&twins.direct))?;
        twins.pause(5);
    }
    twins.direct.events().enable(case.has_events);
    twins.prepared.events().enable(case.has_events);

    let txn = Txn::new(Vec::new(), case.tested.iter().map(|action| action.command(&twins.direct)).collect());
    let prepare = Prepare { is_pipeline: case.is_pipeline, ..Prepare::lock(TESTED, txn.clone()) };
    let reply = apply(&mut twins.prepared, Command::Prepare(prepare));
    prop_assert!(twins.prepared.events().take().is_empty());
    if case.commits {
        prop_assert_eq!(reply, apply(&mut twins.direct, Command::Txn(txn)));
    }
    let expected_events = command_events(&mut twins.direct);
    if !case.has_events {
        let chunks: Vec<Vec<u8>> = ChunkWriter::new(twins.prepared.freeze()).collect();
        twins.prepared = read_all(1, &chunks).unwrap();
    }
    twins.prepared.change_feed().enable(true);
    twins.read_all_keys()?;

    let mut waiting = Vec::new();
    for (pause_ms, action) in &case.between {
        twins.pause(*pause_ms);
        // A lease that the transaction revokes is still in this map, so this also tries outdated tokens.
        let command = action.command(&twins.prepared);
        if !twins.try_apply(&command)? {
            waiting.push(command);
        }
        twins.read_all_keys()?;
    }

    twins.prepared.events().take();
    apply(&mut twins.prepared, Command::Finish(Finish { id: TESTED, commits: case.commits }));
    prop_assert_eq!(command_events(&mut twins.prepared), expected_events);
    twins.read_all_keys()?;
    waiting.push(Command::Finish(Finish { id: READER, commits: true }));
    for command in &waiting {
        twins.pause(0);
        twins.try_apply(command)?;
        twins.read_all_keys()?;
    }
    prop_assert!(!twins.prepared.has_txns());
    prop_assert_eq!(twins.prepared.validate(), Ok(()));
    twins.check_feed()
}

proptest! {
    #![proptest_config(arbitrary::cases(2048))]

    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn prepare_and_finish_equal_direct_application(case in case()) {
        check(&case)?;
    }
}
