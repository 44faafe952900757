//! Tests with real processes that the members tell a node that has moved from the directory that it has left
//! behind, and that they never refuse a node which has no copy.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::machine::{ELSEWHERE, Machine, Node, PRODUCTION, STAGING};
use crate::support::{Client, eventually};

impl Machine {
    /// Moves the stopped node 1 to the directory `moved` at `port`, and waits until it and `witnesses` have
    /// stored the move.
    async fn move_node_1(&self, port: u16, seeds: &[u16], witnesses: &[usize]) -> Node {
        self.copy_original("moved", 1);
        let moved = self.spawn_with("moved", 1, port, seeds, &[]);
        self.await_recorded("moved", 1, port).await;
        for &witness in witnesses {
            eventually("the witness stores the move", async || {
                (self.identity("original", witness)["peer_moves"]["1"] == 1).then_some(())
            })
            .await;
        }
        moved
    }

    /// Changes the identity file of a stopped node.
    fn edit_identity(&self, name: &str, id: usize, edit: impl FnOnce(&mut Value)) {
        let mut identity = self.identity(name, id);
        edit(&mut identity);
        fs::write(self.data(name, id).join("node.json"), identity.to_string()).unwrap();
    }
}

impl Node {
    async fn has(&self, key: &str) -> bool {
        Client::new(self.http).get(&format!("/v1/kv/default/{key}")).await.status == 200
    }
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn old_machine_at_a_new_address_forms_no_quorum_with_a_lagging_member() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("original", &PRODUCTION).await;
    drop(nodes.remove(0));
    let moved = machine.move_node_1(STAGING[0], &PRODUCTION, &[2, 3]).await;
    drop(nodes.pop());
    moved.ready().await;
    moved.put("acknowledged").await;
    drop((moved, nodes));

    let third = machine.spawn("original", 3, &PRODUCTION);
    machine.spawn("original", 1, &ELSEWHERE).assert_stops_as_copy().await;

    let real = machine.spawn("moved", 1, &STAGING);
    real.ready().await;
    third.ready().await;
    assert!(third.has("acknowledged").await);
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn override_admits_an_old_directory_at_a_new_address_but_displaces_no_running_node() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("original", &PRODUCTION).await;
    drop(nodes.remove(0));
    machine.copy_original("old", 1);
    let moved = machine.move_node_1(STAGING[0], &PRODUCTION, &[2, 3]).await;
    nodes[0].doctor_reports("3/3 nodes up").await;
    nodes[1].doctor_reports("3/3 nodes up").await;

    // At its recorded address, this directory makes no search, so only the members can stop it.
    machine.spawn("original", 1, &PRODUCTION).assert_stops_as_copy().await;
    machine.replace_original("original", 1);
    machine.spawn("original", 1, &PRODUCTION).assert_stops_as_copy().await;
    moved.put("still-serving").await;

    drop(moved);
    machine.spawn("old", 1, &ELSEWHERE).assert_stops_as_copy().await;
    machine.replace_original("old", 1);
    let successor = machine.spawn("old", 1, &ELSEWHERE);
    machine.await_recorded("old", 1, ELSEWHERE[0]).await;
    machine.spawn("moved", 1, &STAGING).assert_stops_as_copy().await;
    assert!(successor.is_running());
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn member_that_has_missed_a_move_drops_the_stray_for_the_real_node() {
    const PORTS: [u16; 5] = [7171, 7172, 7173, 7174, 7175];
    const MOVED: [u16; 4] = [7181, 7182, 7183, 7184];

    // The old machine boots at its own address, and at a new one.
    for stray_port in [PORTS[0], ELSEWHERE[0]] {
        let machine = Machine::new();
        let mut nodes = machine.start_all("original", &PORTS).await;
        drop((nodes.pop(), nodes.remove(0)));
        drop((machine.move_node_1(MOVED[0], &PORTS, &[2, 3, 4]).await, nodes));

        let fifth = machine.spawn("original", 5, &PORTS);
        let stray = machine.spawn_with("original", 1, stray_port, &PORTS[4..], &[]);
        let is_connected = async || stray.log().contains("connected to peer").then_some(());
        eventually("the stray connects to node 5", is_connected).await;

        let real = machine.spawn_with("moved", 1, MOVED[0], &PORTS[4..], &[]);
        stray.assert_stops_as_copy().await;

        let others = [2, 3, 4].map(|id| machine.spawn("original", id, &PORTS));
        for node in others.iter().chain([&real, &fifth]) {
            node.ready().await;
        }
        fifth.doctor_reports("5/5 nodes up").await;
    }
}

/// A generator of random numbers that a seed determines.
struct Choices(DefaultHasher);

impl Choices {
    fn below(&mut self, limit: usize) -> usize {
        limit.hash(&mut self.0);
        (self.0.finish() % limit as u64) as usize
    }
}

/// A cluster of three nodes that change their addresses, and never have a copy.
struct MovingCluster {
    machine: Machine,
    choices: Choices,
    ports: [u16; 3],
    nodes: [Option<Node>; 3],
}

impl MovingCluster {
    const NAME: &str = "original";

    fn start(&mut self, index: usize) {
        self.nodes[index] = Some(self.machine.spawn(Self::NAME, index + 1, &self.ports));
    }

    /// Starts the stopped nodes, beginning with a random one.
    fn start_stopped(&mut self) {
        let first = self.choices.below(3);
        for index in (first..first + 3).map(|index| index % 3) {
            if self.nodes[index].is_none() {
                self.start(index);
            }
        }
    }

    /// Stops a node, with SIGKILL or sometimes with SIGTERM.
    async fn stop(&mut self, index: usize) {
        let Some(node) = self.nodes[index].take() else { return };
        assert!(node.is_running(), "{}", node.log());
        if self.choices.below(4) == 0 {
            node.stop().await;
        }
    }

    async fn stop_all(&mut self) {
        for index in 0..3 {
            self.stop(index).await;
        }
    }

    /// Gives a stopped node an address that no node has now. Any of them may have had it before.
    fn relocate(&mut self, index: usize) {
        let free: Vec<u16> = (7171..7178).filter(|port| !self.ports.contains(port)).collect();
        self.ports[index] = free[self.choices.below(free.len())];
    }

    fn address_of(&self, index: usize) -> Value {
        self.machine.identity(Self::NAME, index + 1)["address"].clone()
    }

    /// Starts a stopped node at a new address, and kills it at a random moment after it has stored the move.
    async fn crash_while_moving(&mut self, index: usize) {
        self.relocate(index);
        self.start(index);
        let new = self.machine.address(self.ports[index]);
        eventually("the node stores its move", async || {
            let address = self.address_of(index);
            (address["pending"] == new || address["recorded"] == new).then_some(())
        })
        .await;

        // The delay only varies the moment of the crash. Every moment must be harmless.
        tokio::time::sleep(Duration::from_millis(self.choices.below(100) as u64)).await;
        let node = self.nodes[index].take().unwrap();
        assert!(node.is_running(), "{}", node.log());
    }

    /// Moves a stopped node, and leaves it as if it had crashed just after the cluster accepted the move.
    async fn crash_before_recording(&mut self, index: usize) {
        let before = self.address_of(index);
        self.relocate(index);
        self.start(index);
        self.machine.await_recorded(Self::NAME, index + 1, self.ports[index]).await;
        self.nodes[index] = None;

        let mut address = before;
        let after = self.address_of(index);
        address["pending"] = after["recorded"].clone();
        address["pending_move_id"] = after["recorded_move_id"].clone();
        self.machine.edit_identity(Self::NAME, index + 1, |identity| identity["address"] = address);
    }

    /// Makes one random change, and returns its name. It leaves some nodes stopped.
    async fn change(&mut self) -> &'static str {
        let index = self.choices.below(3);
        let next = (index + 1) % 3;
        let earlier_port = self.ports[index];
        self.stop(index).await;

        let name = match self.choices.below(9) {
            0 => return "restart of a node",
            1 => {
                self.stop_all().await;
                return "restart of the cluster";
            }
            2 => {
                self.relocate(index);
                return "move of a node";
            }
            3 => {
                self.stop(next).await;
                self.ports.swap(index, next);
                return "swap of two nodes";
            }
            4 => {
                self.stop_all().await;
                self.ports.rotate_left(1);
                return "swap of all nodes";
            }
            5 => {
                self.stop_all().await;
                for index in 0..3 {
                    self.relocate(index);
                }
                return "move of the cluster";
            }
            6 => {
                self.crash_while_moving(index).await;
                "crash during a move"
            }
            7 => {
                self.stop_all().await;
                self.crash_while_moving(index).await;
                self.relocate(next);
                "crash during a move without a quorum"
            }
            _ => {
                self.crash_before_recording(index).await;
                "crash after an accepted move"
            }
        };

        // The crashed node returns at its new address, at yet another, or at its earlier one if that is free.
        match self.choices.below(3) {
            0 => self.relocate(index),
            1 if !self.ports.contains(&earlier_port) => self.ports[index] = earlier_port,
            _ => {}
        }
        name
    }

    /// Waits until each node serves, and has recorded its address.
    async fn settle(&self) -> Vec<&Node> {
        let nodes: Vec<&Node> = self.nodes.iter().flatten().collect();
        for (index, node) in nodes.iter().enumerate() {
            node.ready().await;
            let expected = json!([self.machine.address(self.ports[index]), null]);
            eventually("the node records its address", async || {
                assert!(node.is_running(), "{}", node.log());
                let address = self.address_of(index);
                (json!([address["recorded"], address["pending"]]) == expected).then_some(())
            })
            .await;
        }
        nodes
    }
}

/// `MOVES_SEED` selects other changes.
#[tokio::test]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn hundred_restarts_swaps_and_moves_raise_no_false_refusal() {
    const CHANGES: usize = 100;

    let seed: u64 = std::env::var("MOVES_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut choices = Choices(DefaultHasher::new());
    seed.hash(&mut choices.0);
    let mut cluster =
        MovingCluster { machine: Machine::new(), choices, ports: PRODUCTION, nodes: [None, None, None] };
    cluster.start_stopped();
    cluster.settle().await;

    for number in 0..CHANGES {
        let change = cluster.change().await;
        println!("MOVES_SEED={seed}, change {number}: {change}, to the ports {:?}", cluster.ports);
        cluster.start_stopped();

        // A node can be ready before it knows the latest leader.
        let client = Client::new(cluster.settle().await[number % 3].http);
        let path = format!("/v1/kv/default/key-{number}");
        let write = async || (client.put(&path, r#"{"value":"v"}"#).await.status < 300).then_some(());
        eventually("the cluster accepts a write", write).await;
    }

    for node in cluster.settle().await {
        node.doctor_reports("3/3 nodes up").await;
        for number in 0..CHANGES {
            assert!(node.has(&format!("key-{number}")).await, "key-{number} is lost");
        }
    }
}
