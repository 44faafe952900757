//! Certificates and their CA file: expiry, verification at a start and at a reload, and the rotation of a CA.

use std::cell::Cell;
use std::process::Command;

use futures_util::future::join_all;
use quorate_config::Config;
use quorate_primitives::time::UnixTime;
use quorate_transport::tls::Security;
use quorate_transport::tls::ca::{CertificatePurpose, Validity};

use super::{http, metric, single};
use crate::support::{Certs, Cluster, Server, eventually, today, yesterday};

fn read(certs: &Certs, name: &str) -> String {
    std::fs::read_to_string(certs.file(name)).unwrap()
}

fn copy(from: &Certs, to: &Certs, names: &[&str]) {
    for name in names {
        std::fs::write(to.file(name), read(from, name)).unwrap();
    }
}

fn load(certs: &Certs, change: impl FnOnce(&mut Config)) -> Security {
    let mut config = Config::default();
    certs.configure(&mut config, "node");
    change(&mut config);
    Security::load(&config).unwrap()
}

/// Returns how many reloads were used for clients and for peers.
fn reloads_used(security: &Security) -> [u64; 2] {
    let text = security.metrics();
    ["client", "peer"].map(|certificate| {
        let name = format!("quorate_tls_reloads_total{{certificate=\"{certificate}\",outcome=\"used\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    })
}

/// Returns the output of `quorate doctor`, which trusts the CA of `certs`.
fn doctor(server: &Server, certs: &Certs) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["doctor", "--endpoint", &format!("https://{}", server.http), "--ca-file"]);
    let output = command.arg(certs.file("ca.pem")).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_is_that_of_the_ca_in_use() {
    // The CA expires an hour before the node's certificate. The CA file also has an expired CA that signed
    // nothing, and which must not count.
    let soon = Validity { not_after_s: today().not_after_s - 3600, ..today() };
    let certs = Certs::with_ca_valid(soon);
    let unused = Certs::with_ca_valid(yesterday());
    std::fs::write(certs.file("ca.pem"), read(&unused, "ca.pem") + &read(&certs, "ca.pem")).unwrap();
    let cluster = single(&certs).await;
    let server = &cluster.servers[0];

    for certificate in ["client", "peer"] {
        let name =
            format!("quorate_tls_certificate_expiry_timestamp_seconds{{certificate=\"{certificate}\"}}");
        assert_eq!(metric(&certs.dialer(), server.http, &name).await, soon.not_after_s);
    }
    let nodes = server.node.status().nodes().await.unwrap();
    assert_eq!(nodes[0].certificate_expires_ms, Some(UnixTime::from_ms(soon.not_after_s * 1000)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_of_an_unknown_ca_is_refused_and_reported() {
    let certs = Certs::new();
    let cluster = single(&certs).await;
    let server = &cluster.servers[0];

    copy(&Certs::new(), &certs, &["node.pem", "node.key"]);
    server.security.reload();
    assert_eq!(reloads_used(&server.security), [0, 0]);
    let report = doctor(server, &certs);
    assert!(report.contains("node 1: a reload was refused") && report.contains("no CA in that"), "{report}");

    certs.issue("node", CertificatePurpose::Node, today());
    server.security.reload();
    assert_eq!(reloads_used(&server.security), [1, 1]);
    assert!(!doctor(server, &certs).contains("refuse"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unverifiable_certificate_at_a_start_is_only_reported() {
    let (certs, other) = (Certs::new(), Certs::new());
    copy(&other, &certs, &["node.pem", "node.key"]);
    let cluster = single(&certs).await;
    let server = &cluster.servers[0];
    let report = doctor(server, &other);
    assert!(report.contains("refuse this certificate"), "{report}");

    // The renewed files are accepted, because they are no worse than the files in use.
    other.issue("node", CertificatePurpose::Node, today());
    copy(&other, &certs, &["node.pem", "node.key"]);
    server.security.reload();
    assert_eq!((reloads_used(&server.security), server.security.problems().len()), ([1, 1], 1));

    copy(&other, &certs, &["ca.pem"]);
    server.security.reload();
    assert_eq!(server.security.problems(), [""; 0]);
    cluster.stop().await;
}

#[test]
fn certificate_that_peers_would_refuse_is_not_loaded() {
    let certs = Certs::new();
    let security = load(&certs, |_| {});

    // This certificate becomes valid only in about a day.
    let tomorrow = Validity { not_before_s: today().not_after_s - 60, ..today() };
    for (purpose, validity, reason) in [
        (CertificatePurpose::Client, today(), "both server and client authentication"),
        (CertificatePurpose::Node, yesterday(), "expired"),
        (CertificatePurpose::Node, tomorrow, "not valid before"),
    ] {
        certs.issue("node", purpose, validity);
        security.reload();
        let problems = security.problems();
        assert!(problems.len() == 1 && problems[0].contains(reason), "{problems:?}");
        assert_eq!(reloads_used(&security), [0, 0]);
    }
}

#[test]
fn files_may_be_replaced_in_any_order() {
    let names = ["node.pem", "node.key", "ca.pem"];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let (certs, next) = (Certs::new(), Certs::new());
        let security = load(&certs, |config| config.tls_client_auth = true);
        for (step, file) in order.into_iter().enumerate() {
            copy(&next, &certs, &[names[file]]);
            security.reload();

            // Until all three files are replaced, the key, the certificate and the CA do not match.
            let is_complete = step == 2;
            assert_eq!(reloads_used(&security), [u64::from(is_complete); 2], "{order:?}, step {step}");
            assert_eq!(security.problems().is_empty(), is_complete);
        }
    }
}

#[test]
fn certificate_only_for_clients_is_not_verified() {
    for has_peers in [true, false] {
        let certs = Certs::new();
        certs.issue("peer", CertificatePurpose::Node, today());
        let security = load(&certs, |config| {
            config.tls_client_auth = true;
            config.accepts_peers = has_peers;
            config.peer_tls_cert = has_peers.then(|| certs.file("peer.pem"));
            config.peer_tls_key = has_peers.then(|| certs.file("peer.key"));
        });

        copy(&Certs::new(), &certs, &["node.pem", "node.key"]);
        security.reload();
        assert_eq!((reloads_used(&security)[0], security.problems()), (1, Vec::new()));
    }
}

/// Returns the term of every group on every node.
async fn terms(cluster: &Cluster) -> Vec<Option<u64>> {
    let mut terms = Vec::new();
    for server in &cluster.servers {
        terms.extend(server.node.status().groups().await.unwrap().iter().map(|group| group.summary.term));
    }
    terms
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: three nodes under load"]
async fn rotation_under_load_causes_no_error_and_no_election() {
    let (certs, next) = (Certs::new(), Certs::new());
    let cluster = Cluster::of_with(3, |config| certs.configure(config, "node")).await;

    // The rotation has three steps: trust both CAs, switch to a certificate of the new CA, and remove the
    // old CA.
    std::fs::write(certs.file("ca.pem"), read(&certs, "ca.pem") + &read(&next, "ca.pem")).unwrap();
    let dialer = certs.dialer();

    let (writes, is_done) = (Cell::new(0), Cell::new(false));
    let write = async |server: &Server| {
        while !is_done.get() {
            let path = format!("/v1/kv/default/key-{}", writes.replace(writes.get() + 1));
            let response = http(&dialer, server.http, "PUT", &path, r#"{"value":"v"}"#).await.unwrap();
            assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
        }
    };
    let reload_all = async || {
        for server in &cluster.servers {
            server.security.reload();
        }
        let enough = writes.get() + 100;
        eventually("writes continue", async || (writes.get() > enough).then_some(())).await;
    };
    let handshakes = async |server: &Server| {
        metric(&dialer, server.http, "quorate_tls_handshakes_total{listener=\"dial\"}").await
    };

    let rotate = async {
        reload_all().await;
        let terms_before = terms(&cluster).await;
        let before = join_all(cluster.servers.iter().map(handshakes)).await;

        // Each node has at least a control and a liveness connection to each of its two peers.
        copy(&next, &certs, &["node.pem", "node.key"]);
        reload_all().await;
        for (server, before) in cluster.servers.iter().zip(before) {
            let renewed = async || (handshakes(server).await >= before + 4).then_some(());
            eventually("the connections are renewed", renewed).await;
        }

        copy(&next, &certs, &["ca.pem"]);
        reload_all().await;
        assert_eq!(terms(&cluster).await, terms_before);
        is_done.set(true);
    };
    tokio::join!(join_all(cluster.servers.iter().map(write)), rotate);
    cluster.stop().await;
}
