//! The leaderships in a group's history, like Kafka's leader epoch cache. Snapshots keep them after the log
//! is purged, so that a replica can check whether a snapshot continues its own history
//! (`docs/design/recovery.md`).

use quorate_primitives::codec::{DecodeError, Decoder};

use crate::messages::{log_id, put_log_id};
use crate::types::LogId;

/// The number of leaderships that are kept. Older ones are dropped.
const LEADERSHIPS_MAX: usize = 256;

/// The first applied entry of each recent leader, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leaderships(Vec<LogId>);

impl Leaderships {
    /// Records the next applied entry.
    pub(super) fn record(&mut self, entry: LogId) {
        if self.0.last().is_some_and(|first| first.leader_id == entry.leader_id) {
            return;
        }
        if self.0.len() >= LEADERSHIPS_MAX {
            self.0.remove(0);
        }
        self.0.push(entry);
    }

    /// Returns the first entry of each leadership.
    pub fn first_entries(&self) -> impl Iterator<Item = LogId> {
        self.0.iter().copied()
    }

    /// Appends the encoding. It has no length prefix, so it must be the last field of its message. It is
    /// empty if there are no leaderships.
    pub fn put(&self, out: &mut Vec<u8>) {
        for entry in self.0.iter() {
            put_log_id(out, entry);
        }
    }

    /// Decodes leaderships from all the remaining input.
    ///
    /// # Errors
    /// If an entry's id is truncated.
    pub fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let mut leaderships = Self::default();
        while input.remaining() > 0 {
            leaderships.record(log_id(input)?);
        }
        Ok(leaderships)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;

    #[test]
    fn first_entries_of_the_latest_leaders_are_kept() {
        // Each term has two entries, so the even indexes are the first entries of their leaders.
        let id = |index: u64| LogId { leader_id: LeaderId { term: index / 2, node_id: 1 }, index };
        let mut leaderships = Leaderships::default();
        let mut encoded = Vec::new();
        for index in 0..1000 {
            leaderships.record(id(index));
        }
        assert!(leaderships.first_entries().eq((1000 - 2 * LEADERSHIPS_MAX as u64..1000).step_by(2).map(id)));
        leaderships.put(&mut encoded);
        assert_eq!(Leaderships::read(&mut Decoder::new(encoded.into())), Ok(leaderships));
    }
}
