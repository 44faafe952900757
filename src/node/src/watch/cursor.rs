//! How much a watcher has been told, as a text that it can bring to any node.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL;
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_u32, put_varint};
use sha2::{Digest, Sha256};

use quorate_common::error::{Error, ErrorKind};
use quorate_group::ChangePlace;

/// The first byte of a cursor. It names the format of the other bytes.
const FORMAT: u8 = 1;
/// The size of the format and the cluster.
const CLUSTER_BYTES: usize = 5;
/// More than most places need.
const PLACE_BYTES: usize = 12;

/// The place up to which a watcher was told of the changes of each group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchCursor {
    /// A checksum of the cluster's id. A cluster that has lost entries for good gets another id, and its logs go on
    /// differently.
    cluster: u32,
    places: BTreeMap<GroupId, ChangePlace>,
}

/// The cursor of a watcher that was told nothing.
pub(super) static BEGINNING: WatchCursor = WatchCursor { cluster: 0, places: BTreeMap::new() };

impl WatchCursor {
    pub(super) fn new(cluster_id: &str) -> Self {
        let [a, b, c, d, ..] = Sha256::digest(cluster_id)[..] else { return Self::default() };
        Self { cluster: u32::from_be_bytes([a, b, c, d]), places: BTreeMap::new() }
    }

    pub(super) fn is_of_cluster_of(&self, other: &Self) -> bool {
        self.cluster == other.cluster
    }

    /// Returns the place in a group, which is the beginning if the group is new.
    pub(super) fn place(&self, group: GroupId) -> ChangePlace {
        self.places.get(&group).copied().unwrap_or_default()
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.places.keys().copied()
    }

    /// Moves on to a place, unless the cursor is behind it already.
    pub(super) fn pass(&mut self, group: GroupId, place: ChangePlace) {
        let own = self.places.entry(group).or_default();
        *own = place.max(*own);
    }

    /// Moves on to where another cursor is.
    pub fn pass_all(&mut self, other: &Self) {
        other.places.iter().for_each(|(group, place)| self.pass(*group, *place));
    }

    /// Forgets the places in all other groups.
    pub(super) fn keep(&mut self, is_there: impl Fn(GroupId) -> bool) {
        self.places.retain(|group, _| is_there(*group));
    }

    /// Returns whether this cursor has yet to reach the other one somewhere.
    pub(super) fn is_before(&self, other: &Self) -> bool {
        other.places.iter().any(|(group, place)| self.place(*group) < *place)
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        if input.u8()? != FORMAT {
            return Err(DecodeError::Invalid("format"));
        }
        let mut cursor = Self { cluster: input.u32()?, places: BTreeMap::new() };
        while input.remaining() > 0 {
            let group = u32::try_from(input.varint()?).map_err(|_| DecodeError::Invalid("group"))?;
            let (index, item) = (input.varint()?, input.varint()?);
            let item = u32::try_from(item).map_err(|_| DecodeError::Invalid("place"))?.wrapping_sub(1);
            cursor.places.insert(group, ChangePlace { index, item });
        }
        Ok(cursor)
    }
}

impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::with_capacity(CLUSTER_BYTES + self.places.len() * PLACE_BYTES);
        bytes.push(FORMAT);
        put_u32(&mut bytes, self.cluster);
        for (group, ChangePlace { index, item }) in &self.places {
            put_varint(&mut bytes, (*group).into());
            put_varint(&mut bytes, *index);
            // The end of an entry is the most common place, so it gets the shortest number.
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
            Error::of_read(ErrorKind::BadRequest, "Last-Event-ID is none that a watch has sent")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_comes_back_and_nonsense_does_not() {
        let mut cursor = WatchCursor::new("c");
        for (group, index, item) in [(1, 0, 0), (2, u64::MAX, 7), (3, 300, u32::MAX)] {
            cursor.pass(group, ChangePlace { index, item });
        }
        assert_eq!(cursor.to_string().parse(), Ok(cursor.clone()));
        for bad in ["", "AA", "AQ", "AQAAAAAB", "*", &cursor.to_string()[1..]] {
            assert!(bad.parse::<WatchCursor>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_cursor_only_moves_on() {
        let mut cursor = WatchCursor::new("c");
        let [first, second] = [3, 5].map(ChangePlace::end_of);
        cursor.pass(1, second);
        cursor.pass(1, first);
        assert_eq!(cursor.place(1), second);
        let mut other = WatchCursor::new("c");
        other.pass(2, first);
        assert!(cursor.is_before(&other) && other.is_before(&cursor));
        other.pass_all(&cursor);
        assert!(cursor.is_before(&other) && !other.is_before(&cursor));
        other.keep(|group| group == 1);
        assert!(!cursor.is_before(&other));
    }
}
