//! The messages and remedies of a mirror that stops because a cluster has changed.

use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::error::{Exit, Failure, quote};
use quorate_mirror::{ClusterMirrorError, PinnedCluster, Replacement};
use quorate_node::MIRROR_STAMPS;

use super::MirrorArgs;

/// Runs `mirroring` until another cluster replaces the source.
pub(super) async fn unless_replaced(
    source: &PinnedCluster,
    mirroring: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    tokio::select! {
        result = mirroring => result,
        replacement = source.replaced() => Err(source_replaced(&replacement)),
    }
}

/// Converts the error of a mirror of `namespace` between two clusters.
pub(super) fn cluster_mirror_failed(
    error: ClusterMirrorError,
    args: &MirrorArgs,
    namespace: &str,
) -> Failure {
    let at = |endpoints: &str| format!("quorate --endpoint {}", quote(endpoints));
    let delete_stamps =
        |endpoints: &str| format!("{} namespace delete {namespace}{MIRROR_STAMPS} --yes", at(endpoints));
    let failure = |title: &str| Failure::new(Exit::Conflict, title, error.to_string());

    match &error {
        ClusterMirrorError::Request(error) => read_failed(error.clone()),
        ClusterMirrorError::SourceReplaced(replacement) => source_replaced(replacement),
        ClusterMirrorError::DestinationReplaced(replacement) => {
            Failure::new(Exit::Conflict, "The destination was replaced", replacement.to_string())
                .hint("start the mirror again, which copies all keys")
        }
        ClusterMirrorError::DestinationRolledBack => {
            failure("The destination was rolled back").hint("start the mirror again, which copies all keys")
        }
        ClusterMirrorError::SourceNamespaceReplaced { records, key } => {
            failure("The source's namespace was replaced").hint(format!(
                "if you need the destination's keys, back them up. Then start the mirror again after: \
                 {} del -n {records} {}",
                at(&args.to),
                quote(key)
            ))
        }
        ClusterMirrorError::DestinationFlushed { is_two_way: false } => {
            failure("The destination was flushed")
                .hint(format!("to refill it, start the mirror again after: {}", delete_stamps(&args.to)))
        }
        // The destination refuses its own old writes, so the source must forget where its keys came from.
        ClusterMirrorError::DestinationFlushed { is_two_way: true } => failure("The destination was flushed")
            .hint(format!(
                "no mirror has repeated the flush in the source, so flush that too. Or, to refill the \
                 destination, stop the other mirror, and start this one again after: {} && {}",
                delete_stamps(&args.to),
                delete_stamps(&args.from.join(","))
            )),
    }
}

fn source_replaced(replacement: &Replacement) -> Failure {
    Failure::new(Exit::Conflict, "The source was replaced", replacement.to_string()).hint(
        "the destination may have the only copy of the keys; save them before you start the mirror again",
    )
}
