//! Entries that are kept in another cluster too: `quorate mirror` carries the state of keys from one to the other.
//!
//! The last write wins, whichever cluster it was made in. Each state of a key has a [`StateRank`], and a cluster takes a state
//! only if its rank is above that of its own one. So states may come twice, late and in any order, and two clusters that mirror
//! each other end up equal.
//!
//! ```text
//! entry   stamp                    state of the key
//! yes     none, or older           written here, when the entry says
//! yes     newer than the entry     brought by a mirror, with the rank in the stamp
//! no      of a deletion            deleted in another cluster, with the rank in the stamp
//! no      of an entry              brought by a mirror, and gone since
//! no      none                     unknown
//! ```
//!
//! A stamp is written in one step with the entry it is about, under the same key, in a namespace of its own. So both are in one group.

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Reply, Set, Txn};
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::{Entry, ValuePart, entry, put_entry};
use tokio::time::Instant;

use quorate_common::config::consistency::Consistency;
use crate::{Node, Read, ReadOk};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::{MIRROR_TRACE, MIRROR_TRIES_MAX};

/// What the name of the namespace with the stamps ends in.
const STAMPS: &str = ".mirror";
/// The namespace in which mirrors keep how far they are.
pub const CURSORS: &str = "mirrors";

/// Which of two states of a key is the later one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StateRank {
    /// When it was written, in ms of the group that did it. It is at least one above that of the state it replaced, if that came
    /// from another cluster.
    pub time_ms: u64,
    /// The id of the cluster in which it was written. It decides if the times are equal.
    pub cluster: Bytes,
    /// The version that it had there.
    pub version: u64,
}

/// What a key has, or that it has nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirroredState {
    /// It has this entry, as of this group time.
    Entry(StateRank, Entry, u64),
    /// It was deleted. What it had there up to this version is gone.
    Deleted(StateRank, u64),
    /// It is not there, and nobody knows since when. So what came from this cluster has to go, up to this version, and what is
    /// older than this.
    Absent(Option<StateRank>, u64),
}

/// A deletion that somebody was told of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownDeletion {
    /// When it happened, in ms of the group.
    pub time_ms: u64,
    /// The group's version then.
    pub version: u64,
}

/// What became of states that came from another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MergeCounts {
    /// States that were taken.
    pub taken: usize,
    /// States that were older than what was here.
    pub older: usize,
}

/// What is remembered of a state that came from another cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MirrorStamp {
    rank: StateRank,
    what: StampedChange,
}

/// What was done when a stamp was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StampedChange {
    /// The key got an entry.
    Put = 0,
    /// The key was deleted. The version of that is the one before the stamp's.
    Deleted = 1,
    /// The key was not there, and the deletion was only noted.
    Noted = 2,
}

impl MirrorStamp {
    fn to_bytes(&self) -> Bytes {
        let mut out = vec![self.what as u8];
        put_rank(&mut out, &self.rank);
        out.into()
    }

    fn read(value: &Bytes) -> Option<Self> {
        let mut input = Decoder::new(value.clone());
        let what = match input.u8().ok()? {
            0 => StampedChange::Put,
            1 => StampedChange::Deleted,
            2 => StampedChange::Noted,
            _ => return None,
        };
        Some(Self { what, rank: rank(&mut input).ok()? })
    }

    /// Returns the rank of a change that was made here after this state had come.
    fn next(&self, time_ms: u64, cluster: &Bytes, version: u64) -> StateRank {
        StateRank { time_ms: time_ms.max(self.rank.time_ms + 1), cluster: cluster.clone(), version }
    }
}

/// A key as two reads found it: its entry, and its stamp.
struct FoundPair<'a> {
    entry: &'a ReadOk,
    stamp: &'a ReadOk,
}

impl FoundPair<'_> {
    /// Returns whether both are of one moment.
    fn is_whole(&self) -> bool {
        (self.entry.group, self.entry.version) == (self.stamp.group, self.stamp.version)
    }

    /// Returns the key's state, for another cluster.
    fn state(&self, cluster: &Bytes, deleted: Option<KnownDeletion>, only_gone: bool) -> MirroredState {
        let (here, deletion) = (self.rank(cluster), self.deletion(cluster, deleted));
        let was_deleted = self.stamp().is_some_and(|stamp| stamp.what != StampedChange::Put);
        let gone = match &self.entry.entry {
            Some(_) => deleted.map_or(0, |deleted| deleted.version),
            None => self.entry.version,
        };
        match (&self.entry.entry, here.max(deletion.clone())) {
            (Some(entry), Some(rank)) if Some(&rank) != deletion.as_ref() => {
                MirroredState::Entry(rank, entry.clone(), self.entry.time_ms)
            }
            // An entry came after the deletion, from a cluster that did not know of it, and is older.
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

    /// Returns whether the stamp is about the entry.
    fn is_stamped(&self) -> bool {
        let [entry, stamp] =
            [self.entry, self.stamp].map(|found| found.entry.as_ref().map(|entry| entry.version));
        stamp > entry
    }

    /// Returns the rank of a change that was made here. It counts as later than the state before it.
    fn own(&self, cluster: &Bytes, time_ms: u64, version: u64) -> StateRank {
        match (self.stamp(), &self.stamp.entry) {
            (Some(stamp), Some(entry)) if entry.version < version => stamp.next(time_ms, cluster, version),
            _ => StateRank { time_ms, cluster: cluster.clone(), version },
        }
    }

    /// Returns the rank of a deletion, if it was made here.
    fn deletion(&self, cluster: &Bytes, deleted: Option<KnownDeletion>) -> Option<StateRank> {
        let KnownDeletion { time_ms, version } = deleted?;
        let was_brought = self.stamp().is_some_and(|stamp| stamp.what == StampedChange::Deleted)
            && self.stamp.entry.as_ref().is_some_and(|stamp| stamp.version == version + 1);
        (!was_brought).then(|| self.own(cluster, time_ms, version))
    }

    /// Returns the rank of what the key has, or of its absence. Returns `None` if nobody knows.
    fn rank(&self, cluster: &Bytes) -> Option<StateRank> {
        let stamp = self.stamp();
        match &self.entry.entry {
            Some(_) if self.is_stamped() => Some(stamp?.rank),
            Some(entry) => Some(self.own(cluster, entry.modified_ms, entry.version)),
            None => stamp.map(|stamp| match stamp.what {
                StampedChange::Put => stamp.next(0, cluster, 0),
                StampedChange::Deleted | StampedChange::Noted => stamp.rank,
            }),
        }
    }
}

impl Node {
    /// Returns the state of keys, in order, each with what somebody was told of its deletion. With `only_gone`, a key that is not
    /// there is [`MirroredState::Absent`], whatever is known of it. The states end early if there is no room for more in one answer.
    pub async fn mirrored_states(
        &self,
        namespace: &str,
        keys: &[(Bytes, Option<KnownDeletion>)],
        only_gone: bool,
        deadline: Instant,
    ) -> Result<Vec<(Bytes, MirroredState)>> {
        let (own, stamps) = (self.namespace(namespace)?, self.made(&format!("{namespace}{STAMPS}")).await?);
        let cluster = self.own_cluster()?;
        let mut states = Vec::with_capacity(keys.len());
        for _ in 0..MIRROR_TRIES_MAX {
            let left = &keys[states.len()..];
            let found =
                self.look(left.iter().map(|(key, _)| key), (own, stamps), ValuePart::Whole, deadline).await?;
            let pairs = found.chunks(2).zip(left);
            for (pair, (key, deleted)) in pairs {
                let found = match pair {
                    [Ok(entry), Ok(stamp)] => FoundPair { entry, stamp },
                    [Err(error), _] | [_, Err(error)]
                        if states.is_empty() || error.kind != ErrorKind::TooLarge =>
                    {
                        return Err(error.clone());
                    }
                    _ => return Ok(states),
                };
                if !found.is_whole() {
                    break;
                }
                states.push((key.clone(), found.state(&cluster, *deleted, only_gone)));
            }
            if states.len() == keys.len() {
                return Ok(states);
            }
        }
        Ok(states)
    }

    /// Takes states that come from another cluster, if they are newer than what is here.
    pub async fn merge(
        &self,
        namespace: &str,
        from: &Bytes,
        mut states: Vec<(Bytes, MirroredState)>,
        deadline: Instant,
    ) -> Result<MergeCounts> {
        let (own, stamps) = (self.namespace(namespace)?, self.made(&format!("{namespace}{STAMPS}")).await?);
        self.made(CURSORS).await?;
        let (cluster, mut counts) = (self.own_cluster()?, MergeCounts::default());
        for _ in 0..MIRROR_TRIES_MAX {
            let found = self
                .look(states.iter().map(|(key, _)| key), (own, stamps), ValuePart::Head, deadline)
                .await?;
            let (mut tried, mut commands) = (Vec::new(), Vec::new());
            for (pair, (key, state)) in found.chunks(2).zip(states) {
                let [Ok(entry), Ok(stamp)] = pair else {
                    return Err(pair.iter().find_map(|found| found.clone().err()).unwrap_or_else(no_answer));
                };
                let found = FoundPair { entry, stamp };
                let (change, stamp) = match decide(&found, &state, (&cluster, from)) {
                    MergeStep::Take(stamp) => (Some(&state), stamp),
                    MergeStep::Stamp(stamp) => (None, stamp),
                    MergeStep::Ignore => {
                        counts.older += 1;
                        continue;
                    }
                };
                let is_taken = change.is_some();
                commands.push(command((own, stamps), &key, &found, (change, stamp))?);
                tried.push((is_taken, (key, state)));
            }
            states = Vec::new();
            for (done, (is_taken, tried)) in self.write_many(&commands, deadline).await.into_iter().zip(tried)
            {
                match done?.reply {
                    Reply::Many(replies) => {
                        if let Some(Reply::Rejected(rejection)) = replies.first() {
                            return Err(Error::not_applied(ErrorKind::InvalidValue, rejection.to_string()));
                        }
                        counts.taken += usize::from(is_taken);
                        counts.older += usize::from(!is_taken);
                    }
                    // Somebody else has changed the key.
                    _ => states.push(tried),
                }
            }
            if states.is_empty() {
                return Ok(counts);
            }
        }
        Err(Error::unknown(ErrorKind::Timeout, "some keys change all the time; try again"))
    }

    /// Returns a namespace, which is made if need be.
    async fn made(&self, name: &str) -> Result<NamespaceId> {
        if let Ok(id) = self.namespace(name) {
            return Ok(id);
        }
        self.change_namespace(name, |_| {}).await?;
        self.namespace(name)
    }

    fn own_cluster(&self) -> Result<Bytes> {
        let id =
            self.cluster_id().ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "no cluster yet"))?;
        Ok(id.into())
    }

    /// Reads the entry and the stamp of each key.
    async fn look<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
        (own, stamps): (NamespaceId, NamespaceId),
        part: ValuePart,
        deadline: Instant,
    ) -> Result<Vec<Result<ReadOk>>> {
        let mut reads = Vec::new();
        for key in keys {
            for (namespace, part) in [(own, part.clone()), (stamps, ValuePart::Whole)] {
                let key = in_namespace(namespace, key)?;
                reads.push(Read { key, consistency: Consistency::Linearizable, max_staleness: None, part });
            }
        }
        Ok(self.read_many(reads, deadline).await)
    }
}

/// What is done with a state that came.
#[derive(Debug, PartialEq, Eq)]
enum MergeStep {
    /// It is newer than what is here, and gets this stamp.
    Take(MirrorStamp),
    /// What is here stays, and gets a stamp: so it is known later that whoever deletes this has known that state.
    Stamp(MirrorStamp),
    /// Nothing.
    Ignore,
}

/// Decides what is done with a state that came from another cluster.
fn decide(found: &FoundPair<'_>, state: &MirroredState, (cluster, from): (&Bytes, &Bytes)) -> MergeStep {
    let (here, is_here) = (found.rank(cluster), found.entry.entry.is_some());
    let deletion = if is_here { StampedChange::Deleted } else { StampedChange::Noted };
    // What came from there, and is there no more, was deleted later.
    let after = |gone: u64| {
        let here = here.clone().filter(|here| is_here && here.cluster == *from && here.version <= gone)?;
        Some(StateRank { version: here.version + 1, ..here })
    };
    let (rank, what) = match state {
        MirroredState::Entry(rank, ..) => (rank.clone(), StampedChange::Put),
        MirroredState::Deleted(rank, gone) => (after(*gone).unwrap_or_default().max(rank.clone()), deletion),
        MirroredState::Absent(rank, gone) => {
            let rank = rank.clone().max(after(*gone)).filter(|rank| is_here && here.as_ref() < Some(rank));
            return rank
                .map_or(MergeStep::Ignore, |rank| MergeStep::Take(MirrorStamp { rank, what: deletion }));
        }
    };
    match here {
        // What was written here and is not here any more was deleted since.
        _ if what == StampedChange::Put && rank.cluster == *cluster && !is_here => MergeStep::Ignore,
        Some(here) if here < rank => MergeStep::Take(MirrorStamp { rank, what }),
        Some(here) if here > rank && here.cluster == *cluster && is_here && !found.is_stamped() => {
            MergeStep::Stamp(MirrorStamp { rank: here, what: StampedChange::Put })
        }
        Some(_) => MergeStep::Ignore,
        None => MergeStep::Take(MirrorStamp { rank, what }),
    }
}

/// Returns the command that takes a state, or that only writes a stamp, unless somebody changes the key meanwhile.
fn command(
    (own, stamps): (NamespaceId, NamespaceId),
    key: &Bytes,
    found: &FoundPair<'_>,
    (state, stamp): (Option<&MirroredState>, MirrorStamp),
) -> Result<Command> {
    let (key, stamp_key, condition) = (in_namespace(own, key)?, in_namespace(stamps, key)?, Condition::None);
    let entry = match state {
        Some(MirroredState::Entry(_, entry, now_ms)) => Some((entry, *now_ms)),
        Some(_) => None,
        None => found.entry.entry.as_ref().map(|entry| (entry, found.entry.time_ms)),
    };
    let left_ms = entry.map(|(entry, now_ms)| Some(entry.deadline?.saturating_sub(now_ms).max(1)));
    // The stamp stays for a while after the key has gone.
    let expiry = match left_ms {
        Some(None) => Expiry::Never,
        left_ms => Expiry::AfterMs(left_ms.flatten().unwrap_or(0) + MIRROR_TRACE.as_millis() as u64),
    };
    let change = state.map(|_| match entry {
        Some((entry, _)) => {
            let (key, value, content) = (key.clone(), entry.value.clone(), entry.content.clone());
            let expiry = left_ms.flatten().map_or(Expiry::Never, Expiry::AfterMs);
            Command::Set(Set { key, value, content, expiry, condition })
        }
        None => Command::Delete(Delete { key: key.clone(), condition }),
    });
    let watched = vec![(key, found.entry.unchanged()), (stamp_key.clone(), found.stamp.unchanged())];
    let (value, content) = (stamp.to_bytes(), Content::Octets);
    let stamp = Command::Set(Set { key: stamp_key, value, content, expiry, condition });
    Ok(Command::Txn(Txn { watched, commands: change.into_iter().chain([stamp]).collect() }))
}

fn in_namespace(namespace: NamespaceId, key: &Bytes) -> Result<Key> {
    Key::new(namespace, key).map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))
}

fn no_answer() -> Error {
    Error::of_read(ErrorKind::Internal, "no answer")
}

fn put_rank(out: &mut Vec<u8>, rank: &StateRank) {
    put_u64(out, rank.time_ms);
    put_bytes(out, &rank.cluster);
    put_varint(out, rank.version);
}

fn rank(input: &mut Decoder) -> Result<StateRank, DecodeError> {
    Ok(StateRank { time_ms: input.u64()?, cluster: input.bytes()?, version: input.varint()? })
}

/// The first byte of encoded states. It names the form of the others.
const FORM: u8 = 1;

/// Encodes states for another cluster.
pub fn encode_states(states: &[(Bytes, MirroredState)]) -> Vec<u8> {
    let mut out = vec![FORM];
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
            put_u64(out, *now_ms);
            put_entry(out, entry);
        });
    }
    out
}

/// Decodes states of another cluster.
///
/// # Errors
/// If they are something else, or in a form of another version.
pub fn decode_states(bytes: Bytes) -> Result<Vec<(Bytes, MirroredState)>> {
    read_states(Decoder::new(bytes)).map_err(|error| {
        let detail = format!("these are no states of a cluster of this version: {error}");
        Error::not_applied(ErrorKind::BadRequest, detail)
    })
}

fn read_states(mut input: Decoder) -> Result<Vec<(Bytes, MirroredState)>, DecodeError> {
    let mut states = Vec::new();
    if input.remaining() > 0 && input.u8()? != FORM {
        return Err(DecodeError::Invalid("form"));
    }
    while input.remaining() > 0 {
        let (key, is_absent, gone) = (input.bytes()?, input.bool()?, input.varint()?);
        let rank = input.option(rank)?;
        let found = input.option(|input| Ok((input.u64()?, entry(input)?)))?;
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
