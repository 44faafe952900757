//! Certificate reloading at runtime.

use std::net::SocketAddr;
use std::path::Path;

use quorate_transport::tls::Dialer;
use quorate_transport::tls::ca::CertificatePurpose;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{dial, metric, single};
use crate::support::{Certs, Cluster, Process, eventually, today, yesterday};

/// Returns the certificate that a server presents.
async fn server_certificate(dialer: &Dialer, to: SocketAddr) -> Vec<u8> {
    let stream = dial(dialer, to).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

async fn ping(stream: &mut super::Stream) {
    stream.write_all(b"PING\r\n").await.unwrap();
    stream.flush().await.unwrap();
    let mut reply = [0; 7];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_handshakes_use_the_new_certificate_and_connections_stay() {
    let certs = Certs::new();
    let cluster = single(&certs).await;
    let server = &cluster.servers[0];
    let dialer = certs.dialer();
    let mut existing = dial(&dialer, server.resp).await.unwrap();
    ping(&mut existing).await;
    let before = server_certificate(&dialer, server.http).await;
    server.security.reload();
    assert_eq!(server_certificate(&dialer, server.http).await, before, "nothing changed");
    certs.issue("node", CertificatePurpose::Node, today());
    server.security.reload();
    for listener in [server.http, server.resp, server.resp_cluster] {
        assert_ne!(server_certificate(&dialer, listener).await, before);
    }
    ping(&mut existing).await;
    for certificate in ["client", "peer"] {
        let name = format!("quorate_tls_reloads_total{{certificate=\"{certificate}\",outcome=\"used\"}}");
        assert_eq!(metric(&dialer, server.http, &name).await, 1, "{name}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_files_are_ignored_and_counted_once() {
    let certs = Certs::new();
    let cluster = single(&certs).await;
    let server = &cluster.servers[0];
    let dialer = certs.dialer();
    let before = server_certificate(&dialer, server.http).await;
    let refused = "quorate_tls_reloads_total{certificate=\"client\",outcome=\"refused\"}";
    let corrupt: [&dyn Fn(); 4] = [
        &|| std::fs::write(certs.file("node.pem"), "nonsense").unwrap(),
        &|| {
            // The key of another certificate.
            certs.issue("node", CertificatePurpose::Node, today());
            std::fs::copy(certs.file("client.key"), certs.file("node.key")).map(drop).unwrap();
        },
        &|| certs.issue("node", CertificatePurpose::Node, yesterday()),
        &|| std::fs::remove_file(certs.file("node.key")).unwrap(),
    ];
    for (failures, corrupt) in (1..).zip(corrupt) {
        corrupt();
        server.security.reload();

        // A second reload of the same files must not count as another failure.
        server.security.reload();
        assert_eq!(server_certificate(&dialer, server.http).await, before);
        assert_eq!(metric(&dialer, server.http, refused).await, failures);
    }
    certs.issue("node", CertificatePurpose::Node, today());
    server.security.reload();
    assert_ne!(server_certificate(&dialer, server.http).await, before);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reloaded_ca_applies_to_new_connections() {
    let certs = Certs::new();
    let next = Certs::new();
    let cluster = crate::support::Cluster::single_with(|config| {
        certs.configure(config, "node");
        config.tls_client_auth = true;
    });
    let cluster = cluster.await;
    let server = &cluster.servers[0];
    let [cert, key] = ["client.pem", "client.key"].map(|name| next.file(name));
    let newcomer = Dialer::from_files(&certs.file("ca.pem"), Some((&cert, &key))).unwrap();
    let served = async |dialer: &Dialer| {
        super::http(dialer, server.http, "GET", "/livez", "").await.is_ok_and(|reply| reply.contains(" 200 "))
    };
    assert!(!served(&newcomer).await);
    let read = |path: &Path| std::fs::read_to_string(path).unwrap();
    let both = read(&certs.file("ca.pem")) + &read(&next.file("ca.pem"));
    std::fs::write(certs.file("ca.pem"), both).unwrap();
    server.security.reload();
    assert!(served(&newcomer).await && served(&certs.dialer_as("client")).await);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reloads_certificates() {
    let certs = Certs::new();
    let flags = [("--tls-cert", "node.pem"), ("--tls-key", "node.key"), ("--tls-ca", "ca.pem")];
    let arguments: Vec<String> = flags
        .into_iter()
        .flat_map(|(flag, name)| [flag.to_owned(), certs.file(name).display().to_string()])
        .collect();
    let process = Process::start_with(&arguments);
    let dialer = certs.dialer();
    let before = server_certificate(&dialer, process.resp).await;
    certs.issue("node", CertificatePurpose::Node, today());
    process.signal(Signal::HUP);
    let changed = async || (server_certificate(&dialer, process.resp).await != before).then_some(());
    eventually("the new certificate is presented", changed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_certificate_of_another_host_is_not_loaded() {
    let certs = Certs::new();
    certs.issue("peer", CertificatePurpose::Node, today());
    let cluster = Cluster::of_with(2, |config| {
        certs.configure(config, "node");
        config.peer_tls_cert = Some(certs.file("peer.pem"));
        config.peer_tls_key = Some(certs.file("peer.key"));
    })
    .await;
    let server = &cluster.servers[0];

    certs.issue_for("peer", &["another-node".to_owned()], CertificatePurpose::Node, today());
    server.security.reload();

    let refused = "quorate_tls_reloads_total{certificate=\"peer\",outcome=\"refused\"}";
    assert_eq!(metric(&certs.dialer(), server.http, refused).await, 1);
    cluster.stop().await;
}
