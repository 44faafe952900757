//! A node in a subprocess, for tests that inspect its memory or log, or send it signals.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, mpsc};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::settings::data_groups;
use super::{Client, configure_process, eventually};

/// How much of each node's log a failed test prints.
const SHOWN_LOG_LINES_MAX: usize = 12;

/// A running node; killed when this is dropped.
pub(crate) struct Process {
    pub(crate) http: SocketAddr,
    pub(crate) resp: SocketAddr,
    child: Child,
    command: Command,
    log: Log,
    pub(crate) data_dir: TempDir,
}

/// The lines of a log so far.
type Log = Arc<Mutex<Vec<Value>>>;

impl Process {
    /// Starts a single-node cluster and waits until it listens.
    pub(crate) fn start() -> Self {
        Self::start_with::<&str>(&[])
    }

    /// Like `start`, with additional flags.
    pub(crate) fn start_with<S: AsRef<str>>(flags: &[S]) -> Self {
        let groups = format!("--groups={}", data_groups());
        let own = [groups.as_str()].into_iter();
        Self::run(&own.chain(flags.iter().map(AsRef::as_ref)).collect::<Vec<_>>())
    }

    /// Starts another node of its cluster, and waits until it is ready.
    pub(crate) async fn join(&self, id: u64, flags: &[&str]) -> Self {
        let nodes = Client::new(self.http).get("/v1/cluster/nodes").await.json(200);
        let id = format!("--id={id}");
        let seed = nodes["nodes"][0]["peer"].as_str().unwrap().to_owned();
        let joined = Self::run(&[&[id.as_str(), "--seeds", &seed], flags].concat());
        joined.ready().await;
        joined
    }

    /// Starts a node that has only its addresses and these flags.
    pub(crate) fn run(flags: &[&str]) -> Self {
        let any = "127.0.0.1:0";
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command
            .args(["serve", "--resp-cluster=none", "--http", any, "--peer", any, "--resp", any])
            .args(flags);
        Self::spawn(command)
    }

    /// Runs a command that ends with `quorate serve` and its addresses.
    pub(crate) fn spawn(mut command: Command) -> Self {
        let dir = quorate_test_dir::tempdir().unwrap();
        let mut child = configure_process(&mut command)
            .args(["--log-format=json", "--data-dir"])
            .arg(dir.path())
            .env_remove("QUORATE_LOG")
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = Log::default();
        let (resp, http) = listen_addresses(child.stderr.take().unwrap(), log.clone());
        Self { http, resp, child, command, log, data_dir: dir }
    }

    /// Kills the process, which must still be running, and starts it again with the same flags and data.
    pub(crate) fn restart(&mut self) {
        self.kill();
        self.start_again();
    }

    /// Kills the process, which must still be running.
    pub(crate) fn kill(&mut self) {
        assert_eq!(self.child.try_wait().unwrap(), None, "the node has exited: {:?}", self.log().last());
        self.child.kill().unwrap();
    }

    /// Starts the process again with the same flags and data, once it has exited.
    pub(crate) fn start_again(&mut self) {
        self.child.wait().unwrap();
        self.child = self.command.spawn().unwrap();
        (self.resp, self.http) = listen_addresses(self.child.stderr.take().unwrap(), self.log.clone());
    }

    /// Like [`Self::start_again`], for a node that exits before it listens.
    pub(crate) fn run_again_until_exit(&mut self) -> std::process::Output {
        self.child.wait().unwrap();
        self.command.output().unwrap()
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Waits until the node is ready, and returns an HTTP client for it.
    pub(crate) async fn ready(&self) -> Client {
        let client = Client::new(self.http);
        eventually("the node is ready", async || (client.get("/readyz").await.status == 200).then_some(()))
            .await;
        client
    }

    /// Sends it a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Returns the resident set size, in bytes.
    pub(crate) fn resident_bytes(&self) -> usize {
        self.status_bytes("VmRSS:")
    }

    /// Returns the largest resident size so far, in bytes.
    pub(crate) fn peak_resident_bytes(&self) -> usize {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        line.split_whitespace().next().unwrap().parse::<usize>().unwrap() * 1024
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Waits until the process exits.
    pub(crate) async fn exited(&mut self) -> ExitStatus {
        let child = Mutex::new(&mut self.child);
        eventually("the process ends", async || child.lock().unwrap().try_wait().unwrap()).await
    }

    /// Waits for a log line whose message contains `message`, and returns it.
    pub(crate) async fn wait_for_log(&self, message: &str) -> Value {
        let is_match =
            |line: &&Value| line["fields"]["message"].as_str().is_some_and(|m| m.contains(message));
        eventually(message, async || self.log.lock().unwrap().iter().find(is_match).cloned()).await
    }

    /// Every line of its log so far.
    pub(crate) fn log(&self) -> Vec<Value> {
        self.log.lock().unwrap().clone()
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the test runner shows this output with the failure")]
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();

        // The assertion of a failed test rarely shows what the node has done.
        if std::thread::panicking()
            && let Ok(log) = self.log.lock()
        {
            eprintln!("the end of the log of the node at {}:", self.http);
            for line in &log[log.len().saturating_sub(SHOWN_LOG_LINES_MAX)..] {
                eprintln!("{} {} {}", line["timestamp"], line["level"], line["fields"]);
            }
        }
    }
}

/// Collects the log in the background, and returns the RESP and HTTP addresses that it reports.
fn listen_addresses(stderr: ChildStderr, log: Log) -> (SocketAddr, SocketAddr) {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stderr).lines().map_while(Result::ok) {
            let line: Value = serde_json::from_str(&line).unwrap_or_default();
            for name in ["resp", "http"] {
                let addr: Option<SocketAddr> =
                    line["fields"][name].as_str().and_then(|addr| addr.parse().ok());
                // The receiver is dropped once both addresses are known.
                addr.map(|addr| sender.send((name, addr)));
            }
            log.lock().unwrap().push(line);
        }
    });
    let next = |field| receiver.iter().find_map(|(name, addr)| (name == field).then_some(addr)).unwrap();
    (next("resp"), next("http"))
}
