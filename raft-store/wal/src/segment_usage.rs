//! WAL segment usage: how many bytes of each group's entries in each segment are *live*, that is, neither
//! purged nor truncated. The writer uses this to decide which segments to remove or compact.

use std::collections::BTreeMap;

use quorate_primitives::GroupId;

use crate::entry_positions::Freed;

/// The bytes of live entries, by segment and then by group. A segment without live entries is not listed.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct SegmentUsage {
    segments: BTreeMap<u64, Segment>,
    total: u64,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Segment {
    bytes: u64,
    groups: BTreeMap<GroupId, u64>,
}

impl SegmentUsage {
    pub(crate) fn add(&mut self, segment: u64, group: GroupId, bytes: u64) {
        let live = self.segments.entry(segment).or_default();
        *live.groups.entry(group).or_default() += bytes;
        live.bytes += bytes;
        self.total += bytes;
    }

    pub(crate) fn free(&mut self, group: GroupId, freed: Freed) {
        for (segment, bytes) in freed {
            let Some(live) = self.segments.get_mut(&segment) else { continue };
            live.bytes -= bytes;
            self.total -= bytes;
            if let Some(left) = live.groups.get_mut(&group) {
                *left -= bytes;
                if *left == 0 {
                    live.groups.remove(&group);
                }
            }
            if live.groups.is_empty() {
                self.segments.remove(&segment);
            }
        }
    }

    pub(crate) fn bytes_in(&self, segment: u64) -> u64 {
        self.segments.get(&segment).map_or(0, |live| live.bytes)
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn is_dead(&self, segment: u64) -> bool {
        !self.segments.contains_key(&segment)
    }

    /// Returns the groups with live entries in a segment, from `first` on, with the bytes of each.
    pub(crate) fn groups_in(&self, segment: u64, first: GroupId) -> impl Iterator<Item = (GroupId, u64)> {
        let groups = self.segments.get(&segment).map(|live| live.groups.range(first..));
        groups.into_iter().flatten().map(|(&group, &bytes)| (group, bytes))
    }
}
