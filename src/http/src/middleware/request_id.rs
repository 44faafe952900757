//! Request ids, which correlate a request with its response and its log lines. The client's id is used if it
//! is valid; otherwise one is generated.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use quorate_common::trace::is_valid_request_id;

/// The request id header, in both requests and responses.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-request-id");

/// A request id: 1 to `REQUEST_ID_BYTES_MAX` letters, digits and `-_.:/+=`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestId(String);

impl RequestId {
    /// Returns the client's id if it is valid, or else a random one.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let given = headers.get(HEADER).and_then(|id| id.to_str().ok()).filter(|id| is_valid_request_id(id));
        Self(given.map_or_else(|| format!("{:016x}", quorate_util::random::bits64()), str::to_owned))
    }

    /// Returns the id as text.
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id as the value of a header.
    pub(crate) fn header(&self) -> HeaderValue {
        HeaderValue::from_str(&self.0).expect("a request id is a valid header value")
    }
}

#[cfg(test)]
mod tests {
    use quorate_common::limits::REQUEST_ID_BYTES_MAX;

    use super::*;

    fn of(given: &str) -> RequestId {
        let mut headers = HeaderMap::new();
        headers.insert(HEADER, HeaderValue::from_str(given).unwrap());
        RequestId::from_headers(&headers)
    }

    #[test]
    fn valid_id_is_kept() {
        assert_eq!(of("trace-1.2:3").as_str(), "trace-1.2:3");
    }

    #[test]
    fn invalid_id_is_replaced() {
        for odd in ["", "a b", "\"x\"", &"x".repeat(REQUEST_ID_BYTES_MAX + 1)] {
            let id = of(odd);
            assert_ne!(id.as_str(), odd);
            assert_eq!(id.as_str().len(), 16);
        }
    }
}
