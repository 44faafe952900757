//! Checks the documented disk usage limit under sustained overwrites in several groups.
//!
//! `QUORATE_SOAK_ROUNDS` sets the number of rounds and selects larger limits.

use std::time::Duration;

use quorate_node::RequestContext;
use quorate_node::storage::snapshot_policy::Policy;
use quorate_primitives::GroupId;
use quorate_state::command::Command;

use super::fakes::*;

/// Values that are written over and over.
const KEYS: u64 = 400;
/// The number of writes in one pass, each with a different value.
const WRITES: u64 = 1000;
/// The number of passes if `QUORATE_SOAK_ROUNDS` is not set.
const ROUNDS: u32 = 8;
/// The maximum log overhead per value, in bytes.
const ENTRY_BYTES: u64 = 256;
/// The segment count at which the log compacts, and the extra segments allowed.
const SEGMENTS: [u64; 2] = [8, 3];
/// The snapshot store's fixed overhead: the disk-full reserve, and what one sled database can receive
/// before its size is checked.
const SNAPSHOT_FILES_BYTES: u64 = 8 << 20;

/// Bytes that do not compress, different each time.
fn noise(seed: u64, len: usize) -> String {
    let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut text = String::with_capacity(len + 16);
    while text.len() < len {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        text.push_str(&format!("{random:016x}"));
    }
    text
}

struct Soak {
    single: SingleNode,
    policy: Policy,
    segment: u64,
    value: usize,
    written: u64,
    log_max: u64,
    snapshots_max: u64,
}

impl Soak {
    /// Writes `count` values and returns their size in the log.
    async fn write(&mut self, count: u64) -> u64 {
        let commands: Vec<Command> = (0..count)
            .map(|_| {
                self.written += 1;
                let name = format!("key-{}", self.written % KEYS);
                set(&name, noise(self.written, self.value))
            })
            .collect();
        for written in self
            .single
            .node
            .write_many(&commands, RequestContext::internal(within(Duration::from_secs(30))))
            .await
        {
            written.unwrap();
        }
        // Include the key and the framing of each entry.
        count * (self.value as u64 + ENTRY_BYTES)
    }

    /// Returns each group's id, log size and snapshot size.
    fn groups(&self) -> Vec<(GroupId, u64, u64)> {
        let parts = self.single.control();
        let snapshot = |id| parts.storage.replicas.deps().snapshots.current(id).map_or(0, |s| s.bytes());
        let group = |group: std::sync::Arc<quorate_group::Group>| {
            (group.id(), group.snapshots().log_bytes_and_new()[0], snapshot(group.id()))
        };
        parts.storage.replicas.all().into_iter().map(group).collect()
    }

    /// Returns the groups whose log exceeds its limit by more than `waiting` bytes.
    fn too_long(&self, waiting: u64) -> Vec<(GroupId, u64, u64)> {
        let mut groups = self.groups();
        groups.retain(|&(_, log, snapshot)| log > self.log_limit(snapshot) + waiting);
        groups
    }

    fn log_limit(&self, snapshot: u64) -> u64 {
        self.policy.retained_bytes() + self.policy.threshold(snapshot)
    }

    /// Checks the file sizes against the formula. `waiting` is the bytes written while snapshots may have
    /// been queued.
    fn check_files(&mut self, waiting: u64) {
        let groups = self.groups();
        let live: u64 =
            groups.iter().map(|&(_, _, snapshot)| self.log_limit(snapshot)).sum::<u64>() + waiting;
        let [kept, more] = SEGMENTS.map(|segments| segments * self.segment);
        let log = self.single.control().storage.replicas.deps().log.stats().disk_bytes;
        assert!(log <= kept.max(2 * live) + more, "the log takes {log} bytes, {live} live at most");
        let snapshots: u64 = groups.iter().map(|&(_, _, snapshot)| snapshot).sum();
        // The snapshot being written may be its group's first, so use the map size as its upper limit.
        let maps = self.single.control().storage.replicas.all();
        let largest = maps.iter().map(|group| group.map().read().stats().bytes).max().unwrap_or(0);
        let database = self.single.control().storage.replicas.deps().snapshots.disk_bytes().unwrap();
        let most = 3 * (snapshots + largest) + SNAPSHOT_FILES_BYTES;
        assert!(
            database <= most,
            "the snapshots take {database} bytes on disk, {snapshots} live: {groups:?}"
        );
        self.log_max = self.log_max.max(log);
        self.snapshots_max = self.snapshots_max.max(database);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: many keys or requests"]
async fn the_disk_a_node_takes_stays_bounded() {
    let long: Option<u32> = std::env::var("QUORATE_SOAK_ROUNDS").ok().map(|text| text.parse().unwrap());
    let (log, segment, value) =
        if long.is_some() { (8 << 20, 8 << 20, 64 << 10) } else { (256 << 10, 1 << 20, 4 << 10) };
    let single = SingleNode::with(|config| (config.snapshot_log, config.log_segment) = (log, segment)).await;
    let policy = Policy::new(log, Duration::from_secs(600));
    let mut soak = Soak { single, policy, segment, value, written: 0, log_max: 0, snapshots_max: 0 };
    for _ in 0..long.unwrap_or(ROUNDS) {
        let bytes = soak.write(WRITES).await;
        assert_eq!(soak.too_long(bytes), [], "{bytes} bytes written since the logs were short");
        soak.check_files(bytes);
        let deadline = within(Duration::from_secs(60));
        while !soak.too_long(0).is_empty() {
            assert!(tokio::time::Instant::now() < deadline, "too much log: {:?}", soak.too_long(0));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        soak.check_files(bytes);
    }
    let taken = soak.groups().iter().filter(|&&(id, _, snapshot)| id != 0 && snapshot > 0).count();
    assert_eq!(taken, 3, "every group took snapshots");
    let total = soak.written * value as u64;
    println!("{total} bytes written; at most {} of log, {} of snapshots", soak.log_max, soak.snapshots_max);
}
