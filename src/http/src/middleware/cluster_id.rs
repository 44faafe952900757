//! The header `X-Quorate-Cluster-Id`, with which a client makes sure that an address belongs to its cluster.
//!
//! A client first reads the id from `/readyz`. That alone is not enough, because another cluster can take
//! over the address at any time, as when a pod's address is reused. A write would then be acknowledged by the
//! wrong cluster, so requests name the id too.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_cluster::ClusterNode;

pub(crate) const CLUSTER_ID: HeaderName = HeaderName::from_static("x-quorate-cluster-id");

/// Refuses a request that names another cluster than that of `node`.
pub(crate) fn check(node: &ClusterNode, headers: &HeaderMap) -> Result<()> {
    for named in headers.get_all(CLUSTER_ID) {
        let metadata = node.metadata_store().get();
        if metadata.is_some_and(|metadata| *named == metadata.cluster_id) {
            continue;
        }

        let detail = format!(
            "X-Quorate-Cluster-Id is {named:?}, but this node does not belong to that cluster; read \
             /v1/topology again"
        );
        return Err(Error::not_applied(ErrorKind::Misdirected, detail));
    }
    Ok(())
}

/// Adds the id of the node's cluster to a response, if the node has joined one.
pub(crate) fn add(node: &ClusterNode, response: &mut Response) {
    if let Some(metadata) = node.metadata_store().get()
        && let Ok(id) = HeaderValue::from_str(&metadata.cluster_id)
    {
        response.headers_mut().insert(CLUSTER_ID, id);
    }
}
