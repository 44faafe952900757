//! Mutual TLS between nodes.

use quorate_transport::tls::ca::CertificatePurpose;

use super::{http, metric};
use crate::support::{Certs, Cluster, Server, eventually, fresh_config, yesterday};

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_form_a_cluster_over_mutual_tls() {
    let certs = Certs::new();
    let cluster = Cluster::of_with(3, |config| certs.configure(config, "node")).await;
    let dialer = certs.dialer();
    for (at, server) in cluster.servers.iter().enumerate() {
        let body = format!(r#"{{"value":"from {at}"}}"#);
        let put =
            http(&dialer, server.http, "PUT", &format!("/v1/kv/default/key-{at}"), &body).await.unwrap();
        assert!(put.starts_with("HTTP/1.1 201 "), "{put}");
    }
    for server in &cluster.servers {
        for at in 0..3 {
            let got =
                http(&dialer, server.http, "GET", &format!("/v1/kv/default/key-{at}"), "").await.unwrap();
            assert!(got.contains(&format!("from {at}")), "{got}");
        }

        // Each node has accepted (`peer`) and opened (`dial`) at least as many connections as it has peers.
        for name in ["peer", "dial"] {
            let name = format!("quorate_tls_handshakes_total{{listener=\"{name}\"}}");
            assert!(metric(&dialer, server.http, &name).await >= 2, "{name}");
        }
    }
    let nodes = cluster.servers[0].node.status().nodes().await.unwrap();
    assert!(nodes.iter().all(|node| node.certificate_expires_ms.is_some()), "{nodes:?}");
    cluster.stop().await;
}

/// Asserts that a joining node's handshakes fail for `reason` and that it never joins.
async fn assert_join_rejected(certs: &Certs, joins_as: impl Fn(&mut quorate_config::Config), reason: &str) {
    let cluster = Cluster::single_with(|config| certs.configure(config, "node")).await;
    let first = &cluster.servers[0];
    let mut config = fresh_config(2);
    config.seeds = vec![first.node.status().nodes().await.unwrap()[0].peer.clone()];
    joins_as(&mut config);
    let joiner = Server::start(config).await.unwrap();
    let name = format!("quorate_tls_handshakes_failed_total{{listener=\"peer\",reason=\"{reason}\"}}");
    let dialer = certs.dialer();
    eventually(&name, async || (metric(&dialer, first.http, &name).await >= 2).then_some(())).await;
    assert_eq!(first.node.status().nodes().await.unwrap().len(), 1);
    assert!(!joiner.node.status().ready().ready);
    joiner.stop().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_from_another_ca_is_rejected() {
    let certs = Certs::new();
    let other = Certs::new();
    // The joining node trusts the cluster's CA, so that the rejection comes from the cluster.
    let joins = |config: &mut quorate_config::Config| {
        other.configure(config, "node");
        config.tls_ca = Some(certs.file("ca.pem"));
    };
    assert_join_rejected(&certs, joins, "untrusted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_an_expired_certificate_is_rejected() {
    let certs = Certs::new();
    certs.issue("late", CertificatePurpose::Node, yesterday());
    assert_join_rejected(&certs, |config| certs.configure(config, "late"), "expired").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_client_certificate_is_rejected() {
    let certs = Certs::new();
    assert_join_rejected(&certs, |config| certs.configure(config, "client"), "invalid-certificate").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_certificate_is_rejected() {
    assert_join_rejected(&Certs::new(), |_| {}, "plaintext").await;
}
