//! Why a request failed, and what that means for a write.

use serde::Deserialize;

use quorate_util::outcome::Outcome;

/// The most characters of a plain text that are kept.
const TEXT_MAX: usize = 200;

/// Why a request failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// The request, an address or an option is not valid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// No node took a connection. Nothing was sent.
    #[error("{endpoint}: {detail}")]
    Unreached {
        /// The last node that was tried.
        endpoint: String,
        /// The reason.
        detail: String,
    },
    /// A node took the request, and gave no answer that makes sense.
    #[error("{endpoint}: {detail}")]
    Unanswered {
        /// The node.
        endpoint: String,
        /// What happened.
        detail: String,
        /// Whether it was a write, which may have been applied.
        is_write: bool,
    },
    /// The cluster refused the request.
    #[error("{0}")]
    Refused(Box<ReceivedProblem>),
}

/// What a node says about a request that it refuses (RFC 9457). Fields that it left out are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, thiserror::Error)]
#[serde(default)]
#[error("{status} {title}: {detail}")]
pub struct ReceivedProblem {
    /// The HTTP status.
    pub status: u16,
    /// The type, which ends in the name of the problem.
    pub r#type: String,
    /// What went wrong, in short.
    pub title: String,
    /// One more sentence.
    pub detail: String,
    /// What happened to the write.
    pub outcome: Option<Outcome>,
    /// The version that the key has, if that is the problem.
    pub current_version: Option<u64>,
    /// The token of the turn to fetch a missing key.
    #[serde(skip)]
    pub fill: Option<String>,
    /// Whether the key is known to be absent where it comes from, too.
    #[serde(skip)]
    pub is_known_absent: bool,
}

impl ReceivedProblem {
    /// Reads the body of an answer with this status. Of a text in another format only the first line is kept.
    pub(crate) fn parse(status: u16, body: &[u8]) -> Self {
        let of_text = |_| {
            let text = String::from_utf8_lossy(body);
            let line = text.lines().next().unwrap_or_default();
            Self { detail: line.chars().take(TEXT_MAX).collect(), ..Self::default() }
        };
        Self { status, ..serde_json::from_slice(body).unwrap_or_else(of_text) }
    }

    /// Returns the name of the problem, such as `no-leader`.
    pub fn kind(&self) -> &str {
        self.r#type.rsplit('/').next().unwrap_or_default()
    }
}

impl ClientError {
    /// Returns what became of the write, if the request was one. A read does nothing in any case.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Unanswered { is_write: true, .. } => Outcome::Unknown,
            Self::Refused(problem) => problem.outcome.unwrap_or(Outcome::NotApplied),
            Self::Invalid(_) | Self::Unreached { .. } | Self::Unanswered { .. } => Outcome::NotApplied,
        }
    }

    /// Returns whether the condition of a write did not hold.
    pub fn is_version_mismatch(&self) -> bool {
        matches!(self, Self::Refused(problem) if problem.kind() == "version-mismatch")
    }

    /// Returns whether there is no such key.
    pub(crate) fn is_miss(&self) -> bool {
        matches!(self, Self::Refused(problem) if problem.kind() == "miss")
    }

    /// Returns whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Invalid(_) => false,
            Self::Unreached { .. } | Self::Unanswered { .. } => true,
            Self::Refused(problem) => matches!(problem.status, 429 | 503 | 504),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_read_and_so_is_a_plain_text() {
        let body = br#"{"type":"https://quorate.dev/problems/version-mismatch","title":"Version differs",
            "status":412,"detail":"it is 7","outcome":"not_applied","group":5,"current_version":7}"#;
        let problem = ReceivedProblem::parse(412, body);
        assert_eq!((problem.kind(), problem.current_version), ("version-mismatch", Some(7)));
        assert_eq!(problem.to_string(), "412 Version differs: it is 7");
        let text = ReceivedProblem::parse(400, b"this port speaks TLS: use https://\r\nmore");
        assert_eq!(text.detail, "this port speaks TLS: use https://");
        assert_eq!(ReceivedProblem::parse(400, &[b'x'; 1000]).detail.len(), TEXT_MAX);
    }
}
