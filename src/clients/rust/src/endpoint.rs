//! Parses the addresses of a node's HTTP API, as users write them.

use quorate_primitives::redact::redact_url;

/// The address where a node listens by default.
pub const ENDPOINT_DEFAULT: &str = "http://127.0.0.1:7070";
const PORT_DEFAULT: u16 = 7070;

/// A text that is not the address of a node. The message shows the text without its credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an endpoint like http://127.0.0.1:7070 or node-1:7070")]
pub struct EndpointError(String);

/// Converts `http://HOST[:PORT]`, `HOST:PORT` or `HOST` to `http://HOST:PORT`. `https://` stays.
///
/// # Errors
/// If the text has no host, an invalid port, another scheme, credentials or a path.
pub fn parse(text: &str) -> Result<String, EndpointError> {
    let text = text.trim();
    let (scheme, authority) = match text.strip_prefix("https://") {
        Some(authority) => ("https", authority),
        None => ("http", text.strip_prefix("http://").unwrap_or(text)),
    };
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let wrong = || EndpointError(redact_url(text));
    let parsed: hyper::http::uri::Authority = authority.parse().map_err(|_| wrong())?;
    let bad_port = parsed.port().is_none() && has_port(authority);
    if parsed.host().is_empty() || authority.contains('@') || bad_port || parsed.port_u16() == Some(0) {
        return Err(wrong());
    }
    Ok(format!("{scheme}://{}:{}", parsed.host(), parsed.port_u16().unwrap_or(PORT_DEFAULT)))
}

fn has_port(authority: &str) -> bool {
    let after_v6 = authority.rsplit_once(']').map_or(authority, |(_, rest)| rest);
    after_v6.contains(':')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_normalised() {
        let good = [
            ("http://127.0.0.1:7070", "http://127.0.0.1:7070"),
            ("http://node-1:80/", "http://node-1:80"),
            ("127.0.0.1:7071", "http://127.0.0.1:7071"),
            ("node-1", "http://node-1:7070"),
            ("[::1]:7070", "http://[::1]:7070"),
            ("[::1]", "http://[::1]:7070"),
            ("https://node-1", "https://node-1:7070"),
            ("https://10.0.0.1:1/", "https://10.0.0.1:1"),
        ];
        for (text, endpoint) in good {
            assert_eq!(parse(text).as_deref(), Ok(endpoint), "{text}");
        }
    }

    #[test]
    fn malformed_endpoints_are_rejected() {
        for bad in [
            "",
            "ftp://a:1",
            "https://",
            "a:b",
            "a:0",
            "a:70000",
            "a:",
            "http://a:1/v1",
            "u@a:1",
            ":7070",
            "a b",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn default_endpoint_is_normalised() {
        assert_eq!(parse(ENDPOINT_DEFAULT).as_deref(), Ok(ENDPOINT_DEFAULT));
    }
}
