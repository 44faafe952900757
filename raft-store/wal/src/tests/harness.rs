//! Test harness: a WAL without threads on a faulty disk, and the reference model it is compared with.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_primitives::GroupId;
use quorate_primitives::power_loss::TestRng;

use crate::error::WalError;
use crate::operation::{Callback, LogChange, LogOperation};
use crate::options::WalOptions;
use crate::preallocate::{Preallocator, SegmentSource};
use crate::record::{EntryId, LogEntry};
use crate::recover::recover;
use crate::segment::SegmentPool;
use crate::segment_thread::InlineSource;
use crate::state::WalState;
use crate::testing::FaultyDisk;
use crate::writer::Writer;

/// A [`ModelRun`] shrinks its log before one in this many flushes.
const FLUSHES_PER_SHRINK: u32 = 11;

/// Small segments and a small cache, to exercise rotation, removal, compaction and disk reads constantly.
pub(super) const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 2048,
    segments_max: 3,
    cache_bytes: 2000,
    queue_bytes: 1 << 20,
    salt: 99,
    clock: || 0,
    sync_within: std::time::Duration::ZERO,
    boot_id: 1,
};

/// The expected state of one group.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct ModelGroup {
    pub(super) vote: Option<Bytes>,
    pub(super) purged: Option<EntryId>,
    pub(super) entries: BTreeMap<u64, LogEntry>,
}

/// The expected state of a log. Empty groups are not listed.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Model(pub(super) BTreeMap<GroupId, ModelGroup>);

impl Model {
    fn last(&self, group: GroupId) -> Option<u64> {
        let state = self.0.get(&group)?;
        state.entries.keys().next_back().copied().or(state.purged.map(|id| id.index))
    }

    pub(super) fn apply(&mut self, change: &LogChange) {
        match change {
            LogChange::Append { group, entries, .. } => {
                let all = &mut self.0.entry(*group).or_default().entries;
                all.extend(entries.iter().map(|entry| (entry.id.index, entry.clone())));
            }
            LogChange::Vote { group, vote } => {
                self.0.entry(*group).or_default().vote = Some(vote.clone());
            }
            LogChange::Truncate { group, from } => {
                self.0.entry(*group).or_default().entries.split_off(from);
            }
            LogChange::Clear { group } => {
                let vote = self.0.remove(group).and_then(|state| state.vote);
                self.0.insert(*group, ModelGroup { vote, ..ModelGroup::default() });
            }
            LogChange::Recovered { .. } => {}
            LogChange::Purge { group, upto } => {
                let state = self.0.entry(*group).or_default();
                if state.purged.is_none_or(|purged| purged.index < upto.index) {
                    state.purged = Some(*upto);
                    state.entries = state.entries.split_off(&(upto.index + 1));
                }
            }
        }
        self.0.retain(|_, state| *state != ModelGroup::default());
    }

    /// Returns a random valid change for one of three groups. The third group rarely purges.
    pub(super) fn random_change(&self, rng: &mut TestRng) -> LogChange {
        let group = rng.below(3) as GroupId;
        let last = self.last(group);
        match rng.below(10) {
            0..6 => {
                let next = last.map_or(0, |last| last + 1);
                let entries = (next..next + 1 + rng.below(3)).map(|index| random_entry(index, rng));
                LogChange::Append { group, entries: entries.collect(), deferred: false }
            }
            6 => LogChange::Vote { group, vote: rng.below(1 << 30).to_le_bytes().to_vec().into() },
            7 if rng.below(6) == 0 => LogChange::Clear { group },
            7 => LogChange::Truncate { group, from: self.first(group).max(back(last, rng.below(4))) },
            _ if group == 2 && rng.below(8) > 0 => self.random_change(rng),
            _ => LogChange::Purge { group, upto: id(back(last, rng.below(12)) + rng.below(3), 1) },
        }
    }

    fn first(&self, group: GroupId) -> u64 {
        self.0.get(&group).and_then(|state| state.purged).map_or(0, |id| id.index + 1)
    }
}

fn back(last: Option<u64>, steps: u64) -> u64 {
    last.unwrap_or(0).saturating_sub(steps)
}

/// An entry's id, of node 1.
pub(super) fn id(index: u64, term: u64) -> EntryId {
    EntryId { term, node: 1, index }
}

/// An entry of `len` bytes.
pub(super) fn entry(index: u64, len: usize) -> LogEntry {
    LogEntry { id: id(index, 1), kind: 1, payload: vec![index as u8; len].into() }
}

fn random_entry(index: u64, rng: &mut TestRng) -> LogEntry {
    let limit = if rng.below(30) == 0 { 5000 } else { 150 };
    let len = rng.below(limit) as usize;
    let term = 1 + rng.below(1000);
    LogEntry { id: id(index, term), kind: 1, payload: vec![rng.below(256) as u8; len].into() }
}

/// A log without threads.
pub(super) struct TestWal {
    pub(super) memory: Arc<Mutex<WalState>>,
    pub(super) writer: Writer,
    pub(super) supply: Arc<Preallocator>,
    acknowledged: Arc<AtomicUsize>,
}

impl TestWal {
    /// Opens the log on `disk`.
    pub(super) fn open(disk: &FaultyDisk) -> Result<Self, WalError> {
        Self::open_with(disk, OPTIONS)
    }

    pub(super) fn open_with(disk: &FaultyDisk, options: WalOptions) -> Result<Self, WalError> {
        Self::open_with_source(disk, options, |inline, _| Box::new(inline))
    }

    /// Opens the log with a custom segment source, which also gets access to the log's state.
    pub(super) fn open_with_source(
        disk: &FaultyDisk,
        options: WalOptions,
        source: impl FnOnce(InlineSource, Arc<Mutex<WalState>>) -> Box<dyn SegmentSource>,
    ) -> Result<Self, WalError> {
        let mut recovered = recover(disk, &options, &|_, _| ())?;
        let spares = std::mem::take(&mut recovered.spares);
        let pool = SegmentPool::new(Arc::new(disk.clone()), recovered.segment_id.salt, spares, &options);
        let supply = Arc::new(Preallocator::new(recovered.prepared.take(), recovered.active_bytes));
        let next = recovered.segment_id.segment + 1;
        let memory = Arc::<Mutex<WalState>>::default();
        let inline = InlineSource::new(supply.clone(), pool, next, options.segment_bytes);
        let source = source(inline, memory.clone());
        let (writer, known) = Writer::new(Arc::new(disk.clone()), recovered, source, options)
            .map_err(WalError::io("the log"))?;
        *memory.lock() = known;
        Ok(Self { memory, writer, supply, acknowledged: Arc::default() })
    }

    /// Enqueues a change.
    pub(super) fn change(&self, change: LogChange) -> io::Result<()> {
        self.change_tracked(change, Arc::default())
    }

    /// Enqueues a change, and sets `durable` once it is acknowledged.
    fn change_tracked(&self, change: LogChange, durable: Arc<AtomicBool>) -> io::Result<()> {
        let acknowledged = self.acknowledged.clone();
        let done = Box::new(move |result: io::Result<()>| {
            acknowledged.fetch_add(usize::from(result.is_ok()), Ordering::SeqCst);
            durable.store(result.is_ok(), Ordering::SeqCst);
        });
        let done = Callback::new(Some(done));
        let charged = change.cost();
        self.memory.lock().enqueue(LogOperation { change, done, charged, number: 0, enqueued_ns: 0 })
    }

    /// Enqueues an append.
    pub(super) fn append(&self, group: GroupId, entries: Vec<LogEntry>) {
        self.change(LogChange::Append { group, entries, deferred: false }).unwrap();
    }

    /// Flushes the pending operations. Returns whether all of them were acknowledged.
    pub(super) fn flush(&mut self) -> bool {
        let waiting = {
            let memory = self.memory.lock();
            memory.queue.len() + memory.waiting.len()
        };
        self.acknowledged.store(0, Ordering::SeqCst);
        self.writer.flush(&self.memory).complete();
        self.acknowledged.load(Ordering::SeqCst) == waiting && self.memory.lock().failure.is_none()
    }

    /// Flushes the pending operations. Returns the bytes of the queue's capacity that this has released.
    pub(super) fn flush_and_count_released(&mut self) -> usize {
        let completions = self.writer.flush(&self.memory);
        let released = completions.charged;
        completions.complete();
        released
    }

    /// Runs one compaction step. Returns whether there is more to do.
    pub(super) fn compact(&mut self) -> bool {
        self.writer.compact(&self.memory).complete();
        self.writer.is_compacting()
    }

    /// Reads all entries of a group.
    pub(super) fn read(&self, group: GroupId) -> io::Result<Vec<LogEntry>> {
        let locations = self.memory.lock().find(group, 0, u64::MAX, u64::MAX)?;
        locations.into_iter().map(|location| location.load()).collect()
    }

    /// Returns the log's whole state as readers see it.
    pub(super) fn state(&self) -> Model {
        let mut model = Model::default();
        for group in 0..3 {
            let entries = self.read(group).unwrap();
            let memory = self.memory.lock();
            let vote = memory.index.groups().get(&group).and_then(|state| state.vote.clone());
            let purged = memory.view.groups.get(&group).and_then(|view| view.purged);
            let entries = entries.into_iter().map(|entry| (entry.id.index, entry)).collect();
            model.0.insert(group, ModelGroup { vote, purged, entries });
        }
        model.0.retain(|_, state| *state != ModelGroup::default());
        model
    }

    /// Segments in use.
    pub(super) fn segments(&self) -> usize {
        self.memory.lock().files.len()
    }
}

/// A log with two models of it: the acknowledged state, and that state plus the pending operations.
pub(super) struct ModelRun {
    pub(super) wal: TestWal,
    pub(super) durable: Model,
    pub(super) expected: Model,
    /// The changes submitted since everything was last durable, each with whether it was acknowledged.
    pub(super) pending: Vec<(LogChange, Arc<AtomicBool>)>,
    flushes: u32,
}

impl ModelRun {
    /// Opens `disk`, which must hold one of the `allowed` states.
    pub(super) fn begin(disk: &FaultyDisk, allowed: [&Model; 2]) -> Result<Self, WalError> {
        let wal = TestWal::open(disk)?;
        let actual = wal.state();
        assert!(allowed.contains(&&actual), "found {actual:#?}\ninstead of one of {allowed:#?}");
        Ok(Self { wal, durable: actual.clone(), expected: actual, pending: Vec::new(), flushes: 0 })
    }

    /// Runs random operations, with occasional flushes and seals, until `steps` are done or the log fails.
    /// Entries are compared with the model after every step, and the whole state after every complete flush.
    pub(super) fn run_steps(&mut self, steps: u64, rng: &mut TestRng) {
        for _ in 0..steps {
            let change = self.expected.random_change(rng);
            self.expected.apply(&change);
            let acknowledged = Arc::<AtomicBool>::default();
            self.pending.push((change.clone(), acknowledged.clone()));
            self.wal.change_tracked(change, acknowledged).unwrap();
            self.check_entries();
            if rng.below(3) == 0 && !self.flush(rng) {
                return;
            }
        }
    }

    /// Returns `false` once the log has failed. On a full disk a flush may be partial.
    fn flush(&mut self, rng: &mut TestRng) -> bool {
        // Operations may come while an idle log compacts or shrinks.
        self.flushes += 1;
        self.wal.memory.lock().shrink_requested = self.flushes.is_multiple_of(FLUSHES_PER_SHRINK);
        self.wal.compact();
        if self.wal.flush() {
            self.durable = self.expected.clone();
            self.pending.clear();
            assert_eq!(self.wal.state(), self.durable);
            if rng.below(4) == 0 {
                while self.wal.compact() {}
                self.wal.writer.seal(&self.wal.memory).complete();
            }
        }
        self.wal.memory.lock().failure.is_none()
    }

    fn check_entries(&self) {
        for (&group, expected) in &self.expected.0 {
            assert!(self.wal.read(group).unwrap().iter().eq(expected.entries.values()));
        }
    }
}
