//! The key names for list transactions: a few lists at a time, in different groups.
//!
//! Reads return whole lists, so lists are replaced before they get long. A list's hash tag determines its
//! slot, so its replacement is in the same group.

use std::collections::BTreeSet;

use quorate_node::slot_ring::SlotTable;

use crate::client::request::key;
use crate::plan::Plan;
use crate::world::clock::SECOND;

/// How long a list is in use, ns.
const LIST_LIFETIME_NS: u64 = 3 * SECOND;

/// The lists of one simulation.
#[derive(Debug, Clone)]
pub(crate) struct ListNames {
    tags: Vec<String>,
}

impl ListNames {
    /// Picks hash tags that map to the groups of a new cluster, round-robin.
    pub(crate) fn new(plan: &Plan) -> Self {
        let groups: BTreeSet<u32> = (1..=plan.groups).collect();
        let table = SlotTable::default().balanced_among(&groups);
        let tag = |number: u64| {
            let group = groups.iter().nth(number as usize % groups.len()).copied();
            let is_in_group = |tag: &String| table.group_of(key(tag).slot()) == group;
            (0_u64..).map(|nth| format!("txn-{number}-{nth}")).find(is_in_group).unwrap_or_default()
        };
        // Use one list more than the plan has keys, because a single list would need no transaction.
        Self { tags: (0..=plan.keys).map(tag).collect() }
    }

    /// Returns the lists that are in use at a time.
    pub(crate) fn at(&self, now_ns: u64) -> impl Iterator<Item = String> {
        let generation = now_ns / LIST_LIFETIME_NS;
        self.tags.iter().map(move |tag| format!("{{{tag}}}-{generation}"))
    }

    /// Returns all lists that were in use until a time.
    pub(crate) fn until(&self, now_ns: u64) -> Vec<String> {
        (0..=now_ns / LIST_LIFETIME_NS)
            .flat_map(|generation| self.at(generation * LIST_LIFETIME_NS))
            .collect()
    }
}
