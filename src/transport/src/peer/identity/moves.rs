//! Recognises a data directory that a move of its node has left behind (`docs/design/membership.md`).
//!
//! Each process states the moves of its directory in every handshake. The count has a place in each message.
//! Version 4 appends the rest to the end of the message, where older builds ignore it:
//!
//! ```text
//! move ids  id of the latest move u64 | count of the accepted move u64 | its id u64
//! ```
//! The id 0 means that a move has none.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut, TryGetError};
use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_runtime::random;

use super::handshake::HandshakeError;

/// A random number that distinguishes the moves of two copies of a data directory.
pub type MoveId = NonZeroU64;

/// One change of a data directory's peer address. The default stands for a directory that has never moved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Move {
    /// The *move count*: the number of changes, up to and including this one.
    pub count: u64,
    /// The id of this change, or `None` if it is unknown, as for a move with an older build.
    pub id: Option<MoveId>,
}

impl Move {
    /// Returns the id for a new move.
    pub fn new_id() -> MoveId {
        MoveId::new(random::bits64()).unwrap_or(MoveId::MAX)
    }

    /// Returns what is known of a node's latest move once `other` is known too. An id is never replaced with
    /// another one for the same count.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        if self.count == other.count {
            Self { id: self.id.or(other.id), ..self }
        } else {
            std::cmp::max_by_key(self, other, |candidate| candidate.count)
        }
    }

    fn contradicts(self, other: Self) -> bool {
        self.count == other.count && self.id.zip(other.id).is_some_and(|(ours, theirs)| ours != theirs)
    }
}

/// The moves of a data directory, as its process states them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DirectoryMoves {
    /// The latest move, which may be pending.
    pub latest: Move,
    /// The latest move that the cluster has accepted, or `None` if the process is too old to state it.
    pub accepted: Option<Move>,
}

impl DirectoryMoves {
    /// Returns whether another directory has made the `known` move of this node, and left this one behind.
    pub fn is_outdated_by(self, known: Move) -> bool {
        self.latest.count < known.count
            || self.latest.contradicts(known)
            || self.accepted.is_some_and(|accepted| accepted.contradicts(known))
    }

    /// Returns this directory's accepted move, if it has left `other` behind. A pending move proves nothing,
    /// because every copy that starts at a new address has one.
    ///
    /// The pending move of `other` may have been accepted since its handshake. A lower accepted count alone
    /// is therefore not enough, or a clone of a node that has just moved would displace it.
    pub(crate) fn move_that_outdates(self, other: Self) -> Option<Move> {
        let theirs = other.accepted.unwrap_or(other.latest);
        self.accepted.filter(|&ours| ours.count > theirs.count && other.is_outdated_by(ours))
    }

    /// Returns the moves that an older build states, which are only a count.
    pub(crate) const fn without_ids(count: u64) -> Self {
        Self { latest: Move { count, id: None }, accepted: None }
    }

    /// Appends the end of a message.
    pub(crate) fn put_ids(self, out: &mut BytesMut) {
        let Some(accepted) = self.accepted else { return };
        out.put_u64_le(self.latest.id.map_or(0, MoveId::get));
        out.put_u64_le(accepted.count);
        out.put_u64_le(accepted.id.map_or(0, MoveId::get));
    }

    /// Reads the `rest` of a message that has stated `count`.
    pub(crate) fn read_ids(count: u64, mut rest: Bytes) -> Result<Self, TryGetError> {
        if rest.is_empty() {
            return Ok(Self::without_ids(count));
        }

        let latest = Move { count, id: MoveId::new(rest.try_get_u64_le()?) };
        let accepted = Move { count: rest.try_get_u64_le()?, id: MoveId::new(rest.try_get_u64_le()?) };
        Ok(Self { latest, accepted: Some(accepted) })
    }
}

/// The moves of this node's directory, and the latest known move of each node, including this one.
#[derive(Debug, Default)]
pub(crate) struct KnownMoves {
    own: Mutex<DirectoryMoves>,
    latest: Mutex<BTreeMap<NodeId, Move>>,
}

impl KnownMoves {
    pub(crate) fn own(&self) -> DirectoryMoves {
        *self.own.lock()
    }

    pub(crate) fn set_own(&self, moves: DirectoryMoves) {
        *self.own.lock() = moves;
    }

    pub(crate) fn learn(&self, node: NodeId, learned: Move) {
        let mut latest = self.latest.lock();
        let known = latest.entry(node).or_default();
        *known = known.merged(learned);
    }

    /// Refuses a process of a member if a known move has left its directory behind.
    pub(crate) fn check(&self, node: NodeId, stated: DirectoryMoves) -> Result<(), HandshakeError> {
        let known = self.latest.lock().get(&node).copied().unwrap_or_default();
        if stated.is_outdated_by(known) {
            return Err(HandshakeError::Outdated { node, count: known.count });
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a move. The id 0 means none.
    pub(crate) const fn moved(count: u64, id: u64) -> Move {
        Move { count, id: MoveId::new(id) }
    }

    pub(crate) const fn settled(accepted: Move) -> DirectoryMoves {
        DirectoryMoves { latest: accepted, accepted: Some(accepted) }
    }

    pub(crate) const fn pending(accepted: Move, id: u64) -> DirectoryMoves {
        DirectoryMoves { latest: moved(accepted.count + 1, id), accepted: Some(accepted) }
    }

    #[test]
    fn directory_with_the_known_count_must_have_the_known_id() {
        let known = moved(2, 20);
        for (stated, is_outdated) in [
            (settled(moved(1, 10)), true),
            (pending(moved(1, 10), 21), true),
            (settled(moved(2, 21)), true),
            (pending(moved(2, 21), 30), true),
            (DirectoryMoves::without_ids(1), true),
            (pending(moved(1, 10), 20), false),
            (settled(known), false),
            (pending(known, 30), false),
            (settled(moved(3, 30)), false),
            (DirectoryMoves::without_ids(2), false),
        ] {
            assert_eq!(stated.is_outdated_by(known), is_outdated, "{stated:?}");
        }
        assert!(!pending(moved(1, 10), 21).is_outdated_by(moved(2, 0)));
    }

    #[test]
    fn only_an_accepted_move_outdates_another_process() {
        let (never, first) = (Move::default(), moved(1, 10));
        for (newcomer, incumbent, expected) in [
            (settled(first), settled(never), Some(first)),
            (settled(first), DirectoryMoves::without_ids(0), Some(first)),
            (settled(first), pending(never, 11), Some(first)),
            (pending(first, 20), settled(never), Some(first)),
            (pending(never, 10), settled(never), None),
            (pending(first, 20), settled(first), None),
            (settled(first), pending(never, 10), None),
            (settled(first), settled(moved(1, 11)), None),
            (settled(first), DirectoryMoves::without_ids(1), None),
            (DirectoryMoves::without_ids(1), settled(never), None),
        ] {
            assert_eq!(newcomer.move_that_outdates(incumbent), expected, "{newcomer:?}, {incumbent:?}");
        }
    }

    #[test]
    fn known_id_belongs_to_the_highest_count_and_is_never_replaced() {
        assert_eq!(moved(1, 10).merged(moved(2, 0)), moved(2, 0));
        assert_eq!(moved(2, 0).merged(moved(1, 10)), moved(2, 0));
        assert_eq!(moved(1, 0).merged(moved(1, 10)), moved(1, 10));
        assert_eq!(moved(1, 10).merged(moved(1, 0)), moved(1, 10));
        assert_eq!(moved(1, 10).merged(moved(1, 11)), moved(1, 10));
    }
}
