//! Parses the addresses of a node's HTTP API, as users write them.

use hyper::Uri;
use hyper::http::uri::Authority;

/// The address where a node listens by default.
pub const ENDPOINT_DEFAULT: &str = "http://127.0.0.1:7070";
/// The endpoint of a client that is given none. It has no scheme, so that the [`TlsPolicy`] selects one.
pub const HOST_DEFAULT: &str = "127.0.0.1";
const PORT_DEFAULT: u16 = 7070;

/// A text that cannot be used as the address of a node. The message shows the text without its credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EndpointError {
    /// The text is not an address.
    #[error("`{0}` is not an endpoint like http://127.0.0.1:7070 or node-1:7070")]
    Malformed(String),
    /// The address has the scheme `http`, although TLS is required.
    #[error("`{0}` is unencrypted, but a CA or a client certificate is configured; use https:// instead")]
    Unencrypted(String),
}

/// Which schemes an endpoint may have, and which one a bare host gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsPolicy {
    /// A bare host means `http`.
    Optional,
    /// A bare host means `https`, and an explicit `http://` is accepted. A mirror needs this, because only
    /// one of its clusters may have TLS.
    Preferred,
    /// A bare host means `https`, and `http://` is refused. This applies to a client with a CA or a client
    /// certificate, so that it never sends its token in clear text.
    Required,
}

/// Converts an address to `SCHEME://HOST:PORT[/PREFIX]`. Without a scheme, it means `http` and port 7070.
/// With `http://` or `https://`, the default port is 80 or 443. A path is a prefix of every route.
///
/// # Errors
/// If the text has no host, an invalid port, another scheme, credentials, a query or a fragment.
pub fn parse(text: &str) -> Result<String, EndpointError> {
    parse_with(text, TlsPolicy::Optional)
}

/// Like [`parse_endpoint`](crate::parse_endpoint), with the scheme that `policy` selects for a bare host.
///
/// # Errors
/// If the text is malformed, or has a scheme that `policy` refuses.
pub fn parse_with(text: &str, policy: TlsPolicy) -> Result<String, EndpointError> {
    let text = text.trim();
    let wrong = || EndpointError::Malformed(redact(text));
    if text.contains(['@', '?', '#']) {
        return Err(wrong());
    }

    let (scheme, port_default, rest) = match text.split_once("://") {
        None if policy == TlsPolicy::Optional => ("http", PORT_DEFAULT, text),
        None => ("https", PORT_DEFAULT, text),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => ("http", 80, rest),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => ("https", 443, rest),
        Some(_) => return Err(wrong()),
    };

    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let parsed: Authority = authority.parse().map_err(|_| wrong())?;
    let has_bad_port = (parsed.port().is_none() && has_port(authority)) || parsed.port_u16() == Some(0);
    if parsed.host().is_empty() || has_bad_port {
        return Err(wrong());
    }

    let port = parsed.port_u16().unwrap_or(port_default);
    let url = format!("{scheme}://{}:{port}{}", unescape_zone(parsed.host()), path.trim_end_matches('/'));
    url.parse::<Uri>().map_err(|_| wrong())?;

    if scheme == "http" && policy == TlsPolicy::Required {
        return Err(EndpointError::Unencrypted(redact(text)));
    }
    Ok(url)
}

/// Masks the parts of an address that may contain credentials. A password may contain any character, so
/// everything between the scheme and the last `@` is masked.
pub(crate) fn redact(text: &str) -> String {
    let scheme_end = text.find("://").filter(|end| !text[..*end].contains([':', '@', '?', '#']));
    let (scheme, rest) = text.split_at(scheme_end.map_or(0, |end| end + "://".len()));
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("***@", rest));

    match rest.find(['?', '#']) {
        Some(mark) => format!("{scheme}{user}{}***", &rest[..=mark]),
        None => format!("{scheme}{user}{rest}"),
    }
}

/// Accepts the zone of an IPv6 address also in the form for a URL, `[fe80::1%25eth0]`.
fn unescape_zone(host: &str) -> String {
    match host.split_once("%25") {
        Some((address, zone)) if zone != "]" => format!("{address}%{zone}"),
        _ => host.to_owned(),
    }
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
            ("[fe80::1%eth0]:7071", "http://[fe80::1%eth0]:7071"),
            ("http://[fe80::1%25eth0]", "http://[fe80::1%eth0]:80"),
            ("[fe80::1%25]", "http://[fe80::1%25]:7070"),
            ("http://node-1", "http://node-1:80"),
            ("https://node-1", "https://node-1:443"),
            ("https://cache.example.com/quorate/", "https://cache.example.com:443/quorate"),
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
            "http://a:1/v1?x",
            "http://a#x",
            "http://a/b c",
            "u@a:1",
            ":7070",
            "a b",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn preferred_tls_accepts_only_an_explicit_http() {
        assert_eq!(parse_with("a", TlsPolicy::Preferred).as_deref(), Ok("https://a:7070"));
        assert_eq!(parse_with("http://a", TlsPolicy::Preferred).as_deref(), Ok("http://a:80"));
    }

    #[test]
    fn default_endpoint_is_normalised() {
        assert_eq!(parse(ENDPOINT_DEFAULT).as_deref(), Ok(ENDPOINT_DEFAULT));
        assert_eq!(parse(HOST_DEFAULT).as_deref(), Ok(ENDPOINT_DEFAULT));
    }
}
