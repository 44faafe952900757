//! What an operator reads after routine events and common mistakes: log lines, exit codes and command output.

use std::time::Duration;

use quorate_transport::tls::ca::CertificatePurpose;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::machine::{Machine, Node, PRODUCTION, quorate};
use crate::support::{Certs, Process, eventually, today};

/// Makes the machine's nodes use TLS between each other.
fn use_peer_tls(machine: &mut Machine, certs: &Certs) {
    certs.issue_for("peer", &[machine.ip.to_string()], CertificatePurpose::Node, today());
    for (flag, file) in [("cert", "peer.pem"), ("key", "peer.key"), ("ca", "ca.pem")] {
        machine.flags.push(format!("--peer-tls-{flag}={}", certs.file(file).display()));
    }
}

/// Waits until the node's log contains `text`, and returns the whole log.
async fn log_with(node: &Node, text: &str) -> String {
    eventually(text, async || Some(node.log()).filter(|log| log.contains(text))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn removed_node_says_so_and_exits_with_the_status_that_systemd_does_not_restart() {
    let first = Process::start_with(&["--replication-factor=1", "--rebalance=no"]);
    first.ready().await;
    let mut second = first.join(2, &[]).await;

    let endpoint = first.http.to_string();
    let removal = quorate().args(["node", "remove", "2", "--yes", "--endpoint", &endpoint]).output().unwrap();
    assert!(removal.status.success(), "{removal:?}");

    assert_eq!(second.exited().await.code(), Some(7), "{:?}", second.log());
    second.wait_for_log("stopping: node 2 was removed from its cluster; to join again").await;
    let unit = include_str!("../../../deploy/systemd/quorate.service");
    assert!(unit.lines().any(|line| line == "RestartPreventExitStatus=7"));

    // The node has recorded its removal, so a manual start ends at once, without contacting any peer.
    let again = second.run_again_until_exit();
    let log = String::from_utf8(again.stderr).unwrap();
    assert_eq!(again.status.code(), Some(7), "{log}");
    assert!(log.contains("node 2 was removed from its cluster") && !log.contains("serving"), "{log}");
}

#[tokio::test]
async fn peer_that_leaves_a_tls_cluster_is_logged_as_a_closed_connection() {
    let mut machine = Machine::new();
    let certs = Certs::new();
    use_peer_tls(&mut machine, &certs);
    let nodes = machine.start_all("cluster", &PRODUCTION).await;

    nodes[2].signal(Signal::TERM);

    for node in &nodes[..2] {
        let log = log_with(node, "closed by the peer").await;
        assert!(!log.contains("rustls"), "{log}");
    }
}

#[tokio::test]
async fn probes_of_the_peer_port_are_not_logged() {
    for has_tls in [false, true] {
        let mut machine = Machine::new();
        let certs = Certs::new();
        if has_tls {
            use_peer_tls(&mut machine, &certs);
        }
        let nodes = machine.start_all("cluster", &PRODUCTION[..1]).await;
        let address = machine.address(PRODUCTION[0]);

        // Some health checks end their connection with a reset, and others close it normally.
        let reset = TcpStream::connect(&address).await.unwrap();
        rustix::net::sockopt::set_socket_linger(&reset, Some(Duration::ZERO)).unwrap();
        drop(reset);
        let mut closed = TcpStream::connect(&address).await.unwrap();
        closed.shutdown().await.unwrap();
        closed.read_to_end(&mut Vec::new()).await.unwrap();

        // A client that speaks another protocol is still logged. Its line follows any lines of the probes.
        let mut other = TcpStream::connect(&address).await.unwrap();
        other.write_all(b"PING\r\n").await.unwrap();
        let log = log_with(&nodes[0], if has_tls { "in plain text" } else { "not a Quorate peer" }).await;

        assert_eq!(log.matches("peer connection").count(), 1, "{log}");
    }
}

#[tokio::test]
async fn http_port_as_a_seed_is_named_as_such() {
    let machine = Machine::new();
    let first = machine.start_all("cluster", &PRODUCTION[..1]).await;

    let second = machine.spawn_with("cluster", 2, PRODUCTION[1], &[first[0].http.port()], &[]);

    second.waits_because("this is an HTTP port; use the node's peer port").await;
}

#[tokio::test]
async fn seed_without_tls_is_reported_as_a_difference_in_the_tls_settings() {
    let mut machine = Machine::new();
    let first = machine.start_all("cluster", &PRODUCTION[..1]).await;
    let certs = Certs::new();
    use_peer_tls(&mut machine, &certs);

    // The peer port closes the connection, whereas the HTTP port responds in plain text.
    for (id, seed) in [(2, PRODUCTION[0]), (3, first[0].http.port())] {
        let joining = machine.spawn_with("cluster", id, PRODUCTION[id - 1], &[seed], &[]);
        joining.waits_because("all nodes have the same TLS settings").await;
    }
}

#[tokio::test]
#[ignore = "slow: a new node needs 4 s to settle"]
async fn rebalance_reports_the_wait_after_a_fourth_node_has_joined() {
    let flags = ["--replace-after=1h", "--rebalance=yes"];
    let first = Process::run(&flags);
    first.ready().await;
    let _others = [first.join(2, &flags).await, first.join(3, &flags).await];
    let rebalance = || {
        let output = quorate().args(["rebalance", "--endpoint", &first.http.to_string()]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(rebalance().ends_with("The cluster is balanced.\n"));

    // A single new node may be meant to replace another, so the cluster waits for `--replace-after` (3600 s
    // here) before it adds groups for it.
    let _fourth = first.join(4, &flags).await;

    let output = rebalance();
    assert!(!output.contains("balanced") && output.contains("--replace-after"), "{output}");
    let (_, wait) = output.split_once("Groups will be added for it in ").unwrap();
    let seconds: u64 = wait.split(' ').next().unwrap().parse().unwrap();
    assert!((1..3600).contains(&seconds), "{output}");
}

#[tokio::test]
#[ignore = "slow: a new node needs 4 s to settle"]
async fn rebalance_fails_while_a_group_lacks_a_voter() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("cluster", &PRODUCTION).await;
    assert!(nodes[0].run(&["rebalance"]).0);

    // First the node is dead, and then it is removed, but its replacement has not joined.
    drop(nodes.pop());
    for is_removed in [false, true] {
        let lack = "2 of 3 voters caught up";
        eventually(lack, async || {
            let (_, plan) = nodes[0].run(&["rebalance", "status"]);
            (plan.contains("No moves are planned") && plan.contains(lack)).then_some(())
        })
        .await;

        let (succeeded, output) = nodes[0].run(&["rebalance", "--timeout=2s"]);
        assert!(!succeeded && !output.contains("is balanced"), "{output}");
        if !is_removed {
            let (succeeded, output) = nodes[0].run(&["node", "remove", "3", "--yes"]);
            assert!(succeeded, "{output}");
        }
    }
}
