//! TLS configuration: the files used for clients and for peers, the settings that depend on each other, and
//! the listeners that other machines can reach. Performs no I/O.
//!
//! A valid configuration encrypts and authenticates every listener that other machines can reach, unless it
//! opts out with `--allow-insecure` or `--allow-insecure-resp`.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::Config;

/// The PEM files of one certificate and of the CAs that it trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The PEM file with the certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The CAs that must have signed the remote side's certificate, or `None` if it needs no certificate.
    pub ca: Option<PathBuf>,
}

impl Config {
    /// Returns the certificate files for HTTP and Redis clients, or `None` if their connections are
    /// unencrypted.
    pub fn client_tls(&self) -> Option<TlsFiles> {
        let ca = self.tls_client_auth.then(|| self.tls_ca.clone()).flatten();
        Some(TlsFiles { cert: self.tls_cert.clone()?, key: self.tls_key.clone()?, ca })
    }

    /// Returns the certificate files for connections between nodes, or `None` if these are unencrypted.
    pub fn peer_tls(&self) -> Option<TlsFiles> {
        let own = self.peer_tls_cert.is_some();
        let (cert, key) = match own {
            true => (&self.peer_tls_cert, &self.peer_tls_key),
            false => (&self.tls_cert, &self.tls_key),
        };
        let ca = self.peer_tls_ca.clone().or_else(|| self.tls_ca.clone());
        Some(TlsFiles { cert: cert.clone()?, key: key.clone()?, ca })
    }

    /// Returns the listeners that other machines can reach without encryption, each with its flag and
    /// address.
    pub fn unencrypted_listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        let clients = self.client_tls().is_some();
        let peers = self.peer_tls().is_some();
        self.unprotected_listeners(clients, peers)
    }

    /// Returns the listeners that other machines can reach without authentication. The peer listener is never
    /// included, because peers authenticate with certificates.
    pub fn unauthenticated_listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        self.unprotected_listeners(self.auth || self.tls_client_auth, true)
    }

    /// Returns the unprotected listeners that other machines can reach. `clients` and `peers` say whether the
    /// client and peer listeners are protected.
    fn unprotected_listeners(&self, clients: bool, peers: bool) -> Vec<(&'static str, SocketAddr)> {
        let listeners = [
            ("--http", Some(self.http), clients),
            ("--peer", Some(self.peer), peers),
            ("--resp", self.resp, clients),
            ("--resp-cluster", self.resp_cluster, clients),
        ];
        let others = self.resp_others.iter().map(|&(address, _)| ("--resp", Some(address), clients));
        let open = listeners.into_iter().chain(others).filter(|(.., protected)| !protected);
        let bound = open.filter_map(|(flag, address, _)| Some((flag, address?)));
        bound.filter(|(_, address)| !address.ip().is_loopback()).collect()
    }
}

/// Appends a message to `errors` for each inconsistent TLS setting, and for listeners that are exposed
/// without permission.
pub(super) fn problems(config: &Config, errors: &mut Vec<String>) {
    let pairs = [
        ("--tls-cert", &config.tls_cert, "--tls-key", &config.tls_key),
        ("--peer-tls-cert", &config.peer_tls_cert, "--peer-tls-key", &config.peer_tls_key),
    ];
    for (cert_flag, cert, key_flag, key) in pairs {
        if cert.is_some() != key.is_some() {
            errors.push(format!("{cert_flag} and {key_flag} must both be set"));
        }
    }
    if config.tls_client_auth && (config.tls_cert.is_none() || config.tls_ca.is_none()) {
        errors.push("--tls-client-auth required needs --tls-cert, --tls-key and --tls-ca".into());
    }
    let certified = config.tls_cert.is_some() || config.peer_tls_cert.is_some();
    if certified && config.tls_ca.is_none() && config.peer_tls_ca.is_none() {
        errors.push(
            "--tls-ca or --peer-tls-ca is missing: a node with a TLS certificate needs a CA to verify \
                its peers"
                .into(),
        );
    }
    if !certified && (config.tls_ca.is_some() || config.peer_tls_ca.is_some()) {
        errors.push("--tls-ca and --peer-tls-ca need a certificate: --tls-cert and --tls-key".into());
    }
    errors.extend(exposure_errors(config));
}

fn exposure_errors(config: &Config) -> Vec<String> {
    let dangers = [
        (
            config.unencrypted_listeners(),
            "without encryption: set --tls-cert, --tls-key and --tls-ca (quorate tls init creates them)",
        ),
        (
            config.unauthenticated_listeners(),
            "without a token: set --auth and --root-token-file, or --tls-client-auth required",
        ),
    ];
    let is_accepted = |flag: &str| config.allow_insecure || config.allow_insecure_resp && flag == "--resp";
    let mut errors = Vec::new();
    for (mut open, remedy) in dangers {
        open.retain(|(flag, _)| !is_accepted(flag));
        if !open.is_empty() {
            errors.push(exposure_error(&open, remedy));
        }
    }
    errors
}

fn exposure_error(open: &[(&str, SocketAddr)], remedy: &str) -> String {
    let open: Vec<String> = open.iter().map(|(flag, address)| format!("{flag} {address}")).collect();
    format!(
        "{} would be open to other machines {remedy}, listen on 127.0.0.1, or accept it with --allow-insecure",
        open.join(" and ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a configuration that requires tokens.
    fn with_auth() -> Config {
        Config { id: 1, auth: true, ..Config::default() }
    }

    /// Returns a configuration that requires tokens and has TLS.
    fn secured() -> Config {
        let file = |name: &str| Some(PathBuf::from(name));
        Config { tls_cert: file("c"), tls_key: file("k"), tls_ca: file("a"), ..with_auth() }
    }

    /// Moves the HTTP and peer listeners to addresses that other machines can reach.
    fn open(config: Config) -> Config {
        Config { http: ([0, 0, 0, 0], 7070).into(), peer: ([10, 0, 0, 1], 7170).into(), ..config }
    }

    fn errors_of(config: &Config) -> Vec<String> {
        let mut found = Vec::new();
        problems(config, &mut found);
        found
    }

    #[track_caller]
    fn assert_problem(config: Config, fragment: &str) {
        let found = errors_of(&config);
        assert!(found.len() == 1 && found[0].contains(fragment), "{found:?}");
    }

    #[test]
    fn public_listeners_need_tls_or_allow_insecure() {
        let plain = open(with_auth());
        assert_problem(plain.clone(), "--http 0.0.0.0:7070 and --peer 10.0.0.1:7170 would be open");
        assert_eq!(errors_of(&Config { allow_insecure: true, ..plain }), [""; 0]);
        assert_eq!(errors_of(&open(secured())), [""; 0]);
        assert_eq!(errors_of(&Config::default()), [""; 0]);
        // Each listener is checked on its own.
        let resp = Some(([192, 168, 0, 1], 7270).into());
        assert_problem(Config { resp, ..with_auth() }, "--resp 192.168.0.1:7270 would");
        assert_problem(Config { resp_cluster: resp, ..with_auth() }, "--resp-cluster 192");
    }

    #[test]
    fn public_listeners_need_auth_or_allow_insecure() {
        let anonymous = open(Config { auth: false, ..secured() });
        assert_problem(
            anonymous.clone(),
            "--http 0.0.0.0:7070 would be open to other machines without a token",
        );
        assert_eq!(errors_of(&Config { tls_client_auth: true, ..anonymous.clone() }), [""; 0]);
        assert_eq!(errors_of(&Config { allow_insecure: true, ..anonymous }), [""; 0]);
        assert_eq!(
            errors_of(&open(Config { auth: false, ..with_auth() })).len(),
            2,
            "both errors are reported"
        );
    }

    #[test]
    fn allow_insecure_resp_opens_no_other_listener() {
        let resp = Some(([0, 0, 0, 0], 6379).into());
        let config = Config { resp, allow_insecure_resp: true, ..with_auth() };
        assert_eq!(errors_of(&Config { auth: false, ..config.clone() }), [""; 0]);
        assert_problem(open(config), "--http 0.0.0.0:7070 and --peer 10.0.0.1:7170 would be open");
    }

    #[test]
    fn peer_certificates_do_not_encrypt_clients() {
        let peers_only = Config {
            peer_tls_cert: Some("c".into()),
            peer_tls_key: Some("k".into()),
            peer_tls_ca: Some("a".into()),
            ..with_auth()
        };
        assert_eq!(errors_of(&peers_only), [""; 0]);
        assert_problem(open(peers_only), "--http 0.0.0.0:7070 would be open");
    }

    #[test]
    fn dependent_tls_flags_are_required() {
        assert_problem(Config { tls_key: None, ..secured() }, "--tls-cert and --tls-key must both be set");
        assert_problem(
            Config { peer_tls_cert: Some("c".into()), ..secured() },
            "--peer-tls-key must both be set",
        );
        assert_problem(Config { tls_ca: None, ..secured() }, "--tls-ca or --peer-tls-ca is missing");
        let no_cert = Config { tls_ca: Some("a".into()), ..Config::default() };
        assert_problem(no_cert, "need a certificate");
        let client_auth = Config { tls_client_auth: true, ..Config::default() };
        assert_problem(client_auth, "--tls-client-auth required needs");
    }

    #[test]
    fn peer_tls_defaults_to_client_tls() {
        let config = secured();
        let shared = TlsFiles { cert: "c".into(), key: "k".into(), ca: Some("a".into()) };
        assert_eq!(config.peer_tls(), Some(shared.clone()));
        assert_eq!(config.client_tls(), Some(TlsFiles { ca: None, ..shared.clone() }));
        assert_eq!(Config { tls_client_auth: true, ..config.clone() }.client_tls(), Some(shared.clone()));
        let other_ca = Config { peer_tls_ca: Some("pa".into()), ..config.clone() };
        assert_eq!(other_ca.peer_tls(), Some(TlsFiles { ca: Some("pa".into()), ..shared.clone() }));
        let peer_tls_cert = Some("pc".into());
        let peer_tls_key = Some("pk".into());
        let own = Config { peer_tls_cert, peer_tls_key, ..config };
        assert_eq!(own.peer_tls(), Some(TlsFiles { cert: "pc".into(), key: "pk".into(), ..shared }));
    }
}
