//! A node in a subprocess with authentication enabled, for tests that read its log, kill and restart it, or
//! run the CLI against it.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use tempfile::TempDir;

use super::settings::data_groups;
use super::{Client, HttpResponse, configure_process, eventually};

/// A running single-node cluster. The process is killed on drop.
pub(crate) struct AuthProcess {
    pub(crate) resp: SocketAddr,
    pub(crate) http: SocketAddr,
    filter: &'static str,
    /// The value of `--peer`.
    peer: &'static str,
    child: Child,
    dir: TempDir,
}

impl AuthProcess {
    /// Its root token.
    pub(crate) const ROOT: &str = "root-secret-0123456789-0123456789-0123456789";

    /// Starts a node with this log filter and waits until it is ready.
    pub(crate) async fn start(filter: &'static str) -> Self {
        Self::start_in(quorate_test_dir::tempdir().unwrap(), filter, "127.0.0.1:0").await
    }

    /// Starts a node on the existing data directory `data` in `dir`. With a peer port, the node would dial
    /// its recorded address to check that it is not a copy, and that address may belong to anything by now.
    pub(crate) async fn start_without_peers(dir: TempDir) -> Self {
        Self::start_in(dir, "info", "none").await
    }

    async fn start_in(dir: TempDir, filter: &'static str, peer: &'static str) -> Self {
        let root = dir.path().join("root");
        fs::write(&root, Self::ROOT).unwrap();
        fs::set_permissions(&root, PermissionsExt::from_mode(0o600)).unwrap();
        let child = spawn(dir.path(), filter, peer);
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut node = Self { resp: nowhere, http: nowhere, filter, peer, child, dir };
        node.wait_until_ready().await;
        node
    }

    /// Kills the node with `kill -9` and restarts it on the same data directory.
    pub(crate) async fn kill_and_start(&mut self) {
        self.kill();
        self.child = spawn(self.dir.path(), self.filter, self.peer);
        self.wait_until_ready().await;
    }

    /// Returns everything logged since the last start.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("log")).unwrap()).into_owned()
    }

    /// Sends an HTTP request, with an optional token.
    pub(crate) async fn call(
        &self,
        token: Option<&str>,
        method: &str,
        path: &str,
        body: &str,
    ) -> HttpResponse {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let headers: Vec<(&str, &str)> = bearer.iter().map(|b| ("authorization", b.as_str())).collect();
        Client::new(self.http).send(method, path, &headers, body.to_owned()).await
    }

    /// Runs the CLI with the root token and asserts that it succeeds.
    pub(crate) fn cli(&self, arguments: &[&str]) -> Output {
        let output = self.command(arguments).env("QUORATE_TOKEN_FILE", self.root()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output
    }

    /// Runs the CLI without a token.
    pub(crate) fn cli_without_token(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["--endpoint", &self.http.to_string()]).args(arguments);
        command
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Reads the listen addresses from the log and waits until the node is ready.
    async fn wait_until_ready(&mut self) {
        self.http = self.address("serving", "http").await;
        self.resp = self.address("serving the Redis protocol", "resp").await;
        let ready = async || (self.call(None, "GET", "/readyz", "").await.status == 200).then_some(());
        eventually("the node is ready", ready).await;
    }

    /// Waits for a log message and returns the address in its `field`.
    async fn address(&self, message: &str, field: &str) -> SocketAddr {
        eventually("the node listens", async || {
            let log = self.log();
            let mut lines =
                log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
            let line = lines.find(|line| line["fields"]["message"] == message)?;
            line["fields"][field].as_str()?.parse().ok()
        })
        .await
    }
}

impl Drop for AuthProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

fn spawn(dir: &Path, filter: &str, peer: &str) -> Child {
    let log = fs::File::create(dir.join("log")).unwrap();
    let any = "127.0.0.1:0";
    configure_process(&mut Command::new(env!("CARGO_BIN_EXE_quorate")))
        .args(["serve", "--id=1", "--bootstrap-expect=1", "--log-format=json"])
        .arg(format!("--groups={}", data_groups()))
        .args(["--resp-cluster=none", "--auth=yes", "--log", filter])
        .args(["--http", any, "--peer", peer, "--resp", any])
        .args([Path::new("--root-token-file"), &dir.join("root")])
        .args([Path::new("--data-dir"), &dir.join("data")])
        .stderr(Stdio::from(log))
        .spawn()
        .unwrap()
}
