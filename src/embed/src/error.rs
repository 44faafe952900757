//! The errors of a node as a whole. The error of a single request is [`quorate_client::ClientError`].

use quorate_cluster::recovery::lost_wal::LostLog;

/// The reason why a node did not start, or no longer runs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The settings or the memory budget are invalid. The message spells settings as flags, such as `--id`.
    #[error("invalid configuration: {0}")]
    InvalidSettings(String),
    /// The node could not start, for example because a port or its data directory is in use.
    #[error("the node cannot start: {0}")]
    Start(String),
    /// The node had a fatal error, such as a failed disk or its removal from the cluster, or it did not shut
    /// down cleanly.
    #[error("the node stopped: {0}")]
    Failed(String),
    /// The node was shut down while the caller waited for it to become ready.
    #[error("the node has been shut down")]
    ShutDown,
}

impl NodeError {
    pub(crate) fn invalid_settings(error: impl ToString) -> Self {
        Self::InvalidSettings(error.to_string())
    }

    pub(crate) fn start(error: anyhow::Error) -> Self {
        let has_lost_log = error.chain().any(|cause| cause.is::<LostLog>());
        let remedy =
            if has_lost_log { "; run `quorate repair --data-dir` on the data directory" } else { "" };
        Self::Start(format!("{error:#}{remedy}"))
    }
}
