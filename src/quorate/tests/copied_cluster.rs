//! Tests with real processes that a node refuses to start from a copy of another running node's data
//! directory, while a node that has really moved to a new address starts.

use std::fs;
use std::process::Command;

use quorate_transport::tls::ca::CertificatePurpose;
use rustix::process::Signal;
use serde_json::Value;

use crate::support::machine::{ELSEWHERE, Machine, Node, PRODUCTION, STAGING, quorate};
use crate::support::{Certs, Client, eventually, today};

impl Machine {
    /// Creates the stopped cluster `original`, and copies it to each of `copies`.
    async fn create(&self, ports: &[u16], copies: &[&str]) {
        drop(self.start_all("original", ports).await);
        for copy in copies {
            let copied =
                Command::new("cp").args(["-R", "original", copy]).current_dir(&self.directory).status();
            assert!(copied.unwrap().success());
        }
    }

    fn replace_original(&self, name: &str, id: usize) {
        let arguments = ["repair", "--replace-original", "--yes", "--data-dir"];
        let output = quorate().args(arguments).arg(self.data(name, id)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn identity(&self, name: &str, id: usize) -> Value {
        serde_json::from_slice(&fs::read(self.data(name, id).join("node.json")).unwrap()).unwrap()
    }

    async fn await_recorded(&self, name: &str, id: usize, port: u16) {
        eventually("the node records its address", async || {
            (self.identity(name, id)["address"]["recorded"] == self.address(port)).then_some(())
        })
        .await;
    }

    async fn await_duplicate_recorded(&self, name: &str, id: usize) {
        eventually("the node records the duplicate", async || {
            self.identity(name, id).get("duplicated").cloned()
        })
        .await;
    }

    /// Removes the record that the node was duplicated from a stopped node's directory. The directory then
    /// looks like that of a process which stopped before it learned of its copy.
    fn forget_duplicates(&self, name: &str, id: usize) {
        let mut identity = self.identity(name, id);
        identity.as_object_mut().unwrap().remove("duplicated").unwrap();
        fs::write(self.data(name, id).join("node.json"), identity.to_string()).unwrap();
    }
}

impl Node {
    async fn assert_refused(&self) {
        assert!(!self.logs("serving").await, "the copy has started");
        let log = self.log();
        for expected in ["is a copy of node", "backup create", "backup restore", "--replace-original"] {
            assert!(log.contains(expected), "{expected} is not in {log}");
        }
    }
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copies_of_a_running_cluster_stop_and_stay_stopped_until_overridden() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["concurrent", "sequential"]).await;
    let originals = machine.start_all("original", &PRODUCTION).await;

    // A node whose address has changed logs "checking that it is not a copy".
    assert!(!originals[0].log().contains("not a copy"), "a normal start makes no check");
    for copy in machine.spawn_all("concurrent", &STAGING) {
        copy.assert_refused().await;
    }
    for id in 1..=3 {
        machine.spawn("sequential", id, &STAGING).assert_refused().await;
    }
    let listed = Client::new(originals[0].http).get("/v1/cluster/nodes").await.json(200);
    for (index, port) in PRODUCTION.into_iter().enumerate() {
        assert_eq!(listed["nodes"][index]["peer"], format!("{}:{port}", machine.ip));
    }

    // The override has no effect while the original is still running.
    machine.replace_original("concurrent", 1);
    machine.spawn("concurrent", 1, &STAGING).assert_refused().await;

    drop(originals);
    for id in 1..=3 {
        machine.spawn("concurrent", id, &STAGING).assert_refused().await;
        machine.replace_original("concurrent", id);
    }
    machine.start_all("concurrent", &STAGING).await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copy_finds_an_original_that_has_moved_over_tls() {
    let mut machine = Machine::new();
    let certs = Certs::new();
    certs.issue_for("node", &[machine.ip.to_string()], CertificatePurpose::Node, today());
    for (flag, file) in [("cert", "node.pem"), ("key", "node.key"), ("ca", "ca.pem")] {
        machine.flags.push(format!("--tls-{flag}={}", certs.file(file).display()));
    }
    machine.create(&PRODUCTION, &["copy"]).await;
    // Two original nodes swap addresses, and the third moves to a new one. The copies do not know that new
    // address, so they can learn it only from the first two.
    let _originals = machine.start_all("original", &[PRODUCTION[1], PRODUCTION[0], ELSEWHERE[2]]).await;
    machine.await_recorded("original", 3, ELSEWHERE[2]).await;
    for copy in machine.spawn_all("copy", &STAGING) {
        copy.assert_refused().await;
    }
}

#[tokio::test]
async fn copy_is_checked_at_each_start_until_its_cluster_records_the_address() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;

    // No original is running, so the copy starts. It has no quorum that could record its new address.
    assert!(machine.spawn("copy", 1, &STAGING).logs("serving").await);
    // This original has no quorum.
    let original = machine.spawn("original", 1, &PRODUCTION);
    assert!(original.logs("serving").await);
    machine.spawn("copy", 1, &STAGING).assert_refused().await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copy_and_original_that_run_at_once_are_refused_until_the_node_is_replaced() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;
    let [one, two] = [1, 2].map(|id| machine.spawn("original", id, &PRODUCTION));
    for (id, original) in [(1, &one), (2, &two)] {
        original.ready().await;
        machine.spawn("copy", id, &STAGING).assert_refused().await;
    }

    // The copy of a stopped node looks like a node that has moved, until the original returns.
    let moved = machine.spawn("copy", 3, &STAGING);
    moved.ready().await;
    machine.await_recorded("copy", 3, STAGING[2]).await;
    let original = machine.spawn("original", 3, &PRODUCTION);

    let [first, second] = [PRODUCTION[2], STAGING[2]].map(|port| machine.address(port));
    for process in [original, moved] {
        let log = process.failure().await;
        assert!(log.contains(&format!("as node 3 at once, at {first} and at {second}")), "{log}");
    }

    // `quorate repair` must report the duplicate instead of advising to start either directory.
    for arguments in [&["repair"][..], &["repair", "--replace-original", "--yes"]] {
        let output =
            quorate().args(arguments).arg("--data-dir").arg(machine.data("copy", 3)).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("two processes have run as node 3"), "{text}");
    }

    // The refusal outlasts a restart of the cluster, even for a process that has not recorded it.
    let finding = format!("two processes have run as node 3, at {first} and {second}");
    machine.await_duplicate_recorded("original", 1).await;
    drop((one, two));
    machine.forget_duplicates("original", 3);
    let [one, two] = [1, 2].map(|id| machine.spawn("original", id, &PRODUCTION));
    one.ready().await;
    two.doctor_reports(&finding).await;
    assert!(machine.spawn("original", 3, &PRODUCTION).failure().await.contains("as node 3 at once"));
    assert!(!machine.spawn("copy", 3, &STAGING).logs("serving").await);

    let (is_removed, output) = one.run(&["node", "remove", "3", "--yes"]);
    assert!(is_removed, "{output}");
    let successor = machine.spawn_with("original", 4, PRODUCTION[2], &PRODUCTION, &[]);
    successor.ready().await;
    one.doctor_reports("3/3 nodes up").await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copy_that_starts_while_its_original_is_paused_is_found_when_that_resumes() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;
    let originals = machine.start_all("original", &PRODUCTION).await;

    originals[1].signal(Signal::STOP);
    let copy = machine.spawn("copy", 2, &STAGING);
    assert!(copy.logs("serving").await, "{}", copy.log());
    originals[1].signal(Signal::CONT);

    for process in [&originals[1], &copy] {
        assert!(process.failure().await.contains("two processes have run as node 2"));
    }
    originals[2].doctor_reports("two processes have run as node 2").await;
    let (is_written, output) = originals[0].run(&["set", "key", "value"]);
    assert!(is_written, "{output}");
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copy_with_the_advertised_address_of_its_original_is_found() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;
    let originals = machine.start_all("original", &PRODUCTION).await;

    let advertised = format!("--advertise-peer={}", machine.address(PRODUCTION[1]));
    let copy = machine.spawn_with("copy", 2, STAGING[1], &PRODUCTION, &[&advertised]);

    assert!(copy.failure().await.contains("two processes have run as node 2"));
    originals[0].doctor_reports(&format!("(listening on {})", machine.address(STAGING[1]))).await;
}

#[tokio::test]
async fn copy_of_a_single_node_stops_and_the_original_is_never_marked() {
    let mut machine = Machine::new();
    machine.create(&PRODUCTION[..1], &["copy"]).await;
    let original = machine.start_all("original", &PRODUCTION[..1]).await;
    machine.spawn("copy", 1, &STAGING[..1]).assert_refused().await;
    let second = machine.spawn("original", 1, &STAGING[..1]);
    assert!(!second.logs("serving").await);
    assert!(second.log().contains("in use by another process"), "{}", second.log());

    drop(original);
    // The node gets a new name, while its recorded address still leads to it.
    machine.flags.push("--advertise-peer=localhost:7171".to_owned());
    machine.start_all("original", &PRODUCTION[..1]).await;
}
