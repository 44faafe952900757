//! Real processes whose settings were copied from another node or cluster, or changed on only one node.

use std::fs;

use quorate_transport::tls::ca::CertificatePurpose;
use rustix::process::Signal;

use crate::support::machine::{Machine, PRODUCTION, STAGING};
use crate::support::{Certs, Client, eventually, today};

const EXPECT_THREE: &str = "--bootstrap-expect=3";

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn six_nodes_that_expect_three_form_one_cluster() {
    let machine = Machine::new();
    let seeds = [PRODUCTION, STAGING].concat();
    let spawn = |id: usize| machine.spawn_with("six", id, seeds[id - 1], &seeds, &[EXPECT_THREE]);

    // Three nodes are as many as `--bootstrap-expect` requires. They must still wait, because the other
    // three seeds could be forming a cluster too.
    let mut nodes = Vec::from([4, 5, 6].map(spawn));
    nodes[0].waits_because("more than half of the seeds").await;

    nodes.extend([1, 2, 3].map(spawn));
    for node in &nodes {
        node.ready().await;
    }
    let cluster_id = nodes[0].cluster().await["cluster_id"].clone();
    for node in &nodes {
        assert_eq!(node.cluster().await["cluster_id"], cluster_id);
    }
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn nodes_with_another_name_ignore_a_stale_seed_and_doctor_reports_it() {
    let machine = Machine::new();
    let production = machine.start_all("production", &PRODUCTION[..1]).await;

    let seeds = [&STAGING[..], &PRODUCTION[..1]].concat();
    let flags = [EXPECT_THREE, "--cluster-name=staging"];
    let spawn = |id: usize| machine.spawn_with("staging", id, STAGING[id - 11], &seeds, &flags);
    let first = spawn(11);
    first.waits_because("it has no --cluster-name, but this node has --cluster-name staging").await;

    let _others = [12, 13].map(spawn);
    first.ready().await;
    let (ours, theirs) = (first.cluster().await, production[0].cluster().await);
    assert_ne!(ours["cluster_id"], theirs["cluster_id"]);
    assert_eq!(theirs["nodes"].as_array().unwrap().len(), 1);

    let seed = machine.address(PRODUCTION[0]);
    first.doctor_reports(&format!("the seed {seed} of nodes 11,12,13 belongs to another cluster")).await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn member_restarts_with_another_name_and_other_timeouts_and_doctor_reports_both() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("cluster", &PRODUCTION).await;
    nodes[0].doctor_reports("the nodes agree on their shared settings").await;

    nodes.pop();
    let flags = ["--cluster-name=new", "--heartbeat=200ms", "--election-min=600ms", "--election-max=1s"];
    let changed = machine.spawn_with("cluster", 3, PRODUCTION[2], &PRODUCTION, &flags);
    changed.ready().await;

    nodes[0].doctor_reports("--election-max is 500ms on nodes 1,2, and 1s on node 3").await;
    nodes[0].doctor_reports("--cluster-name is not set on nodes 1,2, and new on node 3").await;

    // A node without a name is refused by the member that has one.
    let unnamed = machine.spawn_with("cluster", 4, STAGING[0], &PRODUCTION[2..], &[]);
    unnamed.waits_because("it has --cluster-name new, but this node has no --cluster-name").await;
}

#[tokio::test]
async fn node_with_the_certificate_of_another_host_stops_before_it_joins() {
    let mut machine = Machine::new();
    let certs = Certs::new();
    certs.issue_for("first", &[machine.ip.to_string()], CertificatePurpose::Node, today());
    for (flag, file) in [("cert", "first.pem"), ("key", "first.key"), ("ca", "ca.pem")] {
        machine.flags.push(format!("--peer-tls-{flag}={}", certs.file(file).display()));
    }
    let first = machine.start_all("cluster", &PRODUCTION[..1]).await;

    let flags = ["--advertise-peer=localhost:7172"];
    let second = machine.spawn_with("cluster", 2, PRODUCTION[1], &PRODUCTION[..1], &flags);

    assert!(!second.logs("serving").await, "the node has started");
    let log = second.log();
    assert!(log.contains("but this node advertises the peer address localhost:7172"), "{log}");
    assert_eq!(first[0].cluster().await["nodes"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn node_with_the_advertised_address_of_another_node_does_not_join() {
    let machine = Machine::new();
    let first = machine.start_all("cluster", &PRODUCTION[..1]).await;

    let advertised = format!("--advertise-peer={}", machine.address(PRODUCTION[0]));
    let second = machine.spawn_with("cluster", 2, PRODUCTION[1], &PRODUCTION[..1], &[&advertised]);

    second.waits_because("node 1, responds at its advertised peer address").await;
    assert_eq!(first[0].cluster().await["nodes"].as_array().unwrap().len(), 1);
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn dead_member_is_no_destination_for_replicas() {
    let machine = Machine::new();
    let nodes = machine.start_all("cluster", &PRODUCTION).await;
    let client = Client::new(nodes[0].http);

    let fourth = machine.spawn_with("cluster", 4, STAGING[0], &PRODUCTION, &[]);
    fourth.ready().await;
    drop(fourth);
    eventually("node 4 is down", async || {
        (nodes[0].cluster().await["nodes"][3]["state"] == "down").then_some(())
    })
    .await;

    let drain = client.put("/v1/cluster/nodes/2", r#"{"drained": true}"#).await.not_applied(409, "conflict");
    assert!(drain["detail"].as_str().unwrap().contains("not counting node 4"), "{drain}");
    let factor = client
        .put("/v1/cluster/rebalance", r#"{"replication_factor": 4}"#)
        .await
        .not_applied(422, "invalid-value");
    assert!(factor["detail"].as_str().unwrap().contains("not counting node 4"), "{factor}");

    // The dead member itself can be drained, because three nodes remain.
    client.put("/v1/cluster/nodes/4", r#"{"drained": true}"#).await.json(200);
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn log_and_doctor_name_the_ca_of_a_node_whose_files_have_all_changed() {
    let machine = Machine::new();
    let [old, new] = [Certs::new(), Certs::new()];
    let mounted = |id: usize, file: &str| machine.directory.path().join(format!("{id}-{file}"));
    let files = [("cert", "node.pem"), ("key", "node.key"), ("ca", "ca.pem")];
    let mount = |id: usize, certs: &Certs| {
        certs.issue_for("node", &[machine.ip.to_string()], CertificatePurpose::Node, today());
        for (_, file) in files {
            fs::copy(certs.file(file), mounted(id, file)).unwrap();
        }
    };
    let nodes = [1, 2, 3].map(|id| {
        mount(id, &old);
        let [cert, key, ca] =
            files.map(|(flag, file)| format!("--peer-tls-{flag}={}", mounted(id, file).display()));
        machine.spawn_with("cluster", id, PRODUCTION[id - 1], &PRODUCTION, &[EXPECT_THREE, &cert, &key, &ca])
    });
    for node in &nodes {
        node.ready().await;
    }

    mount(3, &new);
    nodes[2].signal(Signal::HUP);

    nodes[0].doctor_reports("node 3: it and node 1 have certificates from different CAs").await;
    let (_, report) = nodes[0].run(&["doctor"]);
    assert!(report.contains("both the old and the new CA") && !report.contains("start the node"), "{report}");
    nodes[2].doctor_reports("node 1: it and node 3 have certificates from different CAs").await;
    for node in [&nodes[0], &nodes[2]] {
        assert!(node.logs("a peer is incompatible; `quorate doctor` names the remedy").await);
        assert!(node.log().contains("certificates from different CAs"));
    }
}
