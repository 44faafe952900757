//! TLS metrics in the Prometheus text format. All series exist from the start, so clients cannot add any.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use quorate_telemetry::metrics::Scrape;
use rustls::{AlertDescription, CertificateError, Error};

use super::identity::Audience;

/// Where a handshake took place: on a listener, or on an outbound connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// The HTTP listener.
    Http,
    /// A Redis listener.
    Resp,
    /// The listener for peers.
    Peer,
    /// A connection from this node to a peer.
    Dial,
}

const PORTS: [Port; 4] = [Port::Http, Port::Resp, Port::Peer, Port::Dial];

impl Port {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Resp => "resp",
            Self::Peer => "peer",
            Self::Dial => "dial",
        }
    }
}

/// The reason why a handshake failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Plaintext,
    Timeout,
    Closed,
    NoCertificate,
    /// The certificate has expired, or is not valid yet.
    Expired,
    Untrusted,
    /// The certificate is for another name or another purpose.
    InvalidCertificate,
    /// The other end refused this one and sent a TLS alert.
    Refused,
    /// Any other violation of the TLS protocol.
    Protocol,
}

const REASONS: [(Reason, &str); 9] = [
    (Reason::Plaintext, "plaintext"),
    (Reason::Timeout, "timeout"),
    (Reason::Closed, "closed"),
    (Reason::NoCertificate, "no-certificate"),
    (Reason::Expired, "expired"),
    (Reason::Untrusted, "untrusted"),
    (Reason::InvalidCertificate, "invalid-certificate"),
    (Reason::Refused, "refused"),
    (Reason::Protocol, "protocol"),
];

impl Reason {
    pub(super) fn of(error: &io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            None => Self::Closed,
            Some(Error::NoCertificatesPresented) => Self::NoCertificate,
            Some(Error::AlertReceived(AlertDescription::CloseNotify)) => Self::Closed,
            Some(Error::AlertReceived(_)) => Self::Refused,
            Some(Error::InvalidCertificate(error)) => Self::of_certificate(error),
            Some(_) => Self::Protocol,
        }
    }

    fn of_certificate(error: &CertificateError) -> Self {
        use CertificateError as E;
        match error {
            E::Expired | E::ExpiredContext { .. } | E::NotValidYet | E::NotValidYetContext { .. } => {
                Self::Expired
            }
            E::UnknownIssuer | E::BadSignature => Self::Untrusted,
            _ => Self::InvalidCertificate,
        }
    }
}

/// The result of reloading changed files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reload {
    Used,
    Refused,
}

/// The TLS counters of a process.
#[derive(Debug, Default)]
pub(super) struct TlsMetrics {
    done: [AtomicU64; PORTS.len()],
    failed: [[AtomicU64; REASONS.len()]; PORTS.len()],
    /// Reloads by audience, and within one by result: used, refused.
    reloads: [[AtomicU64; 2]; 2],
}

impl TlsMetrics {
    pub(super) fn done(&self, port: Port) {
        self.done[port as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn failed(&self, port: Port, reason: Reason) {
        self.failed[port as usize][reason as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn reloaded(&self, audience: Audience, reload: Reload) {
        self.reloads[audience as usize][reload as usize].fetch_add(1, Relaxed);
    }

    /// Returns all metrics as text, including the expiry time of each given certificate. Without certificates
    /// there are no samples.
    pub(super) fn text(&self, expiries: &[(Audience, i64)]) -> String {
        let mut scrape = Scrape::default();
        let times =
            expiries.iter().map(|(audience, at_s)| (audience.name(), u64::try_from(*at_s).unwrap_or(0)));
        let help = "Earliest expiry in the chain of the certificate in use, in seconds since the Unix epoch.";
        scrape.gauge("quorate_tls_certificate_expiry_timestamp_seconds", help).by("certificate", times);

        let mut reloads =
            scrape.counter("quorate_tls_reloads_total", "Reloads of changed certificate files.");
        for (audience, _) in expiries {
            for (outcome, reload) in [("used", Reload::Used), ("refused", Reload::Refused)] {
                let count = self.reloads[*audience as usize][reload as usize].load(Relaxed);
                reloads.sample(&[("certificate", &audience.name()), ("outcome", &outcome)], count);
            }
        }

        let ports = if expiries.is_empty() { &[][..] } else { &PORTS };
        let done = ports.iter().map(|port| (port.name(), self.done[*port as usize].load(Relaxed)));
        scrape.counter("quorate_tls_handshakes_total", "Successful TLS handshakes.").by("listener", done);
        let mut failed = scrape.counter("quorate_tls_handshakes_failed_total", "Failed TLS handshakes.");
        for port in ports {
            for (reason, name) in REASONS {
                let count = self.failed[*port as usize][reason as usize].load(Relaxed);
                failed.sample(&[("listener", &port.name()), ("reason", &name)], count);
            }
        }
        scrape.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_in_enum_order() {
        assert!(PORTS.iter().enumerate().all(|(at, port)| *port as usize == at));
        assert!(REASONS.iter().enumerate().all(|(at, (reason, _))| *reason as usize == at));
    }

    #[test]
    fn metrics_are_labelled_by_listener_and_reason() {
        let metrics = TlsMetrics::default();
        metrics.failed(Port::Peer, Reason::Expired);
        metrics.done(Port::Http);
        metrics.reloaded(Audience::Peers, Reload::Refused);
        let text = metrics.text(&[(Audience::Clients, 1_900_000_000), (Audience::Peers, 1_800_000_000)]);
        let samples: Vec<&str> =
            text.lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0")).collect();
        let expected = [
            "quorate_tls_certificate_expiry_timestamp_seconds{certificate=\"client\"} 1900000000",
            "quorate_tls_certificate_expiry_timestamp_seconds{certificate=\"peer\"} 1800000000",
            "quorate_tls_reloads_total{certificate=\"peer\",outcome=\"refused\"} 1",
            "quorate_tls_handshakes_total{listener=\"http\"} 1",
            "quorate_tls_handshakes_failed_total{listener=\"peer\",reason=\"expired\"} 1",
        ];
        assert_eq!(samples, expected);
        assert!(
            metrics.text(&[]).lines().all(|line| line.starts_with("# HELP ") || line.starts_with("# TYPE "))
        );
    }
}
