//! openraft's log storage for one group, backed by the node's shared WAL.
//!
//! This module mostly converts types, and [`quorate_wal`] implements openraft's contract. Appended entries
//! are readable when `append` returns. They are acknowledged in order after they are synced, or possibly
//! earlier if they all allow a deferred sync. Uncached entries are read on a blocking thread. Long reads
//! are split into batches of [`READ_BYTES_MAX`].
//!
//! openraft keeps all committed entries in memory until they are applied, whatever their size. It therefore
//! gets only *placeholders* for them, which the state machine replaces through an [`EntryReader`].

mod chunked_read;
mod entry_reader;
mod published;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, Stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::vote::RaftLeaderId as _;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_state::command::CommandBatch;
use quorate_wal::{EntryId, LogBounds, LogEntry, SharedLog};
use tokio::sync::watch;

use self::chunked_read::batch_stream;
pub(crate) use self::entry_reader::EntryReader;
use self::entry_reader::Placeholders;
pub use self::published::PublishedState;
use crate::messages::{membership, put_membership, put_vote, vote};
use crate::repair::CommandAddress;
use crate::types::{LeaderId, LogId, Payload, RaftEntry, TypeConfig, Vote};

/// The maximum size of one batch of a long read, unless its first entry alone is larger.
const READ_BYTES_MAX: u64 = 256 << 10;

/// The kinds of entry, as the WAL stores them: without a payload, with commands, and with a membership.
const BLANK: u8 = 0;
pub(crate) const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// The log of one group. Clones are readers of the same log.
#[derive(Debug, Clone)]
pub struct GroupLog {
    log: SharedLog,
    group: GroupId,
    /// The index of the last entry appended since this log was opened.
    submitted: watch::Sender<u64>,
    published: Arc<PublishedState>,
    placeholders: Arc<Placeholders>,
    /// The commands that an operator has marked as skipped.
    skipped: Arc<[CommandAddress]>,
}

impl GroupLog {
    /// Returns the log of `group`. It is empty if the group is new.
    pub fn new(log: &SharedLog, group: GroupId) -> Self {
        Self {
            log: log.clone(),
            group,
            submitted: watch::Sender::default(),
            published: Arc::default(),
            placeholders: Arc::default(),
            skipped: Arc::default(),
        }
    }

    /// Returns a log that replaces these commands with no-ops whenever their entries are read. So the state
    /// machine and the followers both receive the repaired entries, and the files are never rewritten.
    pub fn skipping(self, commands: &[CommandAddress]) -> Self {
        let skipped = commands.iter().copied().filter(|address| address.group == self.group).collect();
        Self { skipped, ..self }
    }

    /// Returns a channel with the index of the last entry appended since this log was opened, or 0 if there
    /// is none. The entry can be read already, but may not be on disk yet.
    pub fn submitted(&self) -> watch::Receiver<u64> {
        self.submitted.subscribe()
    }

    /// Publishes the stored vote, and returns the `PublishedState` in which all later votes will appear.
    /// The read path checks the replica's vote there without querying openraft. Must be called before
    /// openraft gets this log.
    ///
    /// # Errors
    /// If the log has failed, or the stored vote does not decode.
    pub async fn publish(&mut self) -> io::Result<Arc<PublishedState>> {
        if let Some(vote) = self.read_vote().await? {
            self.published.publish_vote(vote.leader_id);
        }
        Ok(self.published.clone())
    }

    async fn read(&self, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<RaftEntry>> {
        let entries = self.log.fetch(self.group, start, end, bytes_max).await?;
        let mut entries: Vec<RaftEntry> = entries.into_iter().map(from_stored).collect::<Result<_, _>>()?;
        for address in self.skipped.iter() {
            entries.iter_mut().try_for_each(|entry| address.skip_in(entry))?;
        }
        Ok(entries)
    }

    /// Streams the entries `start..end` in batches of at most `bytes_max` bytes, unless one entry alone is
    /// larger. The next batch is prefetched. Fails if the entries do not begin at `start`.
    pub(crate) fn read_batches(
        &self,
        start: u64,
        end: u64,
        bytes_max: u64,
    ) -> impl Stream<Item = io::Result<Vec<RaftEntry>>> + use<> {
        batch_stream(self.clone(), start..end, bytes_max)
    }

    /// Returns the first batch of `start..end`, of at most `bytes_max` bytes unless its first entry alone is
    /// larger. Fails if the entry at `start` was purged, because a caller that applies entries must not skip
    /// any. Returns no entries if the log ends before `start`.
    async fn read_batch(&self, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<RaftEntry>> {
        let entries = self.read(start, end, bytes_max).await?;
        self.check_start(start, end, entries.first().map(|entry| entry.log_id.index))?;
        Ok(entries)
    }

    /// Returns the ids of the entries in a range. Fails if its explicit start was purged.
    fn ids(&self, range: &impl RangeBounds<u64>) -> io::Result<Vec<EntryId>> {
        let (start, end) = bounds(range);
        let ids = self.log.ids(self.group, start, end)?;
        if range.start_bound() != Bound::Unbounded {
            self.check_start(start, end, ids.first().map(|id| id.index))?;
        }
        Ok(ids)
    }

    /// Fails if a read of `start..end`, whose first entry has the index `found`, has skipped purged entries.
    fn check_start(&self, start: u64, end: u64, found: Option<u64>) -> io::Result<()> {
        let begins = match found {
            Some(found) => found == start,
            None => {
                start >= end || self.log.bounds(self.group)?.purged.is_none_or(|purged| purged.index < start)
            }
        };
        if begins {
            return Ok(());
        }
        let what = format!("group {}: entry {start} was purged, the log begins at {found:?}", self.group);
        Err(io::Error::new(io::ErrorKind::NotFound, what))
    }
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let LogBounds { purged, last } = self.log.bounds(self.group)?;
        Ok(LogState { last_purged_log_id: purged.map(log_id), last_log_id: last.map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let stored = self.read_vote().await?;
        assert!(
            stored.is_none_or(|stored| stored.leader_id <= vote.leader_id),
            "invariant 19: a vote only increases, but group {} would go from {stored:?} to {vote}",
            self.group
        );
        let mut bytes = Vec::new();
        put_vote(&mut bytes, vote);
        quorate_primitives::mutant!(ConfirmAfterVote => if !vote.committed {
            return self.log.save_vote(self.group, bytes.into()).await;
        });

        // Publish before storing, so that no read confirms the old leader after this vote has taken effect.
        self.published.publish_vote(vote.leader_id);
        self.log.save_vote(self.group, bytes.into()).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(id) = committed {
            self.log.commit(self.group, entry_id(&id));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.committed(self.group)?.map(log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // The entries may be acknowledged before their sync only if all of them allow it (semi-sync
        // replication).
        let mut deferred = true;
        let entries = entries.into_iter().inspect(|entry| {
            deferred &= matches!(&entry.payload, Payload::Normal(packed) if packed.defers_sync());
            if matches!(entry.payload, Payload::Membership(_)) {
                self.published.publish_membership(entry.log_id);
                self.placeholders.record_membership(entry);
            }
        });
        let entries: Vec<LogEntry> = entries.map(to_stored).collect();
        let last = entries.last().map(|entry| entry.id.index);
        let done = Box::new(|result| callback.io_completed(result));
        match deferred && last.is_some() {
            true => self.log.append_deferred(self.group, entries, done).await?,
            false => self.log.append(self.group, entries, done).await?,
        }
        if let Some(last) = last {
            self.submitted.send_replace(last);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        let committed = self.log.committed(self.group)?;
        assert!(
            committed.is_none_or(|committed| committed.index < from),
            "invariant 43: committed entries are never overwritten, but group {} would lose those from index {from}",
            self.group
        );
        self.log.truncate(self.group, from).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.log.purge(self.group, entry_id(&log_id)).await
    }
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, u64::MAX).await
    }

    /// Returns entries for replication, or nothing if the entry at `start` was purged. A leader retains the
    /// entries it sends, but a deposed leader may purge them while a replication stream is still reading.
    /// openraft would treat an error as a disk failure and stop the group, whereas an empty result makes it
    /// check whether it is still the leader.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        let entries = self.read(start, end, READ_BYTES_MAX).await?;
        let begins = entries.first().is_some_and(|entry| entry.log_id.index == start);
        Ok(if begins { entries } else { Vec::new() })
    }

    /// Returns placeholders for the entries, which openraft only passes on to the state machine. Fails if a
    /// range's explicit start was purged. An unbounded range begins at the start of the log.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (ids, error) = match self.ids(&range) {
            Ok(ids) => (ids, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let placeholders = ids.into_iter().map(|id| Ok(self.placeholders.take(log_id(id))));
        stream::iter(placeholders.chain(error.map(Err)))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let stored = self.log.vote(self.group)?;
        Ok(stored.map(|bytes| vote(&mut Decoder::new(bytes))).transpose()?)
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

/// Converts openraft's log id to that of the write-ahead log.
pub fn entry_id(id: &LogId) -> EntryId {
    EntryId { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

fn log_id(id: EntryId) -> LogId {
    LogId { leader_id: LeaderId::new(id.term, id.node), index: id.index }
}

/// Converts an openraft entry to a WAL entry. A normal entry's payload is shared, not copied.
pub(crate) fn to_stored(entry: RaftEntry) -> LogEntry {
    let (kind, payload) = match entry.payload {
        Payload::Blank => (BLANK, Bytes::new()),
        Payload::Normal(packed) => (NORMAL, packed.as_bytes().clone()),
        Payload::Membership(config) => {
            #[cfg(feature = "mutants")]
            let config = crate::mutants::stored(config);
            let mut bytes = Vec::new();
            put_membership(&mut bytes, &config);
            (MEMBERSHIP, bytes.into())
        }
    };
    LogEntry { id: entry_id(&entry.log_id), kind, payload }
}

/// Converts a WAL entry to an openraft entry.
///
/// # Errors
/// If its payload does not decode.
pub fn from_stored(entry: LogEntry) -> Result<RaftEntry, DecodeError> {
    let payload = match entry.kind {
        BLANK => Payload::Blank,
        NORMAL => Payload::Normal(CommandBatch::from_bytes(entry.payload)?),
        MEMBERSHIP => Payload::Membership(membership(&mut Decoder::new(entry.payload))?),
        kind => return Err(DecodeError::Unknown { what: "entry kind", value: kind.into() }),
    };
    Ok(RaftEntry { log_id: log_id(entry.id), payload })
}

#[cfg(test)]
mod tests;
