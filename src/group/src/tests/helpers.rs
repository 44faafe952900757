//! Test helpers: commands, proposals, reads and waits.

use std::sync::mpsc;
use std::time::Duration;

use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_state::command::{Append, Command, Condition, Content, Expiry, Replies, Set};
use quorate_state::map::{Lookup, ValuePart};
use tokio::time::Instant;

use crate::{
    Batch, Group, GroupQuery, LeadershipProof, ProposeError, QueryOutput, QueryResult, ReadIndexError,
};

/// Longer than anything here takes; reaching it is a failure.
pub(super) const LONG: Duration = Duration::from_secs(15);
/// The polling interval for conditions.
pub(super) const POLL: Duration = Duration::from_millis(2);

/// Waits for a condition.
pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let ends = Instant::now() + LONG;
    while !condition() {
        assert!(Instant::now() < ends, "timed out waiting until: {what}");
        tokio::time::sleep(POLL).await;
    }
}

/// Awaits a future, and fails the test on a timeout.
pub(super) async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(LONG, what).await.expect("timed out")
}

/// Sleeps, in tests where time itself is under test.
pub(super) async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Proposes one command at a replica.
pub(super) async fn propose(group: &Group, command: Command) -> Result<Replies, ProposeError> {
    group.propose(Batch::new(&[command])).await
}

/// Returns a deadline that no test reaches.
pub(super) fn later() -> tokio::time::Instant {
    tokio::time::Instant::now() + LONG
}

pub(super) async fn read(group: &Group, name: &str, lease: bool) -> Result<QueryResult, ReadIndexError> {
    soon(group.reads().read(&one_key(name), proof(lease), later())).await
}

/// Returns how a read confirms the leadership: by lease, or by a quorum.
pub(super) fn proof(lease: bool) -> LeadershipProof {
    if lease { LeadershipProof::Lease } else { LeadershipProof::Quorum }
}

pub(super) fn key(name: &str) -> Key {
    Key::new(DEFAULT_NAMESPACE, name.as_bytes()).unwrap()
}

pub(super) fn set(name: &str, value: impl ToString) -> Command {
    set_for(name, value, Expiry::Never)
}

pub(super) fn set_for(name: &str, value: impl ToString, expiry: Expiry) -> Command {
    let value = value.to_string().into();
    let content = Content::Octets;
    let condition = Condition::None;
    Command::Set(Set { key: key(name), value, content, expiry, condition })
}

pub(super) fn append(name: &str, value: &str) -> Command {
    let suffix = value.to_owned().into();
    Command::Append(Append {
        key: key(name),
        suffix,
        content: Content::Octets,
        len_max: 1 << 20,
        condition: Condition::None,
    })
}

/// The value of the one key looked up.
pub(super) fn value(result: &QueryResult) -> Option<String> {
    let QueryOutput::Keys(found) = &result.output else { panic!("not a key lookup: {result:?}") };
    match &found[..] {
        [Lookup::Hit(entry)] => Some(String::from_utf8(entry.value.to_vec()).unwrap()),
        [Lookup::Miss] => None,
        other => panic!("one key was looked up, and this came: {other:?}"),
    }
}

/// A query for one key.
pub(super) fn one_key(name: &str) -> GroupQuery {
    GroupQuery::Keys(vec![(key(name), ValuePart::Full)])
}

/// Waits until a replica knows of a committed entry that it has not applied.
pub(super) async fn committed_unapplied(group: &Group) {
    let applied = || group.leadership.progress.index();
    until("an entry is committed and not applied", || {
        group.status().metrics().local_committed.map(|id| id.index) > applied()
    })
    .await;
}

/// Keeps a replica from applying entries until it is dropped: the replica's map can be read, but not
/// written.
pub(super) struct Paused {
    resume: Option<mpsc::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Paused {
    pub(super) fn at(group: &Group) -> Self {
        let map = group.map().clone();
        let (resume, resumed) = mpsc::channel::<()>();
        let (locking, locked) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            // This lock admits readers and blocks writers.
            let _guard = map.upgradable_read();
            let _ = locking.send(());
            let _ = resumed.recv();
        });
        locked.recv().unwrap();
        Self { resume: Some(resume), thread: Some(thread) }
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        drop(self.resume.take());
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}
