//! A node rejects the credentials that its configuration has lost, and the cluster keeps them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use quorate_api::base64::{BASE64, Engine as _};
use tempfile::TempDir;

use crate::support::{AuthCluster, Client, Process, Redis, eventually};

/// A node whose configuration file and ACL file change between its starts.
struct ConfiguredNode {
    process: Process,
    dir: TempDir,
}

impl ConfiguredNode {
    async fn start(settings: &str, users: &str) -> Self {
        Self::start_with(settings, users, &[]).await
    }

    async fn start_with(settings: &str, users: &str, flags: &[&str]) -> Self {
        let dir = quorate_test_dir::tempdir().unwrap();
        let [config, acl, root] = ["config", "acl", "root"].map(|name| dir.path().join(name));
        for (path, text) in [(&config, settings), (&acl, users), (&root, AuthCluster::root())] {
            fs::write(path, text).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }

        let [config, acl, root] = [&config, &acl, &root].map(|path| path.to_str().unwrap());
        let files = ["--config", config, "--acl-file", acl, "--root-token-file", root];
        let node = Self { process: Process::run(&[&files, flags].concat()), dir };
        node.process.ready().await;
        node
    }

    /// Starts the node `id`, which joins through this one. That must have been restarted once.
    async fn join(&self, id: usize, settings: &str, users: &str) -> Self {
        let seed = self.peer_address().await;
        Self::start_with(settings, users, &["--allow-insecure", &format!("--id={id}"), "--seeds", &seed])
            .await
    }

    /// Returns the peer address after a restart, which has chosen another port.
    async fn peer_address(&self) -> String {
        let line = self.process.wait_for_log("this node's address has changed").await;
        line["fields"]["address"].as_str().unwrap().to_owned()
    }

    fn write_users(&self, users: &str) {
        fs::write(self.dir.path().join("acl"), users).unwrap();
    }

    async fn restart(&mut self, settings: &str, users: &str) {
        fs::write(self.dir.path().join("config"), settings).unwrap();
        self.write_users(users);
        self.process.restart();
        self.process.ready().await;
    }

    async fn as_root(&self, command: &str) -> String {
        let mut redis = Redis::connect(self.process.resp).await;
        assert_eq!(redis.call(&format!("AUTH {}", AuthCluster::root())).await, "+OK");
        redis.call(command).await
    }

    /// Returns whether the node accepts a login. The Redis port and HTTP must agree.
    async fn accepts(&self, user: &str, password: &str) -> bool {
        let reply = eventually("the node has confirmed its users", async || {
            let reply =
                Redis::connect(self.process.resp).await.call(&format!("AUTH {user} {password}")).await;
            (!reply.starts_with("-LOADING")).then_some(reply)
        })
        .await;
        assert!(reply == "+OK" || reply.starts_with("-WRONGPASS"), "{reply}");

        let basic = format!("Basic {}", BASE64.encode(format!("{user}:{password}")));
        let client = Client::new(self.process.http);
        let status =
            client.send("GET", "/v1/topology", &[("authorization", &basic)], String::new()).await.status;
        assert_eq!(status, if reply == "+OK" { 200 } else { 401 }, "{user} {password}");
        reply == "+OK"
    }

    async fn assert_closed(&self) {
        assert!(Redis::connect(self.process.resp).await.call("PING").await.starts_with("-NOAUTH"));
        assert_eq!(Client::new(self.process.http).get("/v1/topology").await.status, 401);
    }
}

const PASSWORD: &str = "requirepass = 'old'";
const APP: &str = "user app on >secret ~* +@all\n";

#[tokio::test(flavor = "multi_thread")]
async fn password_is_rejected_until_it_returns() {
    let mut node = ConfiguredNode::start(PASSWORD, "").await;
    assert!(node.accepts("default", "old").await);

    // The stored user now differs from the configured one, and has a password that was never configured.
    assert_eq!(node.as_root("ACL SETUSER default -keys >online").await, "+OK");
    let stored = node.as_root("ACL LIST").await;

    for settings in ["auth = true", "", PASSWORD] {
        node.restart(settings, "").await;
        assert_eq!(node.accepts("default", "old").await, settings == PASSWORD, "{settings}");
        assert!(node.accepts("default", "online").await);
        node.assert_closed().await;
        assert_eq!(node.as_root("ACL LIST").await, stored);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn last_users_of_the_acl_file_are_rejected_until_they_return() {
    let users = format!("{APP}user guest on nopass\nuser default on >old\n");
    let logins = [("app", "secret"), ("guest", "any"), ("default", "old")];
    let mut node = ConfiguredNode::start("", &users).await;
    assert!(node.accepts("app", "secret").await);

    // Neither saving the users nor a further start brings them back.
    node.restart("", "").await;
    assert_eq!(node.as_root("ACL SAVE").await, "+OK");
    node.restart("", &fs::read_to_string(node.dir.path().join("acl")).unwrap()).await;
    for (user, password) in logins {
        assert!(!node.accepts(user, password).await, "{user}");
    }
    assert_eq!(node.as_root("ACL USERS").await, r#"["app", "default", "guest"]"#);
    node.process.wait_for_log("this node rejects the credentials").await;

    node.write_users(&users);
    assert_eq!(node.as_root("ACL LOAD").await, "+OK");
    for (user, password) in logins {
        assert!(node.accepts(user, password).await, "{user}");
    }

    // Loading an empty file deletes the other users, but does not open `default`.
    node.write_users("");
    assert_eq!(node.as_root("ACL LOAD").await, "+OK");
    assert!(!node.accepts("default", "old").await);
    node.assert_closed().await;

    // The cluster has revoked this password, so an administrator can grant it again.
    assert_eq!(node.as_root("ACL SETUSER app on >secret").await, "+OK");
    assert!(node.accepts("app", "secret").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn user_that_entered_the_file_after_the_start_can_be_lost_too() {
    let mut node = ConfiguredNode::start("", "").await;
    node.write_users(APP);
    assert_eq!(node.as_root("ACL LOAD").await, "+OK");
    node.restart("", "").await;
    assert!(!node.accepts("app", "secret").await);

    for command in ["ACL SETUSER saved on >x", "ACL SAVE", "ACL SETUSER unsaved on >x"] {
        assert_eq!(node.as_root(command).await, "+OK");
    }
    node.restart("", "").await;
    assert!(!node.accepts("saved", "x").await);
    assert!(node.accepts("unsaved", "x").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_with_only_fingerprints_has_lost_credentials_too() {
    let mut node = ConfiguredNode::start(PASSWORD, "").await;
    let identity = node.process.data_dir.path().join("node.json");
    let has_fingerprint =
        async || fs::read_to_string(&identity).unwrap().contains(r#""default""#).then_some(());
    eventually("the node has recorded its configuration", has_fingerprint).await;

    fs::remove_file(node.process.data_dir.path().join("configured-credentials")).unwrap();
    node.restart("auth = true", "").await;
    assert!(!node.accepts("default", "old").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_user_stays_off_when_its_namespaces_get_other_numbers() {
    // An older build recorded only the last name of the rule.
    let users = "user app on >secret ~* +@all db=first,second\n";
    let mut node = ConfiguredNode::start("", &users.replace("first,", "")).await;
    assert!(node.accepts("app", "secret").await);
    assert_eq!(node.as_root("ACL SETUSER app off").await, "+OK");

    for created in ["second", "first", "third"] {
        node.restart("", users).await;
        assert!(!node.accepts("app", "secret").await, "before {created} is created");

        let bearer = format!("Bearer {}", AuthCluster::root());
        let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
        let path = format!("/v1/namespaces/{created}");
        Client::new(node.process.http).send("PATCH", &path, &headers, "{}".to_owned()).await.json(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn new_node_rejects_the_credentials_that_its_seed_has_lost() {
    const AUTH: &str = "auth = true";
    let mut first = ConfiguredNode::start_with(PASSWORD, APP, &["--allow-insecure"]).await;
    assert!(first.accepts("default", "old").await);
    assert_eq!(first.as_root("ACL SETUSER default >online").await, "+OK");
    first.restart(AUTH, "").await;

    let mut second = first.join(2, AUTH, "").await;
    for is_restarted in [false, true] {
        if is_restarted {
            second.restart(AUTH, "").await;
        }
        assert!(second.accepts("default", "online").await);
        assert!(!second.accepts("default", "old").await);
        assert!(!second.accepts("app", "secret").await);
    }

    // The loss outlives the nodes that had the credentials, except where the configuration has them again.
    let third = second.join(3, AUTH, APP).await;
    assert!(!third.accepts("default", "old").await);
    assert!(third.accepts("app", "secret").await);
}
