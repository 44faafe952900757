//! `POST /v1/batch?shared=true`: the concurrent `GET`s of one client, in one request.
//!
//! Each read has the result of a `GET`. If it cannot, or if it would delay the others, its result tells the
//! client to *send it alone*.

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_cluster::ClusterNode;
use quorate_node::{Read, ReadOk, RequestContext};
use quorate_state::map::Entry;

use crate::limits::SHARED_VALUE_BYTES_MAX;

/// The result of a shared read, or the reason why it must be sent alone.
pub(super) type SharedResult = Result<Result<ReadOk>, &'static str>;

/// Executes the reads, and returns their results in order.
pub(super) async fn read(
    node: &ClusterNode,
    mut reads: Vec<Read>,
    context: RequestContext<'_>,
) -> Vec<SharedResult> {
    // A read in a group without a quorum would keep the others waiting until the deadline.
    let unavailable = node.requests().router.groups_without_quorum();
    let is_skipped = |read: &Read| {
        !unavailable.is_empty() && node.group_of(&read.key).is_ok_and(|id| unavailable.contains(&id))
    };
    let namespaces: Vec<_> =
        reads.iter().map(|read| (!is_skipped(read)).then(|| read.key.namespace())).collect();

    if !reads.is_empty() && namespaces.iter().all(Option::is_none) {
        let error = Error::of_read(ErrorKind::NoLeader, "this node reaches no leader of these keys' groups");
        return vec![Ok(Err(error)); reads.len()];
    }

    let mut is_kept = namespaces.iter().map(Option::is_some);
    reads.retain(|_| is_kept.next() == Some(true));
    let mut found = node.read_many(reads, context).await.into_iter();

    let result = |namespace: Option<_>| match namespace.and_then(|namespace| Some((namespace, found.next()?)))
    {
        None => Err("its group is unavailable"),
        Some((namespace, Ok(found))) if node.read_through().would_load(namespace, &found) => {
            Err("its namespace's loader must fetch it")
        }
        Some((_, Ok(found))) if found.entry.as_ref().is_some_and(is_large) => Err("its value is large"),
        Some((_, result)) => Ok(result),
    };
    namespaces.into_iter().map(result).collect()
}

fn is_large(entry: &Entry) -> bool {
    entry.uncompressed_bytes().max(entry.work_bytes()) > SHARED_VALUE_BYTES_MAX
}
