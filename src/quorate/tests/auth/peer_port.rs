//! Tests with real processes that a second `quorate serve` is no way around a cluster's credentials, and that
//! the cluster's own nodes still form it, restart and grow it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use quorate_transport::peer::{Net, Transport, TransportConfig};
use quorate_transport::tls::ca::CertificatePurpose;

use crate::support::machine::{Machine, Node, PRODUCTION, STAGING};
use crate::support::{Certs, Client, Redis, eventually, today};

const ROOT_TOKEN: &str = "the-root-token-of-the-tests-of-the-peer-port";
const TIMEOUT: Duration = Duration::from_secs(10);
const LONE: &[u16] = &[PRODUCTION[0]];

impl Machine {
    fn with_auth() -> Self {
        let mut machine = Self::new();
        let file = machine.directory.path().join("root");
        fs::write(&file, ROOT_TOKEN).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        machine.flags = vec!["--auth=yes".to_owned(), format!("--root-token-file={}", file.display())];
        machine
    }

    fn doctor(&self, node: &Node) -> String {
        node.run(&["doctor", &format!("--token-file={}", self.directory.path().join("root").display())]).1
    }

    /// Starts a node that has none of the cluster's settings, with the first node as its seed.
    fn spawn_outsider(&mut self, id: usize) -> Node {
        let flags = std::mem::take(&mut self.flags);
        let outsider = self.spawn_with("outsider", id, STAGING[0], LONE, &[]);
        self.flags = flags;
        outsider
    }

    /// Returns whether the first node responds to an identity query, which needs the least of all messages.
    async fn first_node_responds(&self) -> bool {
        let config =
            TransportConfig { node: 9, listen: (self.ip, 0).into(), net: Net::Tcp, heartbeat: TIMEOUT };
        let transport = Transport::bind(config).await.unwrap();
        let occupant = transport.occupant(&self.address(PRODUCTION[0]), TIMEOUT).await;
        transport.shutdown().await;
        occupant.is_some()
    }
}

impl Node {
    async fn assert_gets_no_response(&self) {
        self.waits_because("missing: ").await;
    }

    async fn assert_is_not_admitted(&self) {
        let log = self.failure().await;
        for expected in ["needs credentials", "--peer-tls-cert", "--allow-insecure"] {
            assert!(log.contains(expected), "{expected} is not in {log}");
        }
    }
}

#[tokio::test]
async fn lone_node_with_credentials_responds_to_no_peer() {
    for flag in
        [None, Some("--requirepass=secret"), Some("--acl-users=user default on nopass ~public:* +@all")]
    {
        let mut machine = Machine::with_auth();
        if let Some(flag) = flag {
            machine.flags = vec![flag.to_owned()];
        }
        let node = machine.start_all("cluster", LONE).await.remove(0);

        assert!(!machine.first_node_responds().await, "{flag:?}");
        machine.spawn_outsider(2).assert_gets_no_response().await;
        assert!(node.log().contains("closed a connection to the peer port"), "{}", node.log());
    }
}

#[tokio::test]
async fn peer_port_follows_a_password_that_is_set_and_removed_online() {
    let mut machine = Machine::new();
    let node = machine.start_all("cluster", LONE).await.remove(0);
    assert!(machine.first_node_responds().await);

    assert_eq!(Redis::connect(node.resp().await).await.call("CONFIG SET requirepass secret").await, "+OK");
    assert!(!machine.first_node_responds().await);

    drop(node);
    let node = machine.start_all("cluster", LONE).await.remove(0);
    let outsider = machine.spawn_outsider(2);
    outsider.assert_gets_no_response().await;

    let mut redis = Redis::connect(node.resp().await).await;
    assert_eq!(redis.call("AUTH secret").await, "+OK");
    assert_eq!(redis.call_args(&["CONFIG", "SET", "requirepass", ""]).await, "+OK");
    outsider.ready().await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn cluster_with_credentials_forms_and_restarts_but_admits_no_new_node() {
    let mut machine = Machine::with_auth();
    let nodes = machine.start_all("cluster", &PRODUCTION).await;
    machine.spawn_outsider(4).assert_is_not_admitted().await;

    let root = Client::new(nodes[0].http).with_token(ROOT_TOKEN);
    let body = format!(r#"{{"id":4,"http":"{}","peer":"{}"}}"#, machine.address(7081), machine.address(7181));
    root.post("/v1/cluster/nodes", &body).await.not_applied(409, "conflict");

    // The members may even change their addresses.
    drop(nodes);
    let nodes = machine.start_all("cluster", &[PRODUCTION[0], PRODUCTION[2], PRODUCTION[1]]).await;
    let warning = "PROBLEM  peers      clients need credentials, but the peer port has no TLS on nodes 1,2,3";
    eventually("doctor warns", async || machine.doctor(&nodes[0]).contains(warning).then_some(())).await;

    drop(nodes);
    machine.flags.push("--allow-insecure=yes".to_owned());
    let nodes = machine.start_all("cluster", &PRODUCTION).await;
    let all_up = async || Some(machine.doctor(&nodes[0])).filter(|report| report.contains("3/3 nodes up"));
    let report = eventually("all nodes report to doctor", all_up).await;
    assert!(!report.contains("need credentials"), "{report}");
    machine.spawn_with("cluster", 4, STAGING[0], &PRODUCTION, &[]).ready().await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn password_that_another_node_has_just_set_stops_a_new_node() {
    let mut machine = Machine::new();
    let nodes = machine.start_all("cluster", &PRODUCTION).await;
    assert_eq!(
        Redis::connect(nodes[2].resp().await).await.call("CONFIG SET requirepass secret").await,
        "+OK"
    );

    machine.spawn_outsider(4).assert_is_not_admitted().await;
}

#[tokio::test]
async fn lone_node_with_credentials_grows_once_it_has_peer_tls() {
    let mut machine = Machine::with_auth();
    let node = machine.start_all("cluster", LONE).await.remove(0);
    let report = machine.doctor(&node);
    assert!(report.contains("ok       peers      the peer port is closed"), "{report}");
    drop(node);

    let certs = Certs::new();
    certs.issue_for("node", &[machine.ip.to_string()], CertificatePurpose::Node, today());
    for (flag, file) in [("cert", "node.pem"), ("key", "node.key"), ("ca", "ca.pem")] {
        machine.flags.push(format!("--peer-tls-{flag}={}", certs.file(file).display()));
    }
    let _node = machine.start_all("cluster", LONE).await;
    machine.spawn_with("cluster", 2, PRODUCTION[1], LONE, &[]).ready().await;
}

#[tokio::test]
async fn empty_node_with_credentials_bootstraps_only_with_its_own_seeds() {
    let mut machine = Machine::with_auth();
    let seeds = &PRODUCTION[..2];
    let waiting = machine.spawn_with("cluster", 2, seeds[0], seeds, &["--bootstrap-expect=2"]);

    // The lower id makes the outsider the coordinator.
    let flags = std::mem::take(&mut machine.flags);
    let outsider = machine.spawn_with("outsider", 1, STAGING[0], LONE, &["--bootstrap-expect=2"]);
    outsider.waits_because("is not among its --seeds").await;

    machine.flags = flags;
    let _second = machine.spawn_with("cluster", 3, seeds[1], seeds, &["--bootstrap-expect=2"]);
    waiting.ready().await;
    outsider.assert_is_not_admitted().await;
}
