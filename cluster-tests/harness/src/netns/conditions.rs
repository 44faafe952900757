//! The active network faults. Each fault is a set of links with their conditions, and is added and removed
//! separately, so faults may overlap and heal in any order.

use std::collections::{BTreeMap, BTreeSet};

use super::link::Conditions;

/// An endpoint of a link: a node id, or [`CLIENTS`].
pub type End = u64;

/// The endpoint of all clients.
pub const CLIENTS: End = 0;

/// Directed links: from, to.
pub type Links = BTreeSet<(End, End)>;

/// Formats links compactly: `1→2 2↔3`, with `c` for the clients.
pub fn describe(links: &Links) -> String {
    let end = |end: End| if end == CLIENTS { "c".to_owned() } else { end.to_string() };
    let parts = links.iter().filter_map(|&(from, to)| match links.contains(&(to, from)) {
        true if from < to => Some(format!("{}↔{}", end(from), end(to))),
        true => None,
        false => Some(format!("{}→{}", end(from), end(to))),
    });
    parts.collect::<Vec<_>>().join(" ")
}

/// The set of active network faults. Empty by default.
#[derive(Debug, Default)]
pub struct NetworkFaults {
    /// The faults, by id.
    layers: BTreeMap<u64, (Links, Conditions)>,
    /// The combined conditions of each link that has any fault.
    effective: BTreeMap<(End, End), Conditions>,
}

impl NetworkFaults {
    /// Adds a fault under an id that the caller chooses. Replaces any fault with the same id.
    pub fn add(&mut self, id: u64, links: Links, conditions: Conditions) {
        self.layers.insert(id, (links, conditions));
        self.recompute();
    }

    /// Removes a fault, if it is active.
    pub fn remove(&mut self, id: u64) {
        self.layers.remove(&id);
        self.recompute();
    }

    /// Removes all faults.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the effective conditions of a link.
    pub fn conditions(&self, from: End, to: End) -> Conditions {
        self.effective.get(&(from, to)).copied().unwrap_or_default()
    }

    fn recompute(&mut self) {
        self.effective.clear();
        for (links, conditions) in self.layers.values() {
            for link in links {
                let sum = self.effective.entry(*link).or_default();
                *sum = sum.and(*conditions);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::link::Cut;
    use super::*;

    #[test]
    fn describe_merges_bidirectional_links() {
        assert_eq!(describe(&Links::from([(1, 2), (2, 1), (3, 1), (0, 2)])), "c→2 1↔2 3→1");
    }

    #[test]
    fn faults_overlap_and_heal_in_any_order() {
        let mut faults = NetworkFaults::default();
        let lossy = Conditions { loss: 0.1, ..Conditions::default() };
        faults.add(1, Links::from([(1, 2), (2, 1)]), Conditions::cut(Cut::Silent));
        faults.add(2, Links::from([(1, 2)]), lossy);
        assert_eq!(faults.conditions(1, 2), Conditions { cut: Cut::Silent, ..lossy });
        assert_eq!(faults.conditions(2, 1), Conditions::cut(Cut::Silent));
        assert_eq!(faults.conditions(1, 3), Conditions::default());
        faults.remove(1);
        assert_eq!(faults.conditions(1, 2), lossy);
        assert_eq!(faults.conditions(2, 1), Conditions::default());
        faults.clear();
        assert_eq!(faults.conditions(1, 2), Conditions::default());
    }
}
