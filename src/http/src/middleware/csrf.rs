//! Refuses requests that a browser sends for pages of other sites. The authors of such pages may have no
//! other way to reach this node.
//!
//! Any page can make a browser send changes, although the page does not see the answers. `Sec-Fetch-Site` or
//! `Origin` name the site of the page. Some older browsers send only `Origin`, and so do all browsers if the
//! address has no TLS and is not on this machine.
//!
//! With DNS rebinding, the name of a foreign site resolves to this node's address. The browser then takes the
//! foreign page for a page of this node, and lets it see the answers. But the foreign name is in the `Host`
//! header. Clients other than browsers send neither `Sec-Fetch-Site` nor `Origin`, and their `Host` is the
//! address they were given.

use std::net::{Ipv4Addr, Ipv6Addr};

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, header};

use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};

/// The header that names the site a browser sends a request for (Fetch Metadata Request Headers, W3C).
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Why a change is refused.
const FOREIGN: &str = "a browser sends this change for a page of another site";
/// Why a name is refused.
const MISDIRECTED: &str = "the Host header has a name this node does not know as its own: use an address, or start the node \
                           with --allowed-hosts";
/// The paths that are served under any host name. A probe that uses an unknown name must not take the node
/// for dead.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// The host names this node answers to, in addition to IP addresses and `localhost`.
#[derive(Debug)]
pub(crate) struct Names(Vec<String>);

impl Names {
    /// Returns the names of a node: those it advertises and those in `allowed_hosts`. Returns `None` if the
    /// node answers to any name. This is safe, because a page under a foreign name fails: with TLS there is
    /// no certificate for that name, and with authentication the page has no token.
    pub(crate) fn of(config: &Config) -> Option<Self> {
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

    fn have(&self, asked: &str) -> bool {
        let name = host(asked);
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

/// Refuses unknown host names, and changes that a browser sends for a page of another site. `reads` is true
/// if the request changes nothing.
pub(crate) fn check(request: &Request, reads: bool, names: Option<&Names>) -> Result<()> {
    let asked = request.headers().get(header::HOST);
    let has_name =
        |names: &Names| asked.is_none_or(|asked| asked.to_str().is_ok_and(|asked| names.have(asked)));
    if !names.is_none_or(has_name) && !PROBES.contains(&request.uri().path()) {
        return Err(Error::not_applied(ErrorKind::Misdirected, MISDIRECTED));
    }
    if !reads && is_foreign(request, asked) {
        return Err(Error::not_applied(ErrorKind::Forbidden, FOREIGN));
    }
    Ok(())
}

fn is_foreign(request: &Request, asked: Option<&HeaderValue>) -> bool {
    let said = |name| request.headers().get(name).map(HeaderValue::as_bytes);
    if let Some(site) = said(SEC_FETCH_SITE) {
        return !matches!(site, b"same-origin" | b"none");
    }
    let Some(origin) = said(header::ORIGIN) else { return false };
    let site = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    site.is_none() || site != asked.map(HeaderValue::as_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(config: Config) -> Names {
        Names::of(&config).unwrap()
    }

    #[test]
    fn a_node_is_asked_by_address_as_localhost_or_by_a_name_of_its_own() {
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
            assert!(names.have(good), "{good}");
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
            assert!(!names.have(bad), "{bad}");
        }
    }

    #[test]
    fn any_name_will_do_where_it_is_allowed_or_a_page_has_no_use_of_it() {
        let all = names(Config { allowed_hosts: vec!["*".into()], ..Config::default() });
        assert!(all.have("any.example"));
        assert!(Names::of(&Config { auth: true, ..Config::default() }).is_none());
        let (tls_cert, tls_key) = (Some("c".into()), Some("k".into()));
        assert!(Names::of(&Config { tls_cert, tls_key, ..Config::default() }).is_none());
    }
}
