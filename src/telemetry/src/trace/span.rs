//! Request tracing across the cluster, as spans and events that carry the request id. Their target is
//! [`TARGET`] and their level is `debug`. `quorate log level info,quorate::request=debug` enables them; at
//! a less verbose level none are created.
//!
//! The id is sent to other nodes only for requests that are traced on this node. The client's W3C Trace
//! Context (`traceparent`) is sent with it.

use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use tracing::{Level, Span};

use super::request_stats::Protocol;
use crate::limits::REQUEST_ID_BYTES_MAX;

/// The log target of all request tracing events.
pub const TARGET: &str = "quorate::request";
/// The length of a `traceparent`: version, trace id, parent id and flags, as hexadecimal numbers with dashes
/// in between.
const TRACEPARENT_BYTES: usize = 55;

/// Returns whether request tracing is enabled.
pub fn enabled() -> bool {
    tracing::enabled!(target: TARGET, Level::DEBUG)
}

/// The trace of one request.
#[derive(Debug)]
pub struct RequestTrace {
    id: String,
    /// The `traceparent` that came with the request.
    parent: Option<String>,
    span: Span,
}

impl RequestTrace {
    /// Starts the trace of a client's request. `parent` is the client's `traceparent`, and is ignored if it
    /// is malformed.
    pub fn begin(protocol: Protocol, operation: &str, id: String, parent: Option<&str>) -> Arc<Self> {
        let span = tracing::debug_span!(
            target: TARGET,
            "request",
            request_id = id,
            protocol = protocol.name(),
            operation
        );
        Self::with(id, parent, span)
    }

    /// Continues the trace of a request that another node forwarded to this one.
    ///
    /// # Errors
    /// The message is malformed, or its request id is invalid.
    pub fn received(message: Bytes, from: u64) -> Result<Arc<Self>, DecodeError> {
        let mut input = Decoder::new(message);
        let (id, parent): (String, String) = input.value()?;
        input.finish()?;
        if !is_valid_request_id(&id) {
            return Err(DecodeError::Invalid("request id"));
        }
        let span = tracing::debug_span!(target: TARGET, "forwarded", request_id = id, from);
        Ok(Self::with(id, Some(&parent), span))
    }

    fn with(id: String, parent: Option<&str>, span: Span) -> Arc<Self> {
        let parent = parent.filter(|parent| is_traceparent(parent)).map(ToOwned::to_owned);
        #[cfg(feature = "otlp")]
        if let Some(parent) = &parent {
            super::otlp::adopt(&span, parent);
        }
        Arc::new(Self { id, parent, span })
    }

    /// Encodes the trace for another node. [`Self::received`] decodes it.
    pub fn message(&self) -> Bytes {
        let parent = self.parent.clone();
        #[cfg(feature = "otlp")]
        let parent = super::otlp::traceparent_of(&self.span).or(parent);
        let mut out = Vec::with_capacity(64 + TRACEPARENT_BYTES);
        put_value(&mut out, &(&self.id, parent.unwrap_or_default()));
        out.into()
    }

    /// Returns the id of the request.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the span of the request's work on this node.
    pub fn span(&self) -> &Span {
        &self.span
    }
}

/// Returns whether `id` is a valid request id: 1 to `REQUEST_ID_BYTES_MAX` letters, digits and `-_.:/+=`.
pub fn is_valid_request_id(id: &str) -> bool {
    let fits = (1..=REQUEST_ID_BYTES_MAX).contains(&id.len());
    fits && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/+=".contains(&byte))
}

/// Returns whether a text is a `traceparent` (W3C Trace Context, section 3.2). Its form is `00-<32 hex
/// digits>-<16 hex digits>-<2 hex digits>` in lower case, and neither id may be all zeros. Later versions are
/// accepted only in the same form.
fn is_traceparent(text: &str) -> bool {
    let hex = |field: &str, digits: usize| {
        field.len() == digits && field.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
    };
    let non_zero = |field: &str| field.bytes().any(|b| b != b'0');
    match text.split('-').collect::<Vec<_>>()[..] {
        [version, trace, parent, flags] => {
            let well_formed = hex(version, 2) && hex(trace, 32) && hex(parent, 16) && hex(flags, 2);
            well_formed && version != "ff" && non_zero(trace) && non_zero(parent)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::codec::put_bytes;

    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn traceparent_validation_follows_w3c() {
        assert!(is_traceparent(PARENT) && PARENT.len() == TRACEPARENT_BYTES);
        let zeros = "0".repeat(32);
        let invalid = [
            String::new(),
            PARENT.to_uppercase(),
            format!("{PARENT}-00"),
            PARENT.replacen("00-", "ff-", 1),
            PARENT.replacen("00-", "0-", 1),
            PARENT.replace("4bf92f3577b34da6a3ce929d0e0e4736", &zeros),
            PARENT.replace("00f067aa0ba902b7", &zeros[..16]),
        ];
        for invalid in invalid {
            assert!(!is_traceparent(&invalid), "{invalid}");
        }
    }

    #[test]
    fn trace_propagates_to_peer() {
        for parent in [Some(PARENT), None] {
            let sent = RequestTrace::begin(Protocol::Http, "write", "a-1".into(), parent);
            let received = RequestTrace::received(sent.message(), 2).unwrap();
            assert_eq!((received.id.as_str(), received.parent.as_deref()), ("a-1", parent));
        }
    }

    #[test]
    fn malformed_trace_from_peer_is_rejected() {
        let message = |id: &str, more: &[u8]| {
            let mut out = Vec::new();
            put_bytes(&mut out, id.as_bytes());
            put_bytes(&mut out, b"no trace");
            out.extend(more);
            RequestTrace::received(out.into(), 2)
        };
        assert_eq!(message("a", b"").unwrap().parent, None);
        for id in ["", "a b", &"x".repeat(REQUEST_ID_BYTES_MAX + 1)] {
            assert!(message(id, b"").is_err(), "{id}");
        }
        assert!(message("a", b"x").is_err());
        assert!(RequestTrace::received(Bytes::from_static(b"\xff"), 2).is_err());
    }
}
