//! Tells the router of each new leader at once, so that the requests which wait for the previous one move on.
//!
//! A local replica learns of its group's leader from Raft. For the other groups, the new leader sends its
//! report to all nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_group::wire;
use quorate_node::Node;
use quorate_primitives::codec::Decoder;
use quorate_primitives::{GroupId, NodeId};

use crate::admin_requests::NodeReport;

/// The newest term of each group whose leader the router has been told.
#[derive(Debug, Default)]
struct KnownTerms(BTreeMap<GroupId, u64>);

impl KnownTerms {
    /// Records a term, and returns whether it is new.
    fn advance(&mut self, group: GroupId, term: u64) -> bool {
        let known = self.0.entry(group).or_default();
        std::mem::replace(known, term.max(*known)) < term
    }
}

/// Background task that passes on the new leaders.
pub(crate) async fn follow(node: Node) {
    let storage = node.storage();
    let router = &node.requests().router;
    let mut roles = storage.replicas.deps().roles.subscribe();
    let mut reports = storage.transport.watch_reports();
    let mut terms = KnownTerms::default();
    let mut read: BTreeMap<NodeId, Bytes> = BTreeMap::new();

    loop {
        tokio::select! {
            Ok(()) = roles.changed() => {
                for replica in storage.replicas.all() {
                    let seen = replica.status().leadership_seen();
                    if seen.is_some_and(|(term, _)| terms.advance(replica.id(), term)) {
                        // The router prefers a cached leader to the one that the local replica follows.
                        router.cache_leader(replica.id(), None);
                    }
                }
            }
            Ok(()) = reports.changed() => {
                let current = reports.borrow_and_update().clone();
                for (&peer, encoded) in current.iter().filter(|(peer, encoded)| read.get(peer) != Some(encoded)) {
                    let Ok::<NodeReport, _>(report) = wire::decode(encoded.clone(), Decoder::value) else { continue };
                    for led in report.led {
                        if storage.replicas.get(led.group).is_none() && terms.advance(led.group, led.term) {
                            router.cache_leader(led.group, Some(peer));
                        }
                    }
                }
                read = current;
            }
            else => return,
        }
        router.check_waiting_requests();
    }
}
