//! Tests with real processes that a node refuses to start from a copy of another running node's data
//! directory, and stops no other node, while a node that has really moved to a new address starts.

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
            for id in 1..=ports.len() {
                self.copy_original(copy, id);
            }
        }
    }

    /// Copies the directory of a stopped or paused node of the cluster `original` to the cluster `copy`.
    pub(crate) fn copy_original(&self, copy: &str, id: usize) {
        fs::create_dir_all(self.directory.path().join(copy)).unwrap();
        let copied =
            Command::new("cp").arg("-R").args([self.data("original", id), self.data(copy, id)]).status();
        assert!(copied.unwrap().success());
    }

    /// Makes the cluster refuse both processes of a node: its copy is admitted while the original is paused.
    /// `meanwhile` runs during the pause.
    async fn duplicate(&self, original: &Node, id: usize, meanwhile: impl AsyncFnOnce(&Node)) {
        // Every member must have admitted both processes. Otherwise it would refuse one as a newcomer.
        original.await_connected().await;
        original.signal(Signal::STOP);
        let copy = self.spawn("copy", id, &STAGING);
        copy.await_connected().await;
        meanwhile(&copy).await;
        original.signal(Signal::CONT);

        let [first, second] = [PRODUCTION, STAGING].map(|ports| self.address(ports[id - 1]));
        for process in [original, &copy] {
            let log = process.failure().await;
            assert!(log.contains(&format!("as node {id} at once, at {first} and at {second}")), "{log}");
        }
    }

    pub(crate) fn replace_original(&self, name: &str, id: usize) {
        let arguments = ["repair", "--replace-original", "--yes", "--data-dir"];
        let output = quorate().args(arguments).arg(self.data(name, id)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub(crate) fn identity(&self, name: &str, id: usize) -> Value {
        serde_json::from_slice(&fs::read(self.data(name, id).join("node.json")).unwrap()).unwrap()
    }

    pub(crate) async fn await_recorded(&self, name: &str, id: usize, port: u16) {
        eventually("the node records its address", async || {
            (self.identity(name, id)["address"]["recorded"] == self.address(port)).then_some(())
        })
        .await;
    }

    /// Waits until a node has stored the move of a peer to `port`, unless that peer is the node itself.
    async fn await_peer(&self, name: &str, id: usize, peer: usize, port: u16) {
        eventually("the node stores its peer's move", async || {
            let identity = self.identity(name, id);
            let has_address = identity["cluster"]["peers"][peer.to_string()] == self.address(port);
            (id == peer || has_address && identity["peer_moves"][peer.to_string()] == 1).then_some(())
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
        self.assert_stops_as_copy().await;
    }

    pub(crate) async fn assert_stops_as_copy(&self) {
        let log = self.failure().await;
        for expected in
            ["is a copy of node", "keep both", "backup create", "backup restore", "--replace-original"]
        {
            assert!(log.contains(expected), "{expected} is not in {log}");
        }
    }

    /// Waits until the node is ready and has connected to both others. It can be ready before that.
    async fn await_connected(&self) {
        self.ready().await;
        self.doctor_reports("3/3 nodes up").await;
    }

    /// Writes a key, and returns its version.
    pub(crate) async fn put(&self, key: &str) -> u64 {
        let response = Client::new(self.http).put(&format!("/v1/kv/default/{key}"), r#"{"value":"v"}"#).await;
        response.json(201)["version"].as_u64().unwrap()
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
async fn copy_and_original_that_were_both_admitted_are_refused_until_the_node_is_replaced() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;
    let [one, two, three] = [1, 2, 3].map(|id| machine.spawn("original", id, &PRODUCTION));
    for original in [&one, &two, &three] {
        original.ready().await;
    }
    machine.duplicate(&three, 3, async |_| machine.await_recorded("copy", 3, STAGING[2]).await).await;
    let [first, second] = [PRODUCTION[2], STAGING[2]].map(|port| machine.address(port));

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

    machine.duplicate(&originals[1], 2, async |_| {}).await;

    originals[2].doctor_reports("two processes have run as node 2").await;
    let (is_written, output) = originals[0].run(&["set", "key", "value"]);
    assert!(is_written, "{output}");
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn clones_with_the_advertised_addresses_of_their_originals_stop_only_themselves() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["clone"]).await;
    let originals = machine.start_all("original", &PRODUCTION).await;
    await_all_connected(&originals).await;

    let spawn = |id: usize| {
        let advertised = format!("--advertise-peer={}", machine.address(PRODUCTION[id - 1]));
        machine.spawn_with("clone", id, STAGING[id - 1], &PRODUCTION, &[&advertised])
    };
    for clone in [1, 2, 3].map(spawn) {
        clone.assert_stops_as_copy().await;
    }

    for (id, original) in (1..).zip(&originals) {
        original.put(&format!("key-{id}")).await;
        spawn(id).assert_refused().await;
    }
}

async fn await_all_connected(nodes: &[Node]) {
    for node in nodes {
        node.await_connected().await;
    }
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn old_machines_that_boot_after_a_move_stop_no_healthy_node() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("original", &PRODUCTION).await;

    // The moved nodes keep their configuration, so their seeds are the old machines.
    let spawn_moved = |id: usize| machine.spawn_with("moved", id, STAGING[id - 1], &PRODUCTION, &[]);
    for id in 1..=3 {
        drop(nodes.remove(0));
        machine.copy_original("moved", id);
        nodes.push(spawn_moved(id));
        nodes[2].ready().await;
        for other in 1..=3 {
            let name = if other <= id { "moved" } else { "original" };
            machine.await_peer(name, other, id, STAGING[id - 1]).await;
        }
        machine.await_recorded("moved", id, STAGING[id - 1]).await;
    }
    await_all_connected(&nodes).await;

    // The second and third old directories know the new address of node 1. They must not be admitted even
    // while the real node 2 is down.
    drop(nodes.remove(1));
    for old in [2, 3].map(|id| machine.spawn("original", id, &PRODUCTION)) {
        old.assert_stops_as_copy().await;
    }
    nodes.push(spawn_moved(2));
    nodes[2].ready().await;

    // The first old directory knows no member. While the real node is down, the others find it at their
    // seeds.
    let stray = machine.spawn("original", 1, &PRODUCTION);
    stray.waits_because("leaders").await;
    drop(nodes.remove(0));
    eventually("the others have missed node 1 for several searches", async || {
        let seen = nodes[0].cluster().await["nodes"][0]["seen"].clone();
        (seen["state"] != "down" || seen["for_ms"].as_u64().unwrap() > 3000).then_some(())
    })
    .await;

    // The real node returns at yet another address, so its own search finds the stray too.
    nodes.push(machine.spawn_with("moved", 1, ELSEWHERE[0], &PRODUCTION, &[]));
    nodes[2].ready().await;
    for (number, node) in nodes.iter().enumerate() {
        node.put(&format!("key-{number}")).await;
    }
    stray.waits_because("leaders").await;
    assert!(!stray.log().contains("connected to peer"), "{}", stray.log());
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn directory_that_a_move_has_left_behind_starts_only_after_the_override() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("original", &PRODUCTION).await;
    drop(nodes.pop());
    machine.copy_original("moved", 3);
    let moved = machine.spawn("moved", 3, &STAGING);
    for id in [1, 2] {
        machine.await_peer("original", id, 3, STAGING[2]).await;
    }
    machine.await_recorded("moved", 3, STAGING[2]).await;

    // The members remember the move across a restart, although no process of node 3 is running.
    drop((moved, nodes));
    let _members = [1, 2].map(|id| machine.spawn("original", id, &PRODUCTION));
    machine.spawn("original", 3, &PRODUCTION).assert_stops_as_copy().await;

    machine.replace_original("original", 3);
    machine.spawn("original", 3, &PRODUCTION).ready().await;
}

/// Returns the arguments of the `quorate repair` commands in the runbook's example for duplicated nodes.
fn runbook_repairs() -> Vec<Vec<String>> {
    let runbook = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/runbook.md");
    let runbook = fs::read_to_string(runbook).unwrap();
    let (_, section) = runbook.split_once("### Several refused nodes").unwrap();

    let mut commands = Vec::new();
    for line in section.lines().take_while(|line| !line.starts_with("### ")) {
        if let Some(arguments) = line.strip_prefix("$ quorate repair ") {
            commands.push(arguments.split(' ').map(str::to_owned).collect());
        }
    }
    commands
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn runbook_recovers_all_three_nodes_after_two_were_refused() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;
    let originals = machine.start_all("original", &PRODUCTION).await;
    await_all_connected(&originals).await;
    let version = originals[2].put("before").await;

    // Two originals are paused together, so their copies form the quorum with node 3.
    originals[1].signal(Signal::STOP);
    let second_copy = machine.spawn("copy", 2, &STAGING);
    second_copy.await_connected().await;
    machine.duplicate(&originals[0], 1, async |copy| assert!(copy.put("at-the-copy").await > version)).await;
    originals[1].signal(Signal::CONT);
    for process in [&originals[1], &second_copy] {
        assert!(process.failure().await.contains("as node 2 at once"));
    }
    drop(originals);

    // The operator keeps the copy of node 1, and the outdated original of node 2.
    let survivors = [("copy", 1, STAGING), ("original", 2, PRODUCTION), ("original", 3, PRODUCTION)];
    let commands = runbook_repairs();
    assert_eq!(commands.len(), 2);
    let mut plan = String::new();
    for command in commands {
        for (name, id, _) in survivors {
            let mut repair = quorate();
            repair.args(["repair", "--yes"]).current_dir(&machine.directory);
            for argument in &command {
                match argument.as_str() {
                    "DIR" => repair.arg(machine.data(name, id)),
                    _ => repair.arg(argument.replace("ID", &id.to_string())),
                };
            }

            let output = repair.output().unwrap();
            assert!(output.status.success(), "{output:?}");
            plan = String::from_utf8(output.stdout).unwrap();
        }
    }
    assert!(
        plan.contains("Node 2 had two data directories") && plan.contains("Group 1 is recovered"),
        "{plan}"
    );

    let nodes = survivors.map(|(name, id, ports)| machine.spawn(name, id, &ports));
    for node in &nodes {
        node.ready().await;
        for key in ["before", "at-the-copy"] {
            assert_eq!(
                Client::new(node.http).get(&format!("/v1/kv/default/{key}")).await.status,
                200,
                "{key}"
            );
        }
    }
    nodes[0].doctor_reports("the cluster tolerates 1 node").await;
    assert!(nodes[1].put("after").await > version + 1_000_000, "the versions have not jumped");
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
