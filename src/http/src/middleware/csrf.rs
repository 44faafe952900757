//! Protection against cross-site request forgery (CSRF) and DNS rebinding, by which a web page could use a
//! browser to reach a node on a private network.
//!
//! Any page can make a browser send a write, although it cannot read the response. `Sec-Fetch-Site` or
//! `Origin` identifies the page's site. Older browsers send only `Origin`, as do all browsers for a remote
//! address without TLS.
//!
//! With DNS rebinding, the attacker's hostname resolves to this node, so the browser treats the page as
//! same-origin and lets it read responses. However, the attacker's hostname appears in the `Host` header.
//! Non-browser clients send neither `Sec-Fetch-Site` nor `Origin`, and their `Host` is the address they were
//! configured with.

use std::net::{Ipv4Addr, Ipv6Addr};

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, header};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::Config;

/// The header that relates the requesting page's site to this one (Fetch Metadata Request Headers, W3C).
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const CROSS_SITE: &str = "cross-site write requests from browsers are not allowed";
const MISDIRECTED: &str =
    "unknown hostname in the Host header: use an IP address, or add the name to --allowed-hosts";
/// Paths served for any hostname, so that a health probe that uses an unknown name does not consider the node
/// dead.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// The hostnames that this node accepts, in addition to IP addresses and `localhost`.
#[derive(Debug)]
pub(crate) struct AllowedHosts(Vec<String>);

impl AllowedHosts {
    /// Returns the advertised hostnames and those in `allowed_hosts`, or `None` if any name is accepted. That
    /// is safe with TLS, because there is no certificate for the attacker's name, and with authentication,
    /// because the attacker's page has no token.
    pub(crate) fn from_config(config: &Config) -> Option<Self> {
        if config.auth || config.client_tls().is_some() {
            return None;
        }
        let advertised = [
            &config.advertise_http,
            &config.advertise_peer,
            &config.advertise_resp,
            &config.advertise_resp_cluster,
        ];
        let own = advertised.into_iter().flatten().map(|address| host(address).to_ascii_lowercase());
        Some(Self(own.chain(config.allowed_hosts.iter().cloned()).collect()))
    }

    fn allows(&self, host_header: &str) -> bool {
        let name = host(host_header);
        if name.parse::<Ipv4Addr>().is_ok() || name.parse::<Ipv6Addr>().is_ok() {
            return true;
        }
        let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        let is = |known: &String| match known.strip_prefix('*') {
            Some(end) => name.ends_with(end),
            None => name == *known,
        };
        name == "localhost" || name.ends_with(".localhost") || self.0.iter().any(is)
    }
}

/// The host of `HOST[:PORT]`, without the brackets of an IPv6 address.
fn host(address: &str) -> &str {
    let bracketed = address.strip_prefix('[').and_then(|rest| rest.split(']').next());
    bracketed.unwrap_or_else(|| address.split(':').next().unwrap_or_default())
}

/// Rejects unknown hostnames and cross-site writes. `is_read` is true if the request changes nothing.
pub(crate) fn check(request: &Request, is_read: bool, allowed: Option<&AllowedHosts>) -> Result<()> {
    let host_header = request.headers().get(header::HOST);
    let has_name = |allowed: &AllowedHosts| {
        host_header.is_none_or(|host_header| {
            host_header.to_str().is_ok_and(|host_header| allowed.allows(host_header))
        })
    };
    if !allowed.is_none_or(has_name) && !PROBES.contains(&request.uri().path()) {
        return Err(Error::not_applied(ErrorKind::Misdirected, MISDIRECTED));
    }
    if !is_read && is_cross_site(request, host_header) {
        return Err(Error::not_applied(ErrorKind::Forbidden, CROSS_SITE));
    }
    Ok(())
}

/// Returns whether a read may take a fill lease (`?fill`, the exclusive right to fetch a missing key). That
/// makes other clients wait, so the read counts as a write.
pub(crate) fn takes_lease(request: &Request) -> bool {
    let Some(query) = request.uri().query() else { return false };
    let mut names = query.split('&').filter_map(|pair| pair.split('=').next());
    names.any(|name| crate::key_path::decode(name).is_some_and(|name| name == b"fill"))
}

fn is_cross_site(request: &Request, host_header: Option<&HeaderValue>) -> bool {
    let header_bytes = |name| request.headers().get(name).map(HeaderValue::as_bytes);
    if let Some(site) = header_bytes(SEC_FETCH_SITE) {
        // `none` means that the user started the request, for example from the address bar.
        return !matches!(site, b"same-origin" | b"none");
    }
    let Some(origin) = header_bytes(header::ORIGIN) else { return false };
    let site = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    site.is_none() || site != host_header.map(HeaderValue::as_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(config: Config) -> AllowedHosts {
        AllowedHosts::from_config(&config).unwrap()
    }

    #[test]
    fn addresses_localhost_and_configured_names_are_allowed() {
        let advertised = |name: &str| Some(name.to_owned());
        let config = Config {
            advertise_http: advertised("Node-1.example:7070"),
            advertise_peer: advertised("[fd00::1]:7170"),
            advertise_resp: advertised("redis-1:7270"),
            allowed_hosts: vec!["cache".into(), "*.corp.example".into()],
            ..Config::default()
        };
        let names = names(config);
        for good in [
            "127.0.0.1",
            "10.0.0.1:7070",
            "[::1]:7070",
            "[fd00::1]",
            "localhost:7070",
            "LocalHost.",
            "demo.localhost",
            "node-1.example:7070",
            "NODE-1.example",
            "redis-1",
            "cache:80",
            "a.b.corp.example:7070",
        ] {
            assert!(names.allows(good), "{good}");
        }
        for bad in [
            "evil.example",
            "evil.example:7070",
            "127.0.0.1.evil.example",
            "localhost.evil.example",
            "notlocalhost",
            "corp.example",
            "evilcorp.example",
            "xcache",
            "",
            "[evil.example]",
        ] {
            assert!(!names.allows(bad), "{bad}");
        }
    }

    #[test]
    fn any_host_is_allowed_with_wildcard_auth_or_tls() {
        let all = names(Config { allowed_hosts: vec!["*".into()], ..Config::default() });
        assert!(all.allows("any.example"));
        assert!(AllowedHosts::from_config(&Config { auth: true, ..Config::default() }).is_none());
        let tls_cert = Some("c".into());
        let tls_key = Some("k".into());
        assert!(AllowedHosts::from_config(&Config { tls_cert, tls_key, ..Config::default() }).is_none());
    }
}
