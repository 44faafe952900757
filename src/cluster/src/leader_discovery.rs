//! Leader discovery for groups without a local replica. Cluster-aware clients need this information (`CLUSTER
//! SLOTS`).

use std::sync::Arc;

use quorate_base::GroupId;
use quorate_node::meta_group::store::MetadataStore;
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;

use crate::admin::AdminClient;
use crate::admin_requests::{LedGroup, leader_of};
use crate::limits::LEADERS_INTERVAL;
use crate::load_stats::GroupLoads;

pub(crate) struct LeaderDiscovery {
    pub(crate) storage: Arc<Storage>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) admin: Arc<AdminClient>,
    pub(crate) loads: Arc<GroupLoads>,
}

impl LeaderDiscovery {
    pub(crate) fn led_groups(&self) -> Vec<LedGroup> {
        let leading = self.storage.replicas.all().into_iter().filter(|replica| replica.leads());
        let led = leading.filter_map(|replica| {
            let (term, _) = replica.status().leadership_seen()?;
            let (group, bytes) = (replica.id(), replica.quotas().memory_bytes());
            let operations = self.loads.in_last_period(group);
            let (voters, lacks_quorum) = (replica.status().voters(), !replica.status().is_available());
            Some(LedGroup { group, term, operations, bytes, voters, lacks_quorum })
        });
        led.collect()
    }

    /// Background task that queries the other nodes for the groups they lead. Runs when the metadata changes
    /// or a client needs the information, at most once per [`LEADERS_INTERVAL`].
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changed = self.metadata.subscribe();
        loop {
            self.refresh_leaders().await;
            tokio::time::sleep(LEADERS_INTERVAL).await;
            if self
                .remote_groups()
                .into_iter()
                .any(|group| self.requests.router.known_leader(group).is_none())
            {
                continue;
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = self.requests.router.leader_refresh_requested() => {}
            }
        }
    }

    async fn refresh_leaders(&self) {
        let elsewhere = self.remote_groups();
        let (Some(metadata), false) = (self.metadata.get(), elsewhere.is_empty()) else { return };
        let responses =
            self.admin.query_led_groups(metadata.nodes.keys().filter(|&&node| node != self.storage.id)).await;
        for group in elsewhere {
            match leader_of(group, &responses) {
                Some((leader, _)) => self.requests.router.cache_leader(group, Some(leader)),
                // The cached leader reports that it no longer leads, and its successor has not responded.
                None if self
                    .requests
                    .router
                    .known_leader(group)
                    .is_some_and(|known| responses.contains_key(&known)) =>
                {
                    self.requests.router.cache_leader(group, None);
                }
                None => {}
            }
        }
    }

    /// Returns the data groups without a local replica.
    fn remote_groups(&self) -> Vec<GroupId> {
        let metadata = self.metadata.get();
        let groups = metadata.iter().flat_map(|metadata| metadata.groups.keys().copied());
        groups.filter(|&group| self.storage.replicas.get(group).is_none()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn leader_with_highest_term_wins() {
        let one = |group, term| LedGroup { group, term, ..LedGroup::default() };
        let led = |term| vec![one(5, 1), one(7, term)];
        let responses = BTreeMap::from([(1, led(3)), (2, led(4)), (3, led(2)), (4, Vec::new())]);
        assert_eq!(leader_of(7, &responses), Some((2, &one(7, 4))));
        assert_eq!(leader_of(9, &responses), None);
    }
}
