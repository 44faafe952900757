//! Transport tests with mutual TLS.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_config::Config;
use quorate_runtime::clock::wall_ms;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::super::options::Tuning;
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::super::{CallError, Incompatibility, Lane, Net, Transport};
use super::harness::*;
use crate::tls::ca::{CertificateAuthority, CertificatePurpose, Validity};
use crate::tls::{Dialer, Security};

/// A CA and its issued certificates, in a temporary directory.
pub(super) struct TestCa {
    dir: TempDir,
    authority: CertificateAuthority,
}

impl TestCa {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        // Use a unique name: two CAs with the same name differ only in their signatures.
        let authority = CertificateAuthority::new(&dir.path().display().to_string(), for_hours(24)).unwrap();
        std::fs::write(dir.path().join("ca"), authority.certificate()).unwrap();
        Self { dir, authority }
    }

    /// Returns a TLS network with a new certificate that trusts this CA.
    fn net(&self, purpose: CertificatePurpose, hours: i64) -> Net {
        let hosts = ["127.0.0.1".to_owned()];
        let issued = self.authority.issue("n", &hosts, purpose, for_hours(hours)).unwrap();
        let [cert, key, ca] = ["cert", "key", "ca"].map(|name| self.dir.path().join(name));
        std::fs::write(&cert, issued.certificate).unwrap();
        std::fs::write(&key, issued.key).unwrap();
        let tls_cert = Some(cert);
        let tls_key = Some(key);
        let tls_ca = Some(ca);
        let config = Config { tls_cert, tls_key, tls_ca, ..Config::default() };
        Net::Tls(Security::load(&config).unwrap().peers().unwrap())
    }

    pub(super) fn node(&self) -> Net {
        self.net(CertificatePurpose::Node, 24)
    }

    fn ca(&self) -> std::path::PathBuf {
        self.dir.path().join("ca")
    }
}

/// Returns a validity period from two days ago until `hours` from now.
fn for_hours(hours: i64) -> Validity {
    let now_s = wall_ms().as_ms() / 1000;
    Validity { not_before_s: now_s - 2 * 86_400, not_after_s: now_s.saturating_add_signed(hours * 3600) }
}

/// Returns node 1 on the network `one` and node 2 on the network `two`. Node 1 knows node 2.
async fn pair_on(one: Net, two: Net) -> (Transport, Transport) {
    // Heartbeats would hide a missing flush.
    let tuning = Tuning { keepalive: 10 * LONG, ..Tuning::default() };
    let one = start_on(one, 1, any_port(), tuning, echo()).await;
    let two = start_on(two, 2, any_port(), tuning, echo()).await;
    introduce(&one, 2, &two);
    (one, two)
}

#[track_caller]
fn not_sent(result: Result<Bytes, CallError>) -> String {
    match result {
        Err(CallError::NotSent(reason)) => reason,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn calls_of_every_size_succeed_on_both_lanes() {
    let signed = TestCa::new();
    let (one, _two) = pair_on(signed.node(), signed.node()).await;
    for lane in [Lane::Control, Lane::Bulk] {
        for size in [0, 1, 16 << 10, (64 << 10) + 1, 20 << 20] {
            let body = Bytes::from(vec![7; size]);
            let response = one.call(2, lane, 0, body.clone(), LONG).await.unwrap();
            assert!(response == body, "{lane:?} {size}");
        }
    }
    assert_eq!(one.stats().connects, 2);
}

#[tokio::test]
async fn a_wrong_cluster_is_refused_inside_tls() {
    let signed = TestCa::new();
    let (one, two) = pair_on(signed.node(), signed.node()).await;
    one.set_cluster(7);
    two.set_cluster(8);
    let refused = call(&one, 2, "x").await;
    assert!(
        matches!(&refused, Err(CallError::Refused(reason)) if reason.contains("connection: cluster")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn peers_with_different_cas_reject_each_other() {
    let ours = TestCa::new();
    let theirs = TestCa::new();
    let (one, two) = pair_on(ours.node(), theirs.node()).await;
    assert!(not_sent(call(&one, 2, "x").await).contains("UnknownIssuer"));
    assert_eq!(one.incompatibility(2), Some(Incompatibility::Ca));
    assert_eq!(two.stats().frames_in, 0);
}

#[tokio::test]
async fn node_learns_that_its_peer_lacks_its_ca() {
    let (ours, theirs) = (TestCa::new(), TestCa::new());
    std::fs::write(ours.ca(), [ours.authority.certificate(), theirs.authority.certificate()].concat())
        .unwrap();
    let (one, _two) = pair_on(ours.node(), theirs.node()).await;

    assert!(not_sent(call(&one, 2, "x").await).contains("certificates from different CAs"));
    assert_eq!(one.incompatibility(2), Some(Incompatibility::Ca));
}

#[tokio::test]
async fn certificate_at_an_address_of_a_name_is_verified_against_the_name() {
    let signed = TestCa::new();
    let (one, two) = pair_on(signed.node(), signed.node()).await;
    let call_as = async |name: &str| {
        one.call_addr(&format!("{name}:7170 at {}", two.local_addr()), 0, "x".into(), LONG).await
    };

    // The certificate is valid only for 127.0.0.1, which is also the address that both calls connect to.
    assert_eq!(call_as("127.0.0.1").await.unwrap(), "x");
    let refusal = not_sent(call_as("nodes.example").await);
    assert!(refusal.contains(r#"not valid for name "nodes.example""#), "{refusal}");
}

#[tokio::test]
async fn expired_nodes_neither_dial_nor_are_dialled() {
    let signed = TestCa::new();
    let good = signed.node();
    let late = signed.net(CertificatePurpose::Node, -1);
    let (one, _two) = pair_on(good.clone(), late.clone()).await;
    assert!(not_sent(call(&one, 2, "x").await).contains("expired"));
    let (one, two) = pair_on(late, good).await;
    not_sent(call(&one, 2, "x").await);
    assert_eq!(two.stats().frames_in, 0);
}

#[tokio::test]
async fn client_certificate_is_rejected_as_a_peer() {
    let signed = TestCa::new();
    let (one, two) = pair_on(signed.net(CertificatePurpose::Client, 24), signed.node()).await;
    not_sent(call(&one, 2, "x").await);
    assert_eq!(two.stats().frames_in, 0);
    // A node with a client's certificate is also refused when it is the one that is dialled.
    let (one, _two) = pair_on(signed.node(), signed.net(CertificatePurpose::Client, 24)).await;
    not_sent(call(&one, 2, "x").await);
}

#[tokio::test]
async fn peer_without_a_certificate_gets_no_response() {
    let signed = TestCa::new();
    let two = start_on(signed.node(), 2, any_port(), Tuning::default(), echo()).await;
    let tcp = TcpStream::connect(two.local_addr()).await.unwrap();
    let dialled = Dialer::from_files(Path::new(&signed.ca()), None).unwrap().dial(tcp, "127.0.0.1").await;
    // In TLS 1.3 the client completes its handshake before it learns that a certificate was required.
    if let Ok(mut stream) = dialled {
        let _ = stream.write_all(&PeerFrame::control(FrameKind::Hello, HELLO.to_bytes()).to_bytes()).await;
        let mut response = Vec::new();
        assert!(stream.read_to_end(&mut response).await.is_err() && response.is_empty(), "{response:?}");
    }
    until(|| two.stats().inbound == 0).await;
    assert_eq!(two.stats().frames_in, 0);
}

#[tokio::test]
async fn plaintext_peer_gets_a_refusal() {
    let (one, two) = pair_on(Net::Tcp, TestCa::new().node()).await;
    let refused = call(&one, 2, "x").await;
    assert!(
        matches!(&refused, Err(CallError::Refused(reason)) if reason.contains("requires TLS")),
        "{refused:?}"
    );
    assert_eq!(two.stats().frames_in, 0);
}

#[tokio::test]
async fn a_peer_with_tls_sends_nothing_to_one_without() {
    let (one, two) = pair_on(TestCa::new().node(), Net::Tcp).await;
    not_sent(call(&one, 2, "x").await);
    assert_eq!(two.stats().frames_in, 0);
}

#[tokio::test]
async fn stalled_tls_handshake_times_out() {
    let signed = TestCa::new();
    let tuning = Tuning { hello: Duration::from_millis(50), ..Tuning::default() };
    let two = start_on(signed.node(), 2, any_port(), tuning, echo()).await;

    // The client sends nothing, or only the first bytes of a TLS handshake record.
    for prefix in [&b""[..], b"\x16\x03\x01"] {
        let mut tcp = TcpStream::connect(two.local_addr()).await.unwrap();
        tcp.write_all(prefix).await.unwrap();
        let closed = tokio::time::timeout(LONG, tcp.read(&mut [0; 64])).await;
        assert!(matches!(closed, Ok(Ok(0) | Err(_))), "{closed:?}");
    }
    // The dialling side times out too.
    let silent = TcpListener::bind(any_port()).await.unwrap();
    let tuning = Tuning { dial: Duration::from_millis(50), ..Tuning::default() };
    let one = start_on(signed.node(), 1, any_port(), tuning, echo()).await;
    one.set_peer(2, &silent.local_addr().unwrap().to_string());
    assert!(not_sent(call(&one, 2, "x").await).contains("connection timed out"));
}
