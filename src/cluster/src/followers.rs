//! Counts the followers that have a client's writes, for Redis's `WAIT` and `WAITAOF`.
//!
//! A write's reply does not contain its log index, and adding it would cost every write. The leader of each
//! group therefore takes a read index when the count begins, which covers every acknowledged write, and
//! reports how many followers have matched it. A follower that has the client's writes but lacks later ones
//! is not counted, so the count may be too low but never too high. Only the leader's report counts: this
//! node may have no replica of the group, or a replica that has missed the removal of voters.

use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::LeadershipProof;
use quorate_node::Node;
use quorate_node::metadata::META_GROUP;
use quorate_node::storage::Storage;
use quorate_primitives::GroupId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::{FOLLOWERS_RETRY_PAUSE, FOLLOWERS_WAIT, VIEW_TIMEOUT};

/// How many followers are known to have the writes that some groups had acknowledged when the count began.
#[derive(Debug)]
pub struct FollowerCount(Vec<GroupFollowers>);

#[derive(Debug)]
struct GroupFollowers {
    group: GroupId,
    /// An index that covers the writes, once a leader has reported one.
    index: Option<u64>,
    count: usize,
    /// See [`FollowerReport::in_majority`].
    in_majority: usize,
}

/// A leader's response to [`AdminRequest::Followers`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FollowerReport {
    index: u64,
    /// The number of followers that have the entry at `index`.
    count: usize,
    /// The size of the group's majority, minus one: the followers that form a majority with the leader.
    in_majority: usize,
}

impl GroupFollowers {
    /// Queries the leader, which waits a while for the count to be `at_least`. Returns whether it has
    /// responded.
    async fn update(&mut self, admin: &AdminClient, at_least: usize, deadline: Instant) -> bool {
        let request = AdminRequest::Followers { group: self.group, index: self.index, at_least };
        let Ok(FollowerReport { index, count, in_majority }) =
            admin.call_leader(self.group, &request, deadline).await
        else {
            return false;
        };
        self.index = Some(index);
        self.in_majority = in_majority;
        // Never lower the count: a new leader reports too few followers until it has learned what they
        // have.
        self.count = self.count.max(count);
        true
    }
}

impl FollowerCount {
    /// Returns the smallest number of followers in any of the groups.
    pub fn get(&self) -> usize {
        self.0.iter().map(|followers| followers.count).min().unwrap_or(0)
    }

    /// Like [`Self::get`], but at most a majority minus one, for `WAITAOF`. A majority syncs each write
    /// with the durability `sync`, so such a write is on the disks of one more replica than this count,
    /// even if the leader is not among them.
    pub fn in_majority(&self) -> usize {
        self.0.iter().map(|followers| followers.count.min(followers.in_majority)).min().unwrap_or(0)
    }

    pub(crate) async fn begin(
        node: &Node,
        admin: &AdminClient,
        is_included: impl Fn(GroupId) -> bool,
    ) -> Self {
        let metadata = node.requests().router.metadata();
        let all = metadata.iter().flat_map(|metadata| metadata.groups.keys().copied());
        let mut groups: Vec<GroupId> = all.filter(|group| *group != META_GROUP).collect();
        if groups.iter().any(|group| is_included(*group)) {
            groups.retain(|group| is_included(*group));
        }
        let mut groups: Vec<_> = groups
            .into_iter()
            .map(|group| GroupFollowers { group, index: None, count: 0, in_majority: 0 })
            .collect();
        let deadline = Instant::now() + VIEW_TIMEOUT;
        join_all(groups.iter_mut().map(|followers| followers.update(admin, 0, deadline))).await;
        Self(groups)
    }

    pub(crate) async fn wait_for(&mut self, admin: &AdminClient, required: usize) {
        let waits = self.0.iter_mut().map(|followers| async move {
            while followers.count < required {
                let deadline = Instant::now() + FOLLOWERS_WAIT + VIEW_TIMEOUT;
                if !followers.update(admin, followers.count + 1, deadline).await {
                    sleep(FOLLOWERS_RETRY_PAUSE).await;
                }
            }
        });
        join_all(waits).await;
    }
}

/// Handles [`AdminRequest::Followers`].
pub(crate) async fn count_at_leader(
    storage: &Storage,
    group: GroupId,
    index: Option<u64>,
    at_least: usize,
) -> Result<FollowerReport> {
    let replica = storage.replica(group)?;
    let not_leader = || {
        let detail = format!("node {} does not lead group {group}", storage.id);
        let mut error = Error::not_applied(ErrorKind::NoLeader, detail);
        error.leader = replica.status().leader();
        error
    };
    let index = match index {
        Some(index) => index,
        None => replica.reads().read_index(LeadershipProof::Lease).await.map_err(|_| not_leader())?,
    };
    // A majority has the committed entry, but openraft's metrics may not show that yet.
    let in_majority = replica.status().voters().len() / 2;
    let count = replica.status().await_followers(index, at_least.max(in_majority), FOLLOWERS_WAIT).await;
    Ok(FollowerReport { index, count: count.ok_or_else(not_leader)?, in_majority })
}
