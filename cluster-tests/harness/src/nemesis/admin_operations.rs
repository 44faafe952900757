//! The administrative operations of the nemesis (the random fault test): membership changes, leadership
//! transfers, slot migrations, snapshots and backups, requested while other faults are active. The
//! operations may fail; only the clients' history has to stay valid.

use std::net::SocketAddr;
use std::time::Duration;

use hyper::Method;
use quorate_primitives::slot::SLOTS;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::fault_log::{Edge, Events};
use super::plan::Kind;
use crate::http::{HttpClient, HttpResponse, SendError, request};
use crate::{admin, wait};

/// The client-side timeout for a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
/// The server-side wait for a change.
const CHANGE_WAIT: &str = "7s";
/// The server-side wait for a change in the `verify` command, a fixed fault schedule that sets
/// `keeps_redundancy`. It is long enough for a slow machine, because `verify` counts a change only if it
/// completes.
const VERIFY_CHANGE_WAIT: &str = "30s";
/// The client-side timeout for such a change.
const VERIFY_CHANGE_TIMEOUT: Duration = Duration::from_secs(35);
/// Timeout for querying a group's members from one node.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const REBALANCE: &str = "/v1/cluster/rebalance";
/// Voters are only removed from groups that have at least this many.
const VOTERS_MIN: usize = 3;

/// One administrative change to request.
#[derive(Debug)]
pub(super) struct Job {
    /// The number of this fault in the fault log.
    pub(super) number: u64,
    pub(super) kind: Kind,
    pub(super) group: u64,
    /// The ids of all nodes.
    pub(super) nodes: Vec<u64>,
    /// The nodes to try, in order. The first that responds gets the request.
    pub(super) endpoints: Vec<(u64, SocketAddr)>,
    /// Whether the group must still tolerate the loss of a node. It then alternates between three and four
    /// voters.
    pub(super) keeps_redundancy: bool,
    /// Random bits that select the change. Their remainder picks a node or a slot. Bit 40, an arbitrary
    /// high bit, decides between adding and removing.
    pub(super) random_bits: u64,
    /// The fault log.
    pub(super) events: Events,
}

impl Job {
    /// Requests the change and logs the result.
    pub(super) async fn run(self) {
        let detail = self.execute().await;
        self.events.write(Edge::End, self.number, &self.kind.name(), &[], detail);
    }

    async fn execute(&self) -> String {
        for &(id, node) in &self.endpoints {
            // `vote` returns the node's own view of the group, which works even without a leader.
            let Ok(Ok(view)) = timeout(QUERY_TIMEOUT, admin::vote(node, self.group)).await else { continue };
            let voters = view.summary.voters;
            let learners = view.summary.learners;
            let Some(AdminRequest { method, path, body }) = self.choose(&voters, &learners) else {
                return "nothing to change".to_owned();
            };
            let shown_body = if body.is_null() { String::new() } else { format!(" {body}") };
            let description = format!("{method} {path}{shown_body} at node {id}");
            let limit = if self.keeps_redundancy { VERIFY_CHANGE_TIMEOUT } else { CHANGE_TIMEOUT };
            return format!("{description}: {}", describe(force(node, method, &path, &body, limit).await));
        }
        "no node responded".to_owned()
    }

    /// Chooses the request, given the group's current members.
    fn choose(&self, voters: &[u64], learners: &[u64]) -> Option<AdminRequest> {
        let group = format!("/v1/cluster/groups/{}", self.group);
        let pick = |from: &[u64]| from.get(self.random_bits as usize % from.len().max(1)).copied();
        let outside: Vec<u64> = self.nodes.iter().copied().filter(|id| !voters.contains(id)).collect();
        let out_of_both: Vec<u64> = outside.iter().copied().filter(|id| !learners.contains(id)).collect();

        let wait = if self.keeps_redundancy { VERIFY_CHANGE_WAIT } else { CHANGE_WAIT };
        let add = |to: &str, node: u64| AdminRequest {
            method: Method::POST,
            path: format!("{group}/{to}?wait={wait}"),
            body: json!({ "node": node }),
        };
        let remove = |from: &str, node: u64| AdminRequest {
            method: Method::DELETE,
            path: format!("{group}/{from}/{node}?wait={wait}"),
            body: Value::Null,
        };

        match self.kind {
            Kind::Voter if self.keeps_redundancy && voters.len() > VOTERS_MIN => {
                pick(voters).map(|node| remove("voters", node))
            }
            Kind::Voter if self.keeps_redundancy => pick(&outside).map(|node| add("voters", node)),
            Kind::Voter => match pick(&outside) {
                Some(node) if voters.len() < VOTERS_MIN || self.random_bits & 1 << 40 == 0 => {
                    Some(add("voters", node))
                }
                _ if voters.len() >= VOTERS_MIN => pick(voters).map(|node| remove("voters", node)),
                _ => None,
            },
            Kind::Learner => match (pick(learners), pick(&out_of_both)) {
                (Some(node), _) if self.random_bits & 1 << 40 == 0 => Some(remove("learners", node)),
                (_, Some(node)) => Some(add("learners", node)),
                (learner, None) => learner.map(|node| remove("learners", node)),
            },
            Kind::Leader => pick(voters).map(|node| AdminRequest {
                method: Method::PUT,
                path: format!("{group}/leader"),
                body: json!({ "node": node }),
            }),
            Kind::Slots => {
                let one = self.random_bits % u64::from(SLOTS);
                let other = (self.random_bits >> 32) % u64::from(SLOTS);
                let body = json!({ "first": one.min(other), "last": one.max(other), "to": self.group });
                Some(AdminRequest {
                    method: Method::POST,
                    path: format!("/v1/cluster/slots?wait={CHANGE_WAIT}"),
                    body,
                })
            }
            Kind::Backup => {
                Some(AdminRequest { method: Method::POST, path: "/v1/backup".to_owned(), body: json!({}) })
            }
            _ => Some(AdminRequest {
                method: Method::POST,
                path: format!("{group}/snapshot"),
                body: Value::Null,
            }),
        }
    }
}

struct AdminRequest {
    method: Method,
    path: String,
    body: Value,
}

/// Requests the removal of a node. Returns whether the request was certainly rejected, and a description of
/// the response.
pub(super) async fn remove_node(node: SocketAddr, id: u64) -> (bool, String) {
    let path = format!("/v1/cluster/nodes/{id}?wait={CHANGE_WAIT}");
    let response = call(node, Method::DELETE, &path, &Value::Null, CHANGE_TIMEOUT).await;
    let refused =
        response.as_ref().is_ok_and(|response| response.outcome().as_deref() == Some("not_applied"));
    (refused, describe(response))
}

/// Once a new node has joined, requests through it that every group add it as a voter.
pub(super) async fn add_as_voter(new: SocketAddr, groups: Vec<u64>, id: u64) {
    if timeout(CHANGE_TIMEOUT, joined(new, id)).await.is_err() {
        // Faults prevented the new node from joining, so it does not become a voter.
        return;
    }
    for group in groups {
        let path = format!("/v1/cluster/groups/{group}/voters?wait={CHANGE_WAIT}");
        // The request may fail, leaving the node a learner or not a member of this group.
        let _ = force(new, Method::POST, &path, &json!({ "node": id }), CHANGE_TIMEOUT).await;
    }
}

async fn joined(new: SocketAddr, id: u64) {
    while !admin::cluster(new).await.is_ok_and(|view| view.nodes.iter().any(|node| node.id == id)) {
        sleep(wait::POLL_INTERVAL).await;
    }
}

/// Requests a change. If it is refused because the rebalancer would undo it, repeats it while rebalancing
/// is paused. A test with rebalancing thus exercises both the change and its reversal.
async fn force(
    node: SocketAddr,
    method: Method,
    path: &str,
    body: &Value,
    limit: Duration,
) -> Result<HttpResponse, SendError> {
    let response = call(node, method.clone(), path, body, limit).await?;
    let is_refused = response.json()["detail"]
        .as_str()
        .is_some_and(|detail| detail.starts_with("the rebalancer would undo"));
    if !is_refused {
        return Ok(response);
    }
    // Faults may make the request to pause or the request to resume fail. The change is then refused again,
    // or rebalancing stays paused, as in the tests that run without it.
    let _ = call(node, Method::PUT, REBALANCE, &json!({ "paused": true }), limit).await;
    let response = call(node, method, path, body, limit).await;
    let _ = call(node, Method::PUT, REBALANCE, &json!({ "paused": false }), limit).await;
    response
}

async fn call(
    node: SocketAddr,
    method: Method,
    path: &str,
    body: &Value,
    limit: Duration,
) -> Result<HttpResponse, SendError> {
    HttpClient::default().send(node, request(method, path, body), limit).await
}

fn describe(response: Result<HttpResponse, SendError>) -> String {
    match response {
        Ok(response) if response.status.is_success() => response.status.to_string(),
        Ok(response) => {
            format!("{} {} {}", response.status.as_u16(), response.problem(), response.json()["detail"])
        }
        Err(lost) => lost.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(kind: Kind, random_bits: u64, voters: &[u64], learners: &[u64]) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        let events = Events::create(dir.path(), std::time::Instant::now()).unwrap();
        let job = Job {
            number: 0,
            kind,
            group: 2,
            nodes: (1..=5).collect(),
            endpoints: vec![],
            keeps_redundancy: false,
            random_bits,
            events,
        };
        job.choose(voters, learners)
            .map(|AdminRequest { method, path, body }| format!("{method} {path} {body}"))
    }

    #[test]
    fn changes_are_valid_for_the_current_members() {
        // Bit 40 of the random bits selects the other kind of change: it removes a voter instead of adding
        // one, and adds a learner instead of removing one. Among three candidates, this value also picks
        // the second.
        let other_way = 1 << 40;
        let add = Some("POST /v1/cluster/groups/2/voters?wait=7s {\"node\":4}".to_owned());
        assert_eq!(chosen(Kind::Voter, 0, &[1, 2, 3], &[]), add);
        let remove = Some("DELETE /v1/cluster/groups/2/voters/1?wait=7s null".to_owned());
        assert_eq!(
            chosen(Kind::Voter, other_way, &[1, 2, 3], &[]),
            remove.clone().map(|text| text.replace("voters/1", "voters/2"))
        );
        let two = chosen(Kind::Voter, other_way, &[1, 2], &[]).unwrap();
        assert!(two.starts_with("POST"), "a group of two voters must not lose one: {two}");
        assert_eq!(chosen(Kind::Voter, 0, &[1, 2, 3, 4, 5], &[]), remove);
        let learner = Some("DELETE /v1/cluster/groups/2/learners/5?wait=7s null".to_owned());
        assert_eq!(chosen(Kind::Learner, 0, &[1, 2, 3, 4], &[5]), learner.clone());
        assert_eq!(chosen(Kind::Learner, other_way, &[1, 2, 3, 4], &[5]), learner);
        assert!(chosen(Kind::Learner, 0, &[1, 2, 3, 4], &[]).unwrap().starts_with("POST"));
        assert_eq!(chosen(Kind::Learner, 0, &[1, 2, 3, 4, 5], &[]), None);
        assert!(chosen(Kind::Leader, 1, &[1, 2], &[]).unwrap().ends_with("{\"node\":2}"));

        // The lower and the upper half of the random bits are the ends of the slot range.
        let slots = chosen(Kind::Slots, 9 << 32 | 7, &[1], &[]).unwrap();
        assert!(slots.ends_with(r#"{"first":7,"last":9,"to":2}"#), "{slots}");
        assert!(chosen(Kind::Snapshot, 0, &[1], &[]).unwrap().ends_with("snapshot null"));
    }
}
