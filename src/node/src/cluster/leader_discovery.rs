//! Asks the other nodes which groups they lead, for the groups without a replica here. Clients that route by themselves
//! need to know (`CLUSTER SLOTS`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::Cluster;
use quorate_common::limits::LEADERS_INTERVAL;
use crate::rpc::Ask;

/// A group that the answering node leads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LedGroup {
    pub(crate) group: GroupId,
    pub(crate) term: u64,
    /// The operations in the last period of the node's history, or `None` if the node has led for less than that.
    #[serde(default)]
    pub(crate) operations: Option<u64>,
    /// The bytes that the group's map takes.
    #[serde(default)]
    pub(crate) bytes: u64,
    /// The voters. A node of the program before names none.
    #[serde(default)]
    pub(crate) voters: BTreeSet<NodeId>,
    /// Whether no majority has answered lately. A leader does not step down for that.
    #[serde(default)]
    pub(crate) lacks_quorum: bool,
}

impl Cluster {
    /// Returns the groups that this node leads.
    pub(crate) fn led_groups(&self) -> Vec<LedGroup> {
        let leading = self.storage.replicas.all().into_iter().filter(|replica| replica.leads());
        let led = leading.filter_map(|replica| {
            let (term, _) = replica.leadership_seen()?;
            let (group, bytes) = (replica.id(), replica.memory_bytes());
            let (operations, summary) = (self.loads.in_last_period(group), replica.summary());
            let (voters, lacks_quorum) = (summary.voters.into_iter().collect(), summary.leader.is_none());
            Some(LedGroup { group, term, operations, bytes, voters, lacks_quorum })
        });
        led.collect()
    }

    /// Asks the other nodes for ever: at every change of the document and whenever a client wants to know, but at most
    /// once in [`LEADERS_INTERVAL`].
    pub(crate) async fn learn_leaders(self: Arc<Self>) {
        let mut changed = self.doc.subscribe();
        loop {
            self.learn_who_leads().await;
            tokio::time::sleep(LEADERS_INTERVAL).await;
            if self.groups_elsewhere().into_iter().any(|group| self.requests.known_leader(group).is_none()) {
                continue;
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = self.requests.leaders_wanted() => {}
            }
        }
    }

    /// Returns the groups that these nodes lead, of those that answer soon.
    pub(crate) async fn ask_who_leads(
        self: &Arc<Self>,
        nodes: impl Iterator<Item = &NodeId>,
    ) -> BTreeMap<NodeId, Vec<LedGroup>> {
        let asked = nodes.map(async |&node| (node, self.ask(node, &Ask::Led, LEADERS_INTERVAL).await.ok()));
        let answers = join_all(asked).await.into_iter();
        answers.filter_map(|(node, led)| Some((node, led?))).collect()
    }

    async fn learn_who_leads(self: &Arc<Self>) {
        let elsewhere = self.groups_elsewhere();
        let (Some(doc), false) = (self.doc(), elsewhere.is_empty()) else { return };
        let answers = self.ask_who_leads(doc.nodes.keys().filter(|&&node| node != self.id)).await;
        for group in elsewhere {
            match leader_of(group, &answers) {
                Some((leader, _)) => self.requests.note_leader(group, Some(leader)),
                // The known leader says that it leads no longer, and its successor has not answered.
                None if self
                    .requests
                    .known_leader(group)
                    .is_some_and(|known| answers.contains_key(&known)) =>
                {
                    self.requests.note_leader(group, None);
                }
                None => {}
            }
        }
    }

    /// Returns the data groups without a replica here.
    fn groups_elsewhere(&self) -> Vec<GroupId> {
        let doc = self.doc();
        let groups = doc.iter().flat_map(|doc| doc.groups.keys().copied());
        groups.filter(|&group| self.storage.replicas.get(group).is_none()).collect()
    }
}

/// Returns the leader of a group by the answers of nodes, and what it says of the group. If two say that they lead, the one
/// with the higher term counts.
pub(crate) fn leader_of(
    group: GroupId,
    answers: &BTreeMap<NodeId, Vec<LedGroup>>,
) -> Option<(NodeId, &LedGroup)> {
    let all = answers.iter().flat_map(|(&node, led)| led.iter().map(move |led| (node, led)));
    let leading = all.filter(|(_, led)| led.group == group);
    leading.max_by_key(|(_, led)| led.term)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_leaders_the_later_one_counts() {
        let one = |group, term| LedGroup { group, term, ..LedGroup::default() };
        let led = |term| vec![one(5, 1), one(7, term)];
        let answers = BTreeMap::from([(1, led(3)), (2, led(4)), (3, led(2)), (4, Vec::new())]);
        assert_eq!(leader_of(7, &answers), Some((2, &one(7, 4))));
        assert_eq!(leader_of(9, &answers), None);
    }
}
