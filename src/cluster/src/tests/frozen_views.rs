//! The copy-on-write clones that slow transfers read from count towards the memory of the node that keeps
//! them.

use bytes::Bytes;
use quorate_node::RequestContext;
use quorate_node::deadline::Deadline;
use quorate_state::collection::Collection;
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Set};

use super::fakes::{key, within};
use super::harness;
use super::harness::{LONG, TestCluster, until};

const VALUE_BYTES: usize = 4 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_that_is_deleted_during_a_fetch_or_a_mirror_transfer_is_charged() {
    for groups in [1, 3] {
        let cluster =
            TestCluster::of(2, |config| (config.groups, config.replication_factor) = (groups, 1)).await;
        let group = cluster.at(1).group_of(&key("large")).unwrap();

        // Only one node has the key, so the other must read it through the network.
        let (owner, other) = if cluster.at(1).storage().has_replica(group) { (1, 2) } else { (2, 1) };
        let owner = cluster.at(owner);
        let other = cluster.at(other);
        let retained = || owner.control.storage.views.retained_bytes() as usize;
        let set = |value, content| {
            Command::Set(Set {
                key: key("large"),
                value,
                content,
                expiry: Expiry::Never,
                condition: Condition::None,
            })
        };
        let delete = Command::Delete(Delete { key: key("large"), condition: Condition::None });

        let list = Collection::List(vec![vec![0_u8; 1024]; VALUE_BYTES / 1024].into_iter().collect());
        harness::write(owner, set(Bytes::new(), Content::Collection(list))).await.unwrap();

        // `fetched`, and later `parts`, keep the owner's clones alive until they are dropped.
        let mut fetched = None;
        other
            .control
            .requests
            .views
            .fetch_collection(&key("large"), 0, &mut fetched, &mut Deadline::new(within(LONG), LONG))
            .await
            .unwrap();
        harness::write(owner, set(vec![1; VALUE_BYTES].into(), Content::Octets)).await.unwrap();
        until("the fetch is charged", || retained() >= VALUE_BYTES).await;

        let parts = other
            .mirror()
            .parts("default", &Bytes::from("large"), None, RequestContext::internal(within(LONG)))
            .await
            .unwrap();
        harness::write(owner, delete).await.unwrap();
        until("the transfer is charged", || retained() >= 2 * VALUE_BYTES).await;
        drop((fetched, parts));
        until("both views are released", || !owner.control.storage.views.is_in_use()).await;
    }
}
