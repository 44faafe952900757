//! Watch cursors: a watcher's position, encoded as text that is valid on every node.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL;
use quorate_api::error::{Error, ErrorKind};
use quorate_group::ChangePosition;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder, put_u32, put_varint};
use sha2::{Digest, Sha256};

/// The version of the encoding, which is its first byte.
const FORMAT: u8 = 1;
/// The size in bytes of an encoded cursor's header: format version and cluster checksum.
const CLUSTER_BYTES: usize = 5;
/// An estimate of the encoded size of one group's position, which only sizes the buffer.
const POSITION_BYTES: usize = 12;

/// The position up to which each group's changes have been delivered to a watcher.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchCursor {
    /// A checksum of the cluster id. A cluster that permanently loses entries gets a new id, because its logs
    /// diverge.
    cluster: u32,
    /// A position is a log entry's `index`, and the number of a change in that entry (`item`). The `item`
    /// `u32::MAX` means the end of the entry, and is encoded as 0 by adding 1.
    positions: BTreeMap<GroupId, ChangePosition>,
}

/// The empty cursor, which a watcher reports until its watch has started.
pub(super) static BEGINNING: WatchCursor = WatchCursor { cluster: 0, positions: BTreeMap::new() };

impl WatchCursor {
    pub(super) fn new(cluster_id: &str) -> Self {
        let [a, b, c, d, ..] = Sha256::digest(cluster_id)[..] else { return Self::default() };
        Self { cluster: u32::from_be_bytes([a, b, c, d]), positions: BTreeMap::new() }
    }

    pub(super) fn is_same_cluster(&self, other: &Self) -> bool {
        self.cluster == other.cluster
    }

    pub(super) fn position(&self, group: GroupId) -> ChangePosition {
        self.positions.get(&group).copied().unwrap_or_default()
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.positions.keys().copied()
    }

    /// Advances to a position, unless the cursor is already past it.
    pub(super) fn advance_to(&mut self, group: GroupId, position: ChangePosition) {
        let own = self.positions.entry(group).or_default();
        *own = position.max(*own);
    }

    /// Advances to another cursor's position in every group.
    pub fn advance_all(&mut self, other: &Self) {
        for (group, position) in &other.positions {
            self.advance_to(*group, *position);
        }
    }

    /// Skips the changes before `start`. The cursor only moves forward: in some groups it may be ahead of
    /// this node, and their changes must not be repeated.
    pub(super) fn skip_to(&mut self, start: &Self, is_removed: impl Fn(GroupId) -> bool) {
        self.retain(|group| !is_removed(group));
        self.advance_all(start);
    }

    pub(super) fn retain(&mut self, is_there: impl Fn(GroupId) -> bool) {
        self.positions.retain(|group, _| is_there(*group));
    }

    /// Returns whether this cursor is behind the other in any group.
    pub(super) fn is_before(&self, other: &Self) -> bool {
        other.positions.iter().any(|(group, position)| self.position(*group) < *position)
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        if input.u8()? != FORMAT {
            return Err(DecodeError::Invalid("format"));
        }
        let mut cursor = Self { cluster: input.u32()?, positions: BTreeMap::new() };
        while input.remaining() > 0 {
            let group = u32::try_from(input.varint()?).map_err(|_| DecodeError::Invalid("group"))?;
            let index = input.varint()?;
            let item = input.varint()?;
            let item = u32::try_from(item).map_err(|_| DecodeError::Invalid("position"))?.wrapping_sub(1);
            cursor.positions.insert(group, ChangePosition { index, item });
        }
        Ok(cursor)
    }
}

impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::with_capacity(CLUSTER_BYTES + self.positions.len() * POSITION_BYTES);
        bytes.push(FORMAT);
        put_u32(&mut bytes, self.cluster);
        for (group, ChangePosition { index, item }) in &self.positions {
            put_varint(&mut bytes, (*group).into());
            put_varint(&mut bytes, *index);
            // The end of an entry is the most common position, so it gets the shortest encoding.
            put_varint(&mut bytes, item.wrapping_add(1).into());
        }
        Base64Display::new(&bytes, &BASE64_URL).fmt(f)
    }
}

impl FromStr for WatchCursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let cursor =
            BASE64_URL.decode(text).ok().and_then(|bytes| Self::read(&mut Decoder::new(bytes.into())).ok());
        cursor.ok_or_else(|| {
            Error::of_read(
                ErrorKind::BadRequest,
                "invalid Last-Event-ID: expected the id of an event from an earlier watch",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_invalid_text_is_rejected() {
        let mut cursor = WatchCursor::new("c");
        for (group, index, item) in [(1, 0, 0), (2, u64::MAX, 7), (3, 300, u32::MAX)] {
            cursor.advance_to(group, ChangePosition { index, item });
        }
        assert_eq!(cursor.to_string().parse(), Ok(cursor.clone()));

        // In base64, "AA" is an unknown format, "AQ" lacks the cluster's checksum, and "AQAAAAAB" names a
        // group without a position.
        for bad in ["", "AA", "AQ", "AQAAAAAB", "*", &cursor.to_string()[1..]] {
            assert!(bad.parse::<WatchCursor>().is_err(), "{bad}");
        }
    }

    #[test]
    fn cursor_never_moves_back() {
        let mut cursor = WatchCursor::new("c");
        let [first, second] = [3, 5].map(ChangePosition::end_of);
        cursor.advance_to(1, second);
        cursor.advance_to(1, first);
        assert_eq!(cursor.position(1), second);
        let mut other = WatchCursor::new("c");
        other.advance_to(2, first);

        // `is_before` means behind in any group, so it can hold in both directions.
        assert!(cursor.is_before(&other) && other.is_before(&cursor));
        other.advance_all(&cursor);
        assert!(cursor.is_before(&other) && !other.is_before(&cursor));
        other.retain(|group| group == 1);
        assert!(!cursor.is_before(&other));
    }

    /// Found by the nemesis with seed 13782644963189245832, where a watcher resumed on a lagging node during
    /// a rolling restart.
    #[test]
    fn reset_does_not_move_the_cursor_back_in_another_group() {
        let at = |positions: &[(GroupId, u64)]| WatchCursor {
            cluster: 0,
            positions: positions
                .iter()
                .map(|&(group, index)| (group, ChangePosition::end_of(index)))
                .collect(),
        };
        let mut cursor = at(&[(1, 90), (2, 5), (3, 7)]);
        cursor.skip_to(&at(&[(1, 80), (2, 50)]), |group| group == 3);
        assert_eq!(cursor, at(&[(1, 90), (2, 50)]));
    }
}
