//! Client errors, and whether a failed write may have been applied.

use std::time::{Duration, UNIX_EPOCH};

use hyper::{HeaderMap, header};
use serde::{Deserialize, Serialize};

use crate::{ProblemType, clock, headers, millis};

/// The maximum number of characters kept from a non-JSON error body.
const TEXT_MAX: usize = 200;

/// Whether a failed write may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The write was not applied, and never will be.
    NotApplied,
    /// The write may have been applied, or may still be applied, at most once. An outcome that only a newer
    /// server knows is read as this one.
    #[serde(other)]
    Unknown,
}

/// Why a call failed. [`Self::problem_type`] has the reason for a refusal, and [`Self::outcome`] says whether
/// a write may have been applied.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The request, an address or an option is not valid, and nothing was sent. An entry or a change event
    /// that cannot be decoded is reported in this way too.
    #[error("{0}")]
    Invalid(String),
    /// No node accepted a connection, or the [token function](crate::Client::token_from) failed. Nothing
    /// was sent.
    #[error("{endpoint}: {detail}")]
    Unreachable {
        /// The last node that was tried, or `token function`.
        endpoint: String,
        /// Why the connection failed.
        detail: String,
        /// Whether the node's certificate was the reason.
        is_untrusted: bool,
    },
    /// The request was sent, but no valid response arrived in time.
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
    /// The client's embedded node has stopped, so every further call fails too, and nothing was sent. A wait
    /// for a lock also ends in this way if the client is [closed](crate::Client::close).
    #[error("{0}")]
    Closed(String),
}

/// The problem details (RFC 9457) of a rejected request. Omitted fields are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, thiserror::Error)]
#[serde(default)]
#[error("{status} {title}: {detail}")]
#[non_exhaustive]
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
    /// How many milliseconds the client should wait before it retries, from the body or from `Retry-After`.
    pub retry_after_ms: Option<u64>,
    /// The node that responded.
    #[serde(skip)]
    pub endpoint: String,
    /// The fill token, if this client was granted the fill lease: the exclusive right to load the missing
    /// key from the origin, which is the application's own data source.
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

    pub(crate) fn with_response(self, endpoint: &str, received: &HeaderMap) -> Self {
        let cache_status: Option<String> = headers::parse(received, &headers::CACHE_STATUS);
        Self {
            endpoint: endpoint.to_owned(),
            retry_after_ms: self.retry_after_ms.or_else(|| retry_after(received).map(millis)),
            fill: headers::parse(received, &headers::FILL),
            is_known_absent: cache_status.is_some_and(|status| status.contains("absent")),
            ..self
        }
    }

    /// Returns the name of the problem, such as `no-leader`. It is empty if the response has no type.
    pub fn kind(&self) -> &str {
        self.r#type.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the reason for the refusal.
    pub fn problem_type(&self) -> ProblemType {
        ProblemType::from_name(self.kind())
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.retry_after_ms.map(Duration::from_millis)
    }

    /// Returns whether a retry may succeed. `origin-failed` has the status 502, but reports a failure of
    /// the origin and not of the cluster.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.status, 408 | 429 | 500 | 502 | 503 | 504)
            && self.problem_type() != ProblemType::OriginFailed
    }

    /// Returns the outcome of the one attempt of a write that got this response. If the response states no
    /// outcome, as one from a proxy does, the status decides.
    pub(crate) fn attempt_outcome(&self) -> Outcome {
        // A proxy may have sent an earlier copy of the request, of which the cluster no longer has a record.
        if self.problem_type() == ProblemType::RequestExpired {
            return Outcome::Unknown;
        }

        let is_refused = (300..500).contains(&self.status);
        self.outcome.unwrap_or(if is_refused { Outcome::NotApplied } else { Outcome::Unknown })
    }
}

/// Parses `Retry-After`. A date is compared with the response's `Date`, because the client's clock may be
/// wrong.
fn retry_after(received: &HeaderMap) -> Option<Duration> {
    if let Some(seconds) = headers::parse(received, &header::RETRY_AFTER) {
        return Some(Duration::from_secs(seconds));
    }

    let time = |name| httpdate::parse_http_date(received.get(name)?.to_str().ok()?).ok();
    let now = time(header::DATE).unwrap_or_else(|| UNIX_EPOCH + Duration::from_millis(clock::wall_ms()));
    time(header::RETRY_AFTER)?.duration_since(now).ok()
}

impl ClientError {
    /// Returns whether a failed write may have been applied. For a read this is always `NotApplied`.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::NoResponse { is_write: true, .. } => Outcome::Unknown,
            Self::Rejected(problem) => problem.outcome.unwrap_or(Outcome::NotApplied),
            Self::Invalid(_) | Self::Unreachable { .. } | Self::NoResponse { .. } | Self::Closed(_) => {
                Outcome::NotApplied
            }
        }
    }

    /// Returns the reason for a refusal, or `None` if the error is not a refusal.
    pub fn problem_type(&self) -> Option<ProblemType> {
        if let Self::Rejected(problem) = self { Some(problem.problem_type()) } else { None }
    }

    /// Returns whether the condition of a conditional write was not met.
    pub fn is_version_mismatch(&self) -> bool {
        self.problem_type() == Some(ProblemType::VersionMismatch)
    }

    /// Returns whether a fenced write was refused because its lock has expired or has a new owner.
    pub fn is_stale_fence(&self) -> bool {
        self.problem_type() == Some(ProblemType::StaleFence)
    }

    /// Returns whether the call was refused for this reason, and none of its attempts may have been applied.
    pub(crate) fn is_definitely(&self, reason: ProblemType) -> bool {
        self.problem_type() == Some(reason) && self.outcome() == Outcome::NotApplied
    }

    pub(crate) fn is_miss(&self) -> bool {
        self.is_definitely(ProblemType::Miss)
    }

    /// Returns whether the cache cannot serve requests at present: it is unreachable, overloaded, full or
    /// stopped.
    pub fn is_unavailable(&self) -> bool {
        self.is_temporary() || self.is_full() || matches!(self, Self::Closed(_))
    }

    /// Returns whether a write was refused for lack of memory or disk space.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Rejected(problem) if problem.status == 507)
    }

    /// Returns whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Invalid(_) | Self::Closed(_) => false,
            Self::Unreachable { .. } | Self::NoResponse { .. } => true,
            Self::Rejected(problem) => problem.is_transient(),
        }
    }

    /// Returns the wait that a refusal demands before any endpoint gets another attempt. A 503 concerns only
    /// its own endpoint.
    pub(crate) fn delay_for_all_endpoints(&self) -> Duration {
        match self {
            Self::Rejected(problem) if problem.status != 503 => problem.retry_after().unwrap_or_default(),
            _ => Duration::ZERO,
        }
    }

    /// Combines the error of an attempt with that of the earlier ones, and keeps the more informative: a
    /// refusal before a missing response, and a missing response before a failed connection. If either
    /// outcome is unknown, so is that of the result.
    pub(crate) fn following(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        let is_unknown = self.outcome() == Outcome::Unknown || earlier.outcome() == Outcome::Unknown;
        let rank = |error: &Self| match error {
            Self::Unreachable { .. } => 0,
            Self::NoResponse { .. } => 1,
            Self::Rejected(_) | Self::Invalid(_) | Self::Closed(_) => 2,
        };

        let error = if rank(&earlier) > rank(&self) { earlier } else { self };
        if is_unknown { error.with_unknown_outcome() } else { error }
    }

    /// Returns this error for a write of which some attempt may have been applied.
    pub(crate) fn with_unknown_outcome(self) -> Self {
        match self {
            Self::Rejected(mut problem) => {
                problem.outcome = Some(Outcome::Unknown);
                Self::Rejected(problem)
            }
            Self::Unreachable { endpoint, detail, .. } | Self::NoResponse { endpoint, detail, .. } => {
                Self::NoResponse { endpoint, detail, is_write: true }
            }
            Self::Invalid(detail) | Self::Closed(detail) => {
                Self::NoResponse { endpoint: String::new(), detail, is_write: true }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_keeps_the_rest_of_the_problem() {
        let problem = ProblemDetails::parse(409, br#"{"type":"/problems/conflict","outcome":"partial"}"#);
        assert_eq!((problem.kind(), problem.outcome), ("conflict", Some(Outcome::Unknown)));
    }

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
