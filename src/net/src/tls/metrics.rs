//! TLS metrics in the Prometheus text format. All series exist from the start, so clients cannot add any.

use std::fmt::Write;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rustls::{AlertDescription, CertificateError, Error};

use super::identity::Audience;

/// Where a handshake took place: on a listener, or on an outbound connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Http,
    Resp,
    Peer,
    /// A connection from this node to a peer.
    Dial,
}

const PORTS: [Port; 4] = [Port::Http, Port::Resp, Port::Peer, Port::Dial];

impl Port {
    /// Returns the name for metrics and the log.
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
    /// The other end does not speak TLS.
    Plaintext,
    Timeout,
    /// The other end closed the connection.
    Closed,
    /// The other end showed no certificate, but one is required.
    NoCertificate,
    /// The certificate has expired, or is not valid yet.
    Expired,
    /// The certificate is signed by an untrusted CA.
    Untrusted,
    /// The certificate is for another name or another purpose.
    Unfit,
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
    (Reason::Unfit, "unfit"),
    (Reason::Refused, "refused"),
    (Reason::Protocol, "protocol"),
];

impl Reason {
    /// Returns the reason behind the error of a handshake.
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
            _ => Self::Unfit,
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
    /// Counts a successful handshake.
    pub(super) fn done(&self, port: Port) {
        self.done[port as usize].fetch_add(1, Relaxed);
    }

    /// Counts a failed handshake.
    pub(super) fn failed(&self, port: Port, reason: Reason) {
        self.failed[port as usize][reason as usize].fetch_add(1, Relaxed);
    }

    /// Counts a reload of changed files.
    pub(super) fn reloaded(&self, audience: Audience, reload: Reload) {
        self.reloads[audience as usize][reload as usize].fetch_add(1, Relaxed);
    }

    /// Returns all metrics as text, including the expiry time of each given certificate. Without certificates
    /// there are no samples.
    pub(super) fn text(&self, expiries: &[(Audience, i64)]) -> String {
        let mut text = String::new();
        head(&mut text, "certificate_expiry_timestamp_seconds", "gauge");
        for (audience, at_s) in expiries {
            let labels = format!("certificate=\"{}\"", audience.name());
            line(
                &mut text,
                "certificate_expiry_timestamp_seconds",
                &labels,
                u64::try_from(*at_s).unwrap_or(0),
            );
        }
        head(&mut text, "reloads_total", "counter");
        for (audience, _) in expiries {
            for (outcome, reload) in [("used", Reload::Used), ("refused", Reload::Refused)] {
                let labels = format!("certificate=\"{}\",outcome=\"{outcome}\"", audience.name());
                let count = self.reloads[*audience as usize][reload as usize].load(Relaxed);
                line(&mut text, "reloads_total", &labels, count);
            }
        }
        let ports = if expiries.is_empty() { &[][..] } else { &PORTS };
        self.handshakes(ports, &mut text);
        text
    }

    fn handshakes(&self, ports: &[Port], text: &mut String) {
        head(text, "handshakes_total", "counter");
        for port in ports {
            let labels = format!("listener=\"{}\"", port.name());
            line(text, "handshakes_total", &labels, self.done[*port as usize].load(Relaxed));
        }
        head(text, "handshakes_failed_total", "counter");
        for port in ports {
            for (reason, name) in REASONS {
                let labels = format!("listener=\"{}\",reason=\"{name}\"", port.name());
                let count = self.failed[*port as usize][reason as usize].load(Relaxed);
                line(text, "handshakes_failed_total", &labels, count);
            }
        }
    }
}

fn head(text: &mut String, name: &str, kind: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "# TYPE quorate_tls_{name} {kind}");
}

fn line(text: &mut String, name: &str, labels: &str, value: u64) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "quorate_tls_{name}{{{labels}}} {value}");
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
        assert!(metrics.text(&[]).lines().all(|line| line.starts_with("# TYPE ")));
    }
}
