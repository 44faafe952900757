//! Counts the slot maps that clients have loaded, by IP address and by the primaries that they name.
//!
//! A node cannot tell to which of an address's clients a new connection belongs. It assumes the worst, and
//! refuses one listing for each map that lacks a primary. If a client there has just loaded a current map,
//! the listing is probably its own, and is served.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_primitives::NodeId;
use tokio::time::Instant;

use crate::limits::{SLOT_MAP_COPIES_MAX, SLOT_MAP_FRESH_FOR, SLOT_MAP_KINDS_MAX};

/// The maps that may still be in use.
#[derive(Debug, Default)]
pub(super) struct LoadedMaps(BTreeMap<(IpAddr, BTreeSet<NodeId>), Copies>);

/// What a node assumes of the map behind a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MapAge {
    Current,
    /// The map is probably current, but another client at the same address has an outdated one.
    Doubtful,
    Outdated,
}

#[derive(Debug, Default)]
struct Copies {
    count: u8,
    /// When the latest was loaded, until a listing is attributed to it.
    unclaimed_since: Option<Instant>,
}

impl LoadedMaps {
    pub(super) fn add(&mut self, address: IpAddr, primaries: &BTreeSet<NodeId>, now: Instant) {
        let key = (address, primaries.clone());
        if self.0.len() == SLOT_MAP_KINDS_MAX && !self.0.contains_key(&key) {
            self.0.pop_first();
        }

        let copies = self.0.entry(key).or_default();
        copies.count = SLOT_MAP_COPIES_MAX.min(copies.count + 1);
        copies.unclaimed_since = Some(now);
    }

    /// Attributes a listing from `address` to the latest current map. Returns whether that was just loaded,
    /// and had no listing yet.
    pub(super) fn claim_current(
        &mut self,
        address: IpAddr,
        primaries: &BTreeSet<NodeId>,
        now: Instant,
    ) -> bool {
        let current = self.0.get_mut(&(address, primaries.clone()));
        let loaded_at = current.and_then(|copies| copies.unclaimed_since.take());
        loaded_at.is_some_and(|loaded_at| now - loaded_at < SLOT_MAP_FRESH_FOR)
    }

    /// Attributes a listing from `address` to a map, which is forgotten if it lacks one of the present
    /// `primaries`.
    pub(super) fn claim(&mut self, address: IpAddr, primaries: &BTreeSet<NodeId>, now: Instant) -> MapAge {
        let is_fresh = self.claim_current(address, primaries, now);
        let outdated = self
            .0
            .range_mut((address, BTreeSet::new())..)
            .take_while(|((other, _), _)| *other == address)
            .find(|((_, named), copies)| copies.count > 0 && !primaries.is_subset(named));

        match outdated {
            None => MapAge::Current,
            Some(_) if is_fresh => MapAge::Doubtful,
            Some((_, copies)) => {
                copies.count -= 1;
                MapAge::Outdated
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

    #[test]
    fn current_map_excuses_one_prompt_listing_and_hides_no_outdated_map() {
        let (two, three) = (BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3]));
        let now = Instant::now();
        let mut maps = LoadedMaps::default();
        for primaries in [&two, &two, &three] {
            maps.add(HOST, primaries, now);
        }

        assert_eq!(maps.claim(Ipv4Addr::new(10, 0, 0, 1).into(), &three, now), MapAge::Current);
        assert_eq!(maps.claim(HOST, &three, now), MapAge::Doubtful);
        assert_eq!(maps.claim(HOST, &three, now), MapAge::Outdated);

        maps.add(HOST, &three, now);
        assert_eq!(maps.claim(HOST, &three, now + SLOT_MAP_FRESH_FOR), MapAge::Outdated);
        assert_eq!(maps.claim(HOST, &three, now + SLOT_MAP_FRESH_FOR), MapAge::Current);
    }

    #[test]
    fn refusals_are_limited() {
        let now = Instant::now();
        let mut maps = LoadedMaps::default();
        for _ in 0..1000 {
            maps.add(HOST, &BTreeSet::from([1]), now);
        }

        let refusals =
            (0..1000).filter(|_| maps.claim(HOST, &BTreeSet::from([1, 2]), now) == MapAge::Outdated).count();
        assert_eq!(refusals, usize::from(SLOT_MAP_COPIES_MAX));
    }
}
