//! Ties a mirror to the clusters that it found at its start.
//!
//! A cluster that is rebuilt at the same address is empty, and a mirror that took it for the old one would
//! delete the surviving copy, or leave the new one empty. Every request therefore names its cluster, and the
//! nodes of any other refuse it. To the mirror, that looks like an outage, because one address may belong to
//! a node that is being replaced. [`PinnedCluster::replaced`] tells the two apart.

use std::time::Duration;

use hyper::Method;
use hyper::header::{HeaderName, HeaderValue};
use quorate_client::{ApiRequest, Client, ClientError};
use serde::Deserialize;
use tokio::time::sleep;

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-quorate-cluster-id");
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A cluster whose client reaches no other cluster.
#[derive(Debug)]
pub struct PinnedCluster {
    id: String,
    pinned: Client,
    unpinned: Client,
}

/// Another cluster has taken the addresses of a [`PinnedCluster`].
#[derive(Debug, thiserror::Error)]
#[error("its addresses belonged to cluster {old_id}, and now belong to cluster {new_id}")]
pub struct Replacement {
    old_id: String,
    new_id: String,
}

#[derive(Deserialize)]
struct Topology {
    cluster_id: String,
}

impl PinnedCluster {
    /// Pins the cluster that is now at the client's addresses.
    ///
    /// # Errors
    /// If the cluster is unreachable, or refuses the token.
    pub async fn new(client: Client) -> Result<Self, ClientError> {
        let Topology { cluster_id: id } =
            client.call(&ApiRequest::new(Method::GET, "/v1/topology")).await?.parse()?;
        let header = HeaderValue::from_str(&id)
            .map_err(|_| ClientError::Invalid(format!("the cluster id {id:?} is not a valid header")))?;
        Ok(Self { id, pinned: client.in_cluster(header), unpinned: client })
    }

    /// Returns the client, whose requests only this cluster accepts.
    pub fn client(&self) -> &Client {
        &self.pinned
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Waits until no node of this cluster responds, and another cluster is ready at its addresses.
    pub async fn replaced(&self) -> Replacement {
        // This route needs no token, which the other cluster may not know.
        let probe = ApiRequest::new(Method::GET, "/readyz");
        loop {
            sleep(CHECK_INTERVAL).await;
            if matches!(self.pinned.call(&probe).await, Ok(_) | Err(ClientError::Rejected(_))) {
                continue;
            }

            if let Ok(response) = self.unpinned.call(&probe).await
                && let Some(id) = response.headers.get(CLUSTER_ID).and_then(|id| id.to_str().ok())
                && id != self.id
            {
                return Replacement { old_id: self.id.clone(), new_id: id.to_owned() };
            }
        }
    }
}
