//! Listing, adding and removing the voters of a Raft group.

use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use crate::{ApiRequest, Client, ClientError, Outcome, ProblemDetails, ProblemType, after, encode};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The members of a Raft group, by node id.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Voters {
    /// The leader, or `None` during an election.
    pub leader: Option<u64>,
    /// The nodes that vote.
    pub voters: Vec<u64>,
    /// The nodes that replicate the group without voting.
    #[serde(default)]
    pub learners: Vec<u64>,
}

/// A long-running operation of the cluster.
#[derive(Deserialize)]
struct ClusterOperation {
    id: String,
    #[serde(default)]
    state: State,
    error: Option<OperationError>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Done,
    Failed,
    /// Also a state that only a newer server knows. If it lasts until the deadline, the outcome is unknown.
    #[default]
    #[serde(other)]
    Running,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OperationError {
    kind: String,
    detail: String,
    outcome: Option<Outcome>,
}

impl Client {
    /// Returns the members of a group. Group 0 is the meta group.
    ///
    /// # Errors
    /// As for [`Self::get`], and [`ProblemType::UnknownGroup`].
    pub async fn voters(&self, group: u32) -> Result<Voters, ClientError> {
        self.call_json(&ApiRequest::new(Method::GET, voters_path(group)).hedged()).await
    }

    /// Makes a node a voter of a group, and waits until it is one. Requires the `admin` permission. The
    /// request is never sent to a second node while the first is silent, and the call has [a timeout of its
    /// own](crate::ClientOptions::membership_timeout).
    ///
    /// # Errors
    /// If the cluster refuses the change, the change fails, or the timeout elapses. If the
    /// [outcome](ClientError::outcome) is unknown, list the voters, and call this again.
    pub async fn add_voter(&self, group: u32, node: u64) -> Result<(), ClientError> {
        let request = ApiRequest::new(Method::POST, voters_path(group)).json(&json!({ "node": node }));
        self.change_voters(&request).await
    }

    /// Removes a voter from a group, and waits until that is done.
    ///
    /// # Errors
    /// As for [`Self::add_voter`].
    pub async fn remove_voter(&self, group: u32, node: u64) -> Result<(), ClientError> {
        self.change_voters(&ApiRequest::new(Method::DELETE, format!("{}/{node}", voters_path(group)))).await
    }

    async fn change_voters(&self, request: &ApiRequest) -> Result<(), ClientError> {
        let deadline = after(self.membership_timeout);

        // The node gets four fifths of the time, so that it can report a failure before the deadline.
        let response = self.call_unhedged(request, self.membership_timeout / 5 * 4, deadline).await?;
        let mut operation: ClusterOperation = response.parse()?;

        let poll =
            ApiRequest::new(Method::GET, format!("/v1/operations/{}", encode(operation.id.as_bytes())));
        loop {
            match operation.state {
                State::Done => return Ok(()),
                State::Failed => return Err(failure(operation.error.unwrap_or_default(), response.endpoint)),
                State::Running => sleep_until(deadline.min(after(POLL_INTERVAL))).await,
            }

            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let detail = format!("the operation {} was still running at the deadline", operation.id);
                return Err(ClientError::NoResponse { endpoint: response.endpoint, detail, is_write: true });
            }

            match self.call_json(&poll.clone().hedged().timeout(left.min(self.timeout))).await {
                Ok(current) => operation = current,
                // Another node may not have learned of the operation yet.
                Err(error) if error.is_temporary() || error.is_definitely(ProblemType::UnknownOperation) => {}
                Err(error) => return Err(error.with_unknown_outcome()),
            }
        }
    }
}

fn voters_path(group: u32) -> String {
    format!("/v1/cluster/groups/{group}/voters")
}

/// Returns the error of a failed operation. That error arrives in the body of a successful response, so it
/// has no HTTP status of its own, and gets 409 (Conflict).
fn failure(error: OperationError, endpoint: String) -> ClientError {
    ClientError::Rejected(Box::new(ProblemDetails {
        status: 409,
        r#type: format!("/problems/{}", error.kind),
        title: "The change of voters failed".to_owned(),
        detail: error.detail,
        outcome: error.outcome.or(Some(Outcome::Unknown)),
        endpoint,
        ..ProblemDetails::default()
    }))
}
