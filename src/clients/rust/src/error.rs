//! Client errors, and whether a failed write may have been applied.

use hyper::HeaderMap;
use quorate_primitives::outcome::Outcome;
use serde::Deserialize;

use crate::{CACHE_STATUS, FILL};

/// The maximum number of characters kept from a non-JSON error body.
const TEXT_MAX: usize = 200;

/// Why a request failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// The request, an address or an option is not valid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// No node accepted a connection. Nothing was sent.
    #[error("{endpoint}: {detail}")]
    Unreachable {
        /// The last node that was tried.
        endpoint: String,
        /// Why the connection failed.
        detail: String,
        /// Whether the node's certificate was the reason.
        is_untrusted: bool,
    },
    /// The request was sent, but no valid response arrived.
    #[error("{endpoint}: {detail}")]
    NoResponse {
        /// The node to which the request was sent.
        endpoint: String,
        /// Why no valid response arrived.
        detail: String,
        /// Whether the request was a write, which may have been applied.
        is_write: bool,
    },
    /// The cluster rejected the request.
    #[error("{0}")]
    Rejected(Box<ProblemDetails>),
}

/// The problem details (RFC 9457) of a rejected request. Omitted fields are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, thiserror::Error)]
#[serde(default)]
#[error("{status} {title}: {detail}")]
pub struct ProblemDetails {
    /// The HTTP status.
    pub status: u16,
    /// The problem type: a URI that ends in the name of the problem.
    pub r#type: String,
    /// A short summary of the problem.
    pub title: String,
    /// An explanation of this occurrence.
    pub detail: String,
    /// Whether the write may have been applied.
    pub outcome: Option<Outcome>,
    /// The key's current version, after a version mismatch.
    pub current_version: Option<u64>,
    /// The fill token, if this client was granted the fill lease for a missing key.
    #[serde(skip)]
    pub fill: Option<u64>,
    /// Whether the key is negatively cached, that is, known to be missing at the origin.
    #[serde(skip)]
    pub is_known_absent: bool,
}

impl ProblemDetails {
    /// Parses the body of an error response. If it is not JSON, only its first line is kept.
    pub(crate) fn parse(status: u16, body: &[u8]) -> Self {
        let of_text = |_| {
            let text = String::from_utf8_lossy(body);
            let line = text.lines().next().unwrap_or_default();
            Self { detail: line.chars().take(TEXT_MAX).collect(), ..Self::default() }
        };
        Self { status, ..serde_json::from_slice(body).unwrap_or_else(of_text) }
    }

    pub(crate) fn with_headers(self, headers: &HeaderMap) -> Self {
        let status = headers.get(CACHE_STATUS).and_then(|status| status.to_str().ok());
        let is_known_absent = status.is_some_and(|status| status.contains("absent"));
        Self { fill: fill_token(headers), is_known_absent, ..self }
    }

    /// Returns the name of the problem, such as `no-leader`.
    pub fn kind(&self) -> &str {
        self.r#type.rsplit('/').next().unwrap_or_default()
    }
}

/// Returns the token of the fill lease that a response grants.
pub(crate) fn fill_token(headers: &HeaderMap) -> Option<u64> {
    headers.get(FILL)?.to_str().ok()?.parse().ok()
}

impl ClientError {
    /// Returns whether a failed write may have been applied. For a read this is always `NotApplied`.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::NoResponse { is_write: true, .. } => Outcome::Unknown,
            Self::Rejected(problem) => problem.outcome.unwrap_or(Outcome::NotApplied),
            Self::Invalid(_) | Self::Unreachable { .. } | Self::NoResponse { .. } => Outcome::NotApplied,
        }
    }

    /// Returns whether the condition of a conditional write was not met.
    pub fn is_version_mismatch(&self) -> bool {
        matches!(self, Self::Rejected(problem) if problem.kind() == "version-mismatch")
    }

    /// Returns whether a fenced write was refused because its lock has expired or has a new owner.
    pub fn is_stale_fence(&self) -> bool {
        matches!(self, Self::Rejected(problem) if problem.kind() == "stale-fence")
    }

    pub(crate) fn is_miss(&self) -> bool {
        matches!(self, Self::Rejected(problem) if problem.kind() == "miss")
    }

    /// Returns whether the cache cannot serve requests at present: it is unreachable, overloaded or full.
    pub fn is_unavailable(&self) -> bool {
        self.is_temporary() || matches!(self, Self::Rejected(problem) if problem.status == 507)
    }

    /// Returns whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Invalid(_) => false,
            Self::Unreachable { .. } | Self::NoResponse { .. } => true,
            Self::Rejected(problem) => matches!(problem.status, 429 | 503 | 504),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_problem_json_and_plain_text() {
        let body = br#"{"type":"/problems/version-mismatch","title":"Version differs",
            "status":412,"detail":"it is 7","outcome":"not_applied","group":5,"current_version":7}"#;
        let problem = ProblemDetails::parse(412, body);
        assert_eq!((problem.kind(), problem.current_version), ("version-mismatch", Some(7)));
        assert_eq!(problem.to_string(), "412 Version differs: it is 7");
        let text = ProblemDetails::parse(400, b"this port speaks TLS: use https://\r\nmore");
        assert_eq!(text.detail, "this port speaks TLS: use https://");
        assert_eq!(ProblemDetails::parse(400, &[b'x'; 1000]).detail.len(), TEXT_MAX);
    }
}
