//! Local reads on a node without a replica, which forwards them.

use std::time::Duration;

use quorate_config::read_consistency::Consistency;
use quorate_group::{GroupQuery, QueryOutput, QueryResult};
use quorate_node::RequestContext;
use quorate_node::rpc;
use quorate_node::rpc::{GroupRead, GroupResponse};
use quorate_primitives::time::GroupTime;
use quorate_state::map::{Lookup, Revision, ValuePart};

use super::fakes::*;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the response of a replica that has applied the group's changes up to `version`.
fn state(version: u64) -> GroupResponse {
    let findings = QueryOutput::Keys(vec![Lookup::Miss]);
    GroupResponse {
        reading: QueryResult {
            epochs: Default::default(),
            time_ms: GroupTime::from_ms(9),
            revision: Revision(version),
            last_commit: Revision(0),
            output: findings,
        },
        staleness_ms: None,
    }
}

/// Reads a key of a remote group, continually restoring the cached leader.
async fn read(single: &SingleNode, other: &FakePeer) -> GroupResponse {
    let group = REMOTE_GROUP;
    let consistency = Consistency::Local;
    let query = GroupQuery::Keys(vec![(key("key"), ValuePart::Full)]);
    let read = GroupRead { group, consistency, timeout_ms: 5000, query };
    let naming = async {
        loop {
            single.introduce(2, &other.addr());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::select! {
        result = single.control().requests.reader.read_group(read, RequestContext::internal(within(5 * SECOND))) => result.unwrap(),
        () = naming => unreachable!("the loop never ends"),
    }
}

/// Simulates reading from one replica and then from another that lags.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_reads_are_monotonic_across_replicas() {
    let single = SingleNode::start().await;

    // The fake peer responds to its nth call, counted from 1, with the nth of these versions.
    let versions = [130, 124, 130, 131];
    let other = FakePeer::start(2, rpc::READ, move |call| {
        Some(rpc::put_forwarded(&Ok(state(versions[call - 1])), rpc::put_response))
    })
    .await;
    assert_eq!(read(&single, &other).await, state(130));
    assert_eq!(read(&single, &other).await, state(130), "version 124 was rejected and the read retried");
    assert_eq!(read(&single, &other).await, state(131));
    assert_eq!(other.calls(), versions.len());
}
