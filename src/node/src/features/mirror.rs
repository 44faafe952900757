//! Conflict resolution for `quorate mirror`, which copies the state of keys between two clusters.
//!
//! The last write wins, whichever cluster it was made in. Every state of a key has a [`StateRank`], and a
//! cluster accepts a state only if it outranks the local one. States may therefore arrive late, twice or
//! out of order, and two clusters that mirror each other converge. The mirror reads the states with
//! `Mirror::states` in the source cluster, and passes them to `Mirror::merge` in the destination.
//!
//! When a cluster accepts a state, it stores the state's rank in a *stamp*. The stamp is written atomically
//! with the entry, under the same key in a separate namespace, so both are in the same group. The two
//! determine the state of the key:
//!
//! ```text
//! entry   stamp                    state of the key
//! yes     none, or older           written locally, at the entry's time
//! yes     newer than the entry     mirrored, with the rank in the stamp
//! no      of a deletion            deleted remotely, with the rank in the stamp
//! no      of an entry              mirrored, and removed since
//! no      none                     unknown
//! ```

pub(crate) mod transfer;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::namespace::MIRROR_STAMPS;
use quorate_config::read_consistency::Consistency;
use quorate_primitives::GroupId;
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use quorate_primitives::key::{Key, LOCK_PREFIX, NamespaceId};
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Reply, Set, Txn};
use quorate_state::map::{Entry, ValuePart, entry, put_entry};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::errors::{invalid_value, partly_applied};
use crate::limits::{
    GROUP_TIME_READ_TIMEOUT, MIRROR_CLUSTER_ID_BYTES_MAX, MIRROR_STATES_BYTES_MAX, MIRROR_STATES_MAX,
    MIRROR_TOMBSTONE_TTL, MIRROR_TRIES_MAX,
};
use crate::{Node, Read, ReadOk, RequestContext, Requesters};

/// The namespace in which mirrors store their cursors.
pub const CURSORS: &str = "mirrors";

/// The rank that orders a mirrored key's states across clusters, for last-write-wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StateRank {
    /// The time of the write in its group. If it replaced a state from another cluster, it is at least one
    /// greater than that state's.
    pub time_ms: GroupTime,
    /// The id of the originating cluster, which breaks ties.
    pub cluster: Bytes,
    /// The version in the originating cluster.
    pub version: u64,
}

/// The state of a key, as sent to another cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirroredState {
    /// The key has this entry. The last field is the group time at which the entry was read, to which its
    /// expiry times are relative.
    Entry(StateRank, Entry, GroupTime),
    /// The key was deleted. The source cluster's values up to the given version are obsolete.
    Deleted(StateRank, u64),
    /// The key is absent since an unknown time. The receiver deletes its entry if it came from the source at
    /// or before this version, or has a lower rank.
    Absent(Option<StateRank>, u64),
}

impl MirroredState {
    /// Returns whether [`Mirror::states`] has left out the value, which needs [`Mirror::parts`].
    pub fn is_large(&self) -> bool {
        matches!(self, Self::Entry(_, entry, _) if entry.len > chunk_bytes() as u64)
    }
}

/// A deletion reported by the change feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDeletion {
    /// The group time of the deletion.
    pub time_ms: GroupTime,
    /// The group's version at the deletion.
    pub version: u64,
}

/// A key's state, as [`Mirror::states`] has read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadState {
    /// The key.
    pub key: Bytes,
    /// The state.
    pub state: MirroredState,
    /// Whether a mirror has written the key, and it was removed here before it could expire.
    pub is_removed: bool,
}

/// The result of merging states from another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MergeCounts {
    /// The number of incoming key states that were applied.
    pub applied: usize,
    /// The number of incoming key states that were ignored because the local state is newer.
    pub stale: usize,
}

/// A stamp: the stored last-write-wins rank of a key state that came from another cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MirrorStamp {
    rank: StateRank,
    change: StampedChange,
}

/// The change to a key that was applied along with its mirror stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StampedChange {
    Put = 0,
    /// The key was deleted, at the version just before the stamp's.
    Deleted = 1,
    /// The key was already absent, so the deletion was only recorded.
    Recorded = 2,
}

impl MirrorStamp {
    fn to_bytes(&self) -> Bytes {
        let mut out = vec![self.change as u8];
        put_rank(&mut out, &self.rank);
        out.into()
    }

    fn read(value: &Bytes) -> Option<Self> {
        let mut input = Decoder::new(value.clone());
        let change = match input.u8().ok()? {
            0 => StampedChange::Put,
            1 => StampedChange::Deleted,
            2 => StampedChange::Recorded,
            _ => return None,
        };
        Some(Self { change, rank: rank(&mut input).ok()? })
    }

    /// Returns the rank of a local change made after this state arrived.
    fn next(&self, time_ms: GroupTime, cluster: &Bytes, version: u64) -> StateRank {
        StateRank { time_ms: time_ms.max(self.rank.time_ms.plus_ms(1)), cluster: cluster.clone(), version }
    }
}

/// The results of reading a key's entry and its mirror stamp.
struct EntryAndStamp<'a> {
    entry: &'a ReadOk,
    stamp: &'a ReadOk,
}

impl EntryAndStamp<'_> {
    /// Returns whether the entry and its stamp were read at the same revision, that is, from the same state
    /// of the group.
    fn is_consistent(&self) -> bool {
        (self.entry.group, self.entry.revision) == (self.stamp.group, self.stamp.revision)
    }

    /// Returns the state to send to another cluster. `cluster` is the id of this cluster, and the other
    /// arguments are as for `Mirror::states`.
    fn state(&self, cluster: &Bytes, deleted: Option<KnownDeletion>, only_gone: bool) -> MirroredState {
        let here = self.rank(cluster);
        let deletion = self.deletion(cluster, deleted);
        let was_deleted = self.stamp().is_some_and(|stamp| stamp.change != StampedChange::Put);

        // The version up to which this cluster's values of the key are obsolete.
        let gone = match &self.entry.entry {
            Some(_) => deleted.map_or(0, |deleted| deleted.version),
            // The read has waited for any prepared transaction on the key, so the key's next version will
            // be higher than this revision.
            None => self.entry.revision.0,
        };
        match (&self.entry.entry, here.max(deletion.clone())) {
            (Some(entry), Some(rank)) if Some(&rank) != deletion.as_ref() => {
                MirroredState::Entry(rank, entry.clone(), self.entry.time_ms)
            }
            // The entry arrived after the deletion, from a cluster unaware of it, but ranks lower.
            (Some(_), Some(rank)) => MirroredState::Deleted(rank, gone),
            (None, Some(rank)) if !only_gone && (was_deleted || deletion.is_some()) => {
                MirroredState::Deleted(rank, gone)
            }
            (_, rank) => MirroredState::Absent(rank, gone),
        }
    }

    fn stamp(&self) -> Option<MirrorStamp> {
        MirrorStamp::read(&self.stamp.entry.as_ref()?.value)
    }

    /// Returns whether a mirrored entry is gone, although it cannot have expired. `lifetime_ms` is the time
    /// after which the namespace's settings may remove any entry.
    fn is_removed(&self, lifetime_ms: Option<u64>) -> bool {
        let (None, Some(stamp)) = (&self.entry.entry, &self.stamp.entry) else { return false };

        // A stamp outlives its entry by the TTL of a tombstone.
        let now_ms = self.stamp.time_ms;
        let tombstone_ms = MIRROR_TOMBSTONE_TTL.as_millis() as u64;
        let has_expired = stamp.expiry_time.is_some_and(|time_ms| time_ms.ms_since(now_ms) <= tombstone_ms)
            || lifetime_ms.is_some_and(|lifetime_ms| now_ms.ms_since(stamp.modified_ms) >= lifetime_ms);
        !has_expired && self.stamp().is_some_and(|stamp| stamp.change == StampedChange::Put)
    }

    /// Returns whether the entry has the name and the metadata of a lock, and was written in this cluster.
    fn may_be_own_lock(&self, key: &[u8], cluster: &Bytes) -> bool {
        let is_like_lock = |entry: &Entry| entry.content == Content::Json && entry.expiry_time.is_some();
        key.starts_with(LOCK_PREFIX)
            && self.entry.entry.as_ref().is_some_and(is_like_lock)
            && self.rank(cluster).is_some_and(|rank| rank.cluster == *cluster)
    }

    /// Returns whether the mirror stamp was written after the entry, and so describes it.
    fn is_stamped(&self) -> bool {
        let [entry, stamp] =
            [self.entry, self.stamp].map(|found| found.entry.as_ref().map(|entry| entry.version));
        stamp > entry
    }

    /// Returns the rank of a local change, which always outranks the state it replaced.
    fn own(&self, cluster: &Bytes, time_ms: GroupTime, version: u64) -> StateRank {
        match (self.stamp(), &self.stamp.entry) {
            (Some(stamp), Some(entry)) if entry.version < version => stamp.next(time_ms, cluster, version),
            _ => StateRank { time_ms, cluster: cluster.clone(), version },
        }
    }

    /// Returns the last-write-wins rank of a deletion, if it originated in this cluster.
    fn deletion(&self, cluster: &Bytes, deleted: Option<KnownDeletion>) -> Option<StateRank> {
        let KnownDeletion { time_ms, version } = deleted?;
        let was_brought = self.stamp().is_some_and(|stamp| stamp.change == StampedChange::Deleted)
            && self.stamp.entry.as_ref().is_some_and(|stamp| stamp.version == version + 1);
        (!was_brought).then(|| self.own(cluster, time_ms, version))
    }

    /// Returns the rank of the key's entry or absence, or `None` if it is unknown. If a mirrored entry has
    /// been removed here, the time of the removal is unknown, so the absence ranks just above that entry.
    fn rank(&self, cluster: &Bytes) -> Option<StateRank> {
        let stamp = self.stamp();
        match &self.entry.entry {
            Some(_) if self.is_stamped() => Some(stamp?.rank),
            Some(entry) => Some(self.own(cluster, entry.modified_ms, entry.version)),
            None => stamp.map(|stamp| match stamp.change {
                StampedChange::Put => stamp.next(GroupTime::ZERO, cluster, 0),
                StampedChange::Deleted | StampedChange::Recorded => stamp.rank,
            }),
        }
    }
}

/// Exchanges the states of keys with another cluster.
#[derive(Clone, Copy)]
pub struct Mirror<'a> {
    pub(crate) node: &'a Node,
}

impl Mirror<'_> {
    /// Returns the time of each data group, by which its writes are ranked. A group that does not respond in
    /// time is left out.
    pub async fn group_times(&self) -> Vec<GroupTime> {
        let requests = self.node.requests();
        let Some(metadata) = requests.router.metadata() else { return Vec::new() };

        let deadline = Instant::now() + GROUP_TIME_READ_TIMEOUT;
        let time_of = |group: GroupId| async move {
            let local_ms = self.node.storage().replicas.get(group).and_then(|own| own.synchronized_ms());
            match local_ms {
                Some(time_ms) => Some(time_ms),
                None => requests.coordinator.read_time(group, deadline).await.ok(),
            }
        };
        join_all(metadata.groups.keys().copied().map(time_of)).await.into_iter().flatten().collect()
    }

    /// Returns an id that no earlier or later namespace of this name has: its database number, and the epoch
    /// in which that number was last freed.
    ///
    /// # Errors
    /// If this node has no cluster metadata yet.
    pub fn namespace_id(&self, db: NamespaceId) -> Result<String> {
        let metadata = self.node.requests().router.require_metadata()?;
        Ok(format!("{db}.{}", metadata.namespace_epochs.deleted_at(db)))
    }

    /// Returns the states of the keys, in order. Each key comes with the deletion that the change feed
    /// reported for it, if any. `only_gone` is for a caller that only wants to know which keys no longer
    /// exist: no values are read, and a missing key is always [`MirroredState::Absent`]. The result may
    /// cover only the leading keys, because of the response size limit or of concurrent writes.
    /// [Large](MirroredState::is_large) values are left out.
    ///
    /// # Errors
    /// `unknown-namespace`, `bad-key`, or the first error of [`Node::read`]. `too-large` is returned only for
    /// the first key. Also fails if the namespace for the mirror stamps cannot be created.
    pub async fn states(
        &self,
        namespace: &str,
        keys: &[(Bytes, Option<KnownDeletion>)],
        only_gone: bool,
        context: RequestContext<'_>,
    ) -> Result<Vec<ReadState>> {
        let namespaces = self.namespace_ids(namespace, context.requesters).await?;
        let settings = self.node.namespaces().settings_of(namespaces.own);
        let lifetime_ms = settings.ttl_max_ms.into_iter().chain(settings.idle_ttl_ms).min();
        let cluster = self.own_cluster()?;
        let mut states = Vec::with_capacity(keys.len());
        let part = if only_gone { ValuePart::Metadata } else { ValuePart::UpTo(chunk_bytes() as u64) };
        let mut bytes = 0;

        for _ in 0..MIRROR_TRIES_MAX {
            let left = &keys[states.len()..];
            let names = left.iter().map(|(key, _)| key);
            let found = self.read_with_stamps(names, namespaces, part.clone(), context).await?;

            let pairs = found.chunks(2).zip(left);
            for (pair, (key, deleted)) in pairs {
                let found = match pair {
                    [Ok(entry), Ok(stamp)] => EntryAndStamp { entry, stamp },
                    [Err(error), _] | [_, Err(error)]
                        if states.is_empty() || error.kind != ErrorKind::TooLarge =>
                    {
                        return Err(error.clone());
                    }
                    _ => return Ok(states),
                };
                if !found.is_consistent() {
                    break;
                }

                let state = found.state(&cluster, *deleted, only_gone);
                states.push(ReadState { key: key.clone(), state, is_removed: found.is_removed(lifetime_ms) });
                bytes += key.len() + found.entry.entry.as_ref().map_or(0, Entry::uncompressed_bytes);
                if bytes >= MIRROR_STATES_BYTES_MAX {
                    return Ok(states);
                }
            }

            if states.len() == keys.len() {
                return Ok(states);
            }
        }
        Ok(states)
    }

    /// Applies the states from another cluster that outrank the local ones.
    ///
    /// # Errors
    /// Those of [`Self::states`] and [`Node::write`]; `invalid-value` if a state is rejected; `timeout` if
    /// concurrent writes keep changing the keys. Each key is merged separately, so the outcome of a failed
    /// merge of several keys is `unknown`. Merging the same states again is safe.
    pub async fn merge(
        &self,
        namespace: &str,
        from: &Bytes,
        states: Vec<(Bytes, MirroredState)>,
        context: RequestContext<'_>,
    ) -> Result<MergeCounts> {
        let has_several_keys = states.len() > 1;
        let merged = self.merge_each(namespace, from, states, context).await;
        if has_several_keys { merged.map_err(partly_applied) } else { merged }
    }

    /// Merges each key in a transaction of its own. An error describes only the first key that failed.
    async fn merge_each(
        &self,
        namespace: &str,
        from: &Bytes,
        mut states: Vec<(Bytes, MirroredState)>,
        context: RequestContext<'_>,
    ) -> Result<MergeCounts> {
        let namespaces = self.namespace_ids(namespace, context.requesters).await?;
        self.ensure_namespace(CURSORS, context.requesters).await?;
        let cluster = self.own_cluster()?;
        let mut counts = MergeCounts::default();
        for _ in 0..MIRROR_TRIES_MAX {
            let names = states.iter().map(|(key, _)| key);
            let found = self.read_with_stamps(names, namespaces, ValuePart::Metadata, context).await?;
            let mut tried = Vec::new();
            let mut commands = Vec::new();
            for (pair, (key, state)) in found.chunks(2).zip(states) {
                let [Ok(entry), Ok(stamp)] = pair else {
                    return Err(pair.iter().find_map(|found| found.clone().err()).unwrap_or_else(no_result));
                };
                let found = EntryAndStamp { entry, stamp };
                // The other cluster's maximum TTL may have removed its copy of a lock early. The owner in
                // this cluster still relies on the original.
                if matches!(state, MirroredState::Absent(..)) && found.may_be_own_lock(&key, &cluster) {
                    counts.stale += 1;
                    continue;
                }

                let (change, stamp) = match decide(&found, &state, &cluster, from) {
                    MergeStep::Take(stamp) => (Some(&state), stamp),
                    MergeStep::Stamp(stamp) => (None, stamp),
                    MergeStep::Ignore => {
                        counts.stale += 1;
                        continue;
                    }
                };
                let is_applied = change.is_some();
                commands.push(command(namespaces, &key, &found, change, stamp)?);
                tried.push((is_applied, (key, state)));
            }
            states = Vec::new();
            for (result, (is_applied, tried)) in
                self.node.write_many(&commands, context).await.into_iter().zip(tried)
            {
                match result?.reply {
                    Reply::Many(replies) => {
                        if let Some(Reply::Rejected(rejection)) = replies.first() {
                            return Err(invalid_value(rejection.to_string()));
                        }
                        counts.applied += usize::from(is_applied);
                        counts.stale += usize::from(!is_applied);
                    }
                    // The key changed concurrently; retry.
                    _ => states.push(tried),
                }
            }
            if states.is_empty() {
                return Ok(counts);
            }
        }
        Err(Error::unknown(
            ErrorKind::Timeout,
            "concurrent writes kept changing some keys during the merge of \
            mirrored data; try again",
        ))
    }

    /// Returns the ids of a namespace and of the namespace of its stamps, which is created if necessary.
    async fn namespace_ids(&self, namespace: &str, requesters: &Requesters) -> Result<MirrorNamespaces> {
        let own = self.node.namespace(namespace, requesters)?;
        let stamps = self.ensure_namespace(&format!("{namespace}{MIRROR_STAMPS}"), requesters).await?;
        Ok(MirrorNamespaces { own, stamps })
    }

    async fn ensure_namespace(&self, name: &str, requesters: &Requesters) -> Result<NamespaceId> {
        if let Ok(id) = self.node.namespace(name, requesters) {
            return Ok(id);
        }
        Ok(self.node.namespaces().change(requesters, name, |_| {}).await?.db)
    }

    fn own_cluster(&self) -> Result<Bytes> {
        let id = self.node.storage().cluster_id().ok_or_else(|| {
            Error::not_applied(ErrorKind::NotReady, "this node has not joined a cluster yet")
        })?;
        Ok(id.into())
    }

    /// Reads keys linearizably. Returns two results for each key: its entry, and then its stamp.
    async fn read_with_stamps<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
        namespaces: MirrorNamespaces,
        part: ValuePart,
        context: RequestContext<'_>,
    ) -> Result<Vec<Result<ReadOk>>> {
        let mut reads = Vec::new();
        for key in keys {
            for (namespace, part) in [(namespaces.own, part.clone()), (namespaces.stamps, ValuePart::Full)] {
                let key = in_namespace(namespace, key)?;
                reads.push(Read::new(key, Consistency::Linearizable, part));
            }
        }
        Ok(self.node.read_many(reads, context).await)
    }
}

/// The namespaces of mirrored keys.
#[derive(Debug, Clone, Copy)]
struct MirrorNamespaces {
    /// The namespace of the keys themselves.
    own: NamespaceId,
    /// The namespace of their mirror stamps.
    stamps: NamespaceId,
}

/// How to merge a key's state received from another cluster.
#[derive(Debug, PartialEq, Eq)]
enum MergeStep {
    /// The incoming state is newer: apply it with this stamp.
    Take(MirrorStamp),
    /// Keep the local entry but stamp it, so that its later deletion is known to outrank the incoming state.
    Stamp(MirrorStamp),
    Ignore,
}

/// Decides how to merge a state from the cluster with the id `from`. `cluster` is the id of this cluster.
fn decide(found: &EntryAndStamp<'_>, state: &MirroredState, cluster: &Bytes, from: &Bytes) -> MergeStep {
    let here = found.rank(cluster);
    let is_here = found.entry.entry.is_some();
    let deletion = if is_here { StampedChange::Deleted } else { StampedChange::Recorded };

    // If the local entry came from the source cluster and is now gone there, its deletion must outrank it.
    let after = |gone: u64| {
        let here = here.clone().filter(|here| is_here && here.cluster == *from && here.version <= gone)?;
        Some(StateRank { version: here.version + 1, ..here })
    };

    let (rank, change) = match state {
        MirroredState::Entry(rank, ..) => (rank.clone(), StampedChange::Put),
        MirroredState::Deleted(rank, gone) => (after(*gone).unwrap_or_default().max(rank.clone()), deletion),
        MirroredState::Absent(rank, gone) => {
            let rank = rank.clone().max(after(*gone)).filter(|rank| is_here && here.as_ref() < Some(rank));
            return rank
                .map_or(MergeStep::Ignore, |rank| MergeStep::Take(MirrorStamp { rank, change: deletion }));
        }
    };

    match here {
        // An entry that originated here and is no longer here has since been deleted.
        _ if change == StampedChange::Put && rank.cluster == *cluster && !is_here => MergeStep::Ignore,
        Some(here) if here < rank => MergeStep::Take(MirrorStamp { rank, change }),
        Some(here) if here > rank && here.cluster == *cluster && is_here && !found.is_stamped() => {
            MergeStep::Stamp(MirrorStamp { rank: here, change: StampedChange::Put })
        }
        Some(_) => MergeStep::Ignore,
        None => MergeStep::Take(MirrorStamp { rank, change }),
    }
}

/// Returns the transaction that applies a state, or only writes a stamp, provided that the key has not
/// changed.
fn command(
    namespaces: MirrorNamespaces,
    key: &Bytes,
    found: &EntryAndStamp<'_>,
    state: Option<&MirroredState>,
    stamp: MirrorStamp,
) -> Result<Command> {
    let own_key = in_namespace(namespaces.own, key)?;
    let stamp_key = in_namespace(namespaces.stamps, key)?;
    let condition = Condition::None;

    let entry = match state {
        Some(MirroredState::Entry(_, entry, now_ms)) => Some((entry, *now_ms)),
        Some(_) => None,
        None => found.entry.entry.as_ref().map(|entry| (entry, found.entry.time_ms)),
    };

    // The remaining TTL: `None` without an entry, and `Some(None)` for an entry that never expires.
    let left_ms = entry.map(|(entry, now_ms)| Some(entry.expiry_time?.ms_since(now_ms).max(1)));
    // The mirror stamp outlives the key for a while, as a tombstone.
    let expiry = match left_ms {
        Some(None) => Expiry::Never,
        left_ms => Expiry::AfterMs(left_ms.flatten().unwrap_or(0) + MIRROR_TOMBSTONE_TTL.as_millis() as u64),
    };

    // `Set` takes the TTLs of hash fields instead of their expiry times, so `now_ms` is subtracted from
    // those.
    let change = state.map(|_| match entry {
        Some((entry, now_ms)) => {
            let key = own_key.clone();
            let value = entry.value.clone();
            let mut content = entry.content.clone();
            content.shift_field_expiry_times(now_ms.as_ms().cast_signed().saturating_neg());
            let expiry = left_ms.flatten().map_or(Expiry::Never, Expiry::AfterMs);
            Command::Set(Set { key, value, content, expiry, condition })
        }
        None => Command::Delete(Delete { key: own_key.clone(), condition }),
    });

    let watched = vec![(own_key, found.entry.unchanged()), (stamp_key.clone(), found.stamp.unchanged())];
    let value = stamp.to_bytes();
    let content = Content::Octets;
    let stamp = Command::Set(Set { key: stamp_key, value, content, expiry, condition });
    Ok(Command::Txn(Txn::new(watched, change.into_iter().chain([stamp]).collect())))
}

fn in_namespace(namespace: NamespaceId, key: &Bytes) -> Result<Key> {
    Key::new(namespace, key).map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))
}

fn no_result() -> Error {
    Error::internal("the read returned no result").without_outcome()
}

fn put_rank(out: &mut Vec<u8>, rank: &StateRank) {
    put_u64(out, rank.time_ms.as_ms());
    put_bytes(out, &rank.cluster);
    put_varint(out, rank.version);
}

fn rank(input: &mut Decoder) -> Result<StateRank, DecodeError> {
    let rank = StateRank {
        time_ms: GroupTime::from_ms(input.u64()?),
        cluster: input.bytes()?,
        version: input.varint()?,
    };
    if rank.cluster.len() > MIRROR_CLUSTER_ID_BYTES_MAX {
        return Err(DecodeError::Invalid("cluster id, which may have at most 64 bytes"));
    }
    Ok(rank)
}

/// The first byte of an encoded list of states. A part of a large value begins with 2 instead.
const FORMAT_VERSION: u8 = 1;

/// Encodes the states of mirrored keys for another cluster.
pub fn encode_states(states: &[(Bytes, MirroredState)]) -> Vec<u8> {
    let mut out = vec![FORMAT_VERSION];
    for (key, state) in states {
        put_bytes(&mut out, key);
        let (rank, entry, gone) = match state {
            MirroredState::Entry(rank, entry, now_ms) => (Some(rank), Some((entry, now_ms)), 0),
            MirroredState::Deleted(rank, gone) => (Some(rank), None, *gone),
            MirroredState::Absent(rank, gone) => (rank.as_ref(), None, *gone),
        };
        out.push(u8::from(matches!(state, MirroredState::Absent(..))));
        put_varint(&mut out, gone);
        put_option(&mut out, rank, put_rank);
        put_option(&mut out, entry, |out, (entry, now_ms)| {
            put_u64(out, now_ms.as_ms());
            put_entry(out, entry);
        });
    }
    out
}

/// Decodes states from another cluster.
///
/// # Errors
/// If the data is malformed or has another format version.
pub fn decode_states(bytes: Bytes) -> Result<Vec<(Bytes, MirroredState)>> {
    read_states(Decoder::new(bytes)).map_err(malformed)
}

fn malformed(error: DecodeError) -> Error {
    let detail = format!("the mirrored key data is malformed or from an incompatible version: {error}");
    Error::not_applied(ErrorKind::BadRequest, detail)
}

fn read_states(mut input: Decoder) -> Result<Vec<(Bytes, MirroredState)>, DecodeError> {
    let mut states = Vec::new();
    if input.remaining() > 0 && input.u8()? != FORMAT_VERSION {
        return Err(DecodeError::Invalid("form"));
    }
    while input.remaining() > 0 {
        if states.len() == MIRROR_STATES_MAX {
            return Err(DecodeError::Invalid("number of states"));
        }
        let key = input.bytes()?;
        let is_absent = input.bool()?;
        let gone = input.varint()?;
        let rank = input.option(rank)?;
        let found = input.option(|input| Ok((GroupTime::from_ms(input.u64()?), entry(input)?)))?;
        found.iter().try_for_each(|(_, entry)| entry.validate())?;
        let state = match (is_absent, rank, found) {
            (false, Some(rank), Some((now_ms, entry))) => MirroredState::Entry(rank, entry, now_ms),
            (false, Some(rank), None) => MirroredState::Deleted(rank, gone),
            (true, rank, None) => MirroredState::Absent(rank, gone),
            _ => return Err(DecodeError::Invalid("state")),
        };
        states.push((key, state));
    }
    Ok(states)
}

#[cfg(test)]
mod tests;
