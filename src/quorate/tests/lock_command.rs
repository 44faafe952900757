//! `quorate lock`: the command runs only while the lock is held.
//!
//! All processes of a command share one output pipe, so the end of that output shows that all have ended.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Client, Cluster, Process, eventually};

const LOCK: &str = "/v1/locks/default/job";
/// A child that prints `survived` unless it is killed.
const CHILD: &str = "(sleep 60; echo survived) &";

struct Job {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Job {
    fn start(endpoint: impl ToString, flags: &[&str], script: &str) -> Self {
        Self::spawn(lock(endpoint).args(flags).args(["--", "sh", "-c", script]))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { output: BufReader::new(process.stdout.take().unwrap()), process }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// Returns the exit code and the rest of the output, once all processes have ended.
    fn end(mut self) -> (Option<i32>, String) {
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        (self.process.wait().unwrap().code(), rest)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn lock(endpoint: impl ToString) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["lock", "job", "--endpoint", &endpoint.to_string()]);
    command
}

async fn assert_free(client: &Client) {
    client.get(LOCK).await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_gets_the_fencing_token_and_signals_and_sets_the_status() {
    let cluster = Cluster::single().await;
    let (client, endpoint) = (cluster.client(0), cluster.servers[0].http);

    let script = "trap 'echo usr1; exit 42' USR1; echo $QUORATE_FENCE; while :; do sleep 0.1; done";
    let mut job = Job::start(endpoint, &[], script);
    let fence = job.line();
    assert_eq!(fence, client.get(LOCK).await.json(200)["fence"].to_string());
    assert_eq!(Job::start(endpoint, &["--wait=0s"], "echo second").end(), (Some(4), String::new()));
    job.signal(Signal::USR1);
    assert_eq!(job.end(), (Some(42), "usr1\n".to_owned()));
    assert_free(client).await;

    for (command, code) in [(&["/missing"][..], 127), (&["/"], 126), (&["sh", "-c", "kill -9 $$"], 137)] {
        assert_eq!(Job::spawn(lock(endpoint).arg("--").args(command)).end().0, Some(code), "{command:?}");
        assert_free(client).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn children_that_the_command_leaves_are_terminated() {
    let cluster = Cluster::single().await;

    // The command ends once its child has installed the handler, which needs a moment for its cleanup.
    let script = "exec 3>&1; { (trap 'sleep 0.2; echo cleaned >&3; exit' TERM; echo; \
                  while :; do sleep 0.1; done) & } | read -r line";
    assert_eq!(Job::start(cluster.servers[0].http, &[], script).end(), (Some(0), "cleaned\n".to_owned()));
    assert_free(cluster.client(0)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_and_its_children_die_with_a_killed_process() {
    let cluster = Cluster::single().await;
    let script = format!("trap '' TERM; {CHILD} kill -TERM 0; echo started; wait");
    let mut job = Job::start(cluster.servers[0].http, &["--ttl=10m"], &script);
    assert_eq!(job.line(), "started");

    job.signal(Signal::KILL);
    assert_eq!(job.end(), (None, String::new()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_of_a_stopped_process_is_killed_when_the_ttl_ends() {
    let cluster = Cluster::single().await;
    let started = Instant::now();
    let mut job = Job::start(cluster.servers[0].http, &["--ttl=6s"], &format!("{CHILD} echo $$; wait"));
    let stat = format!("/proc/{}/stat", job.line());

    // The stopped process cannot reap the command, which therefore remains as a zombie.
    job.signal(Signal::STOP);
    let is_dead = async || std::fs::read_to_string(&stat).unwrap().contains(") Z ").then_some(());
    eventually("the command is killed", is_dead).await;

    // Only a lower bound is checked, because that holds on any machine.
    assert!(started.elapsed() >= Duration::from_secs(5), "it was killed after {:?}", started.elapsed());

    job.signal(Signal::CONT);
    assert_eq!(job.end(), (Some(124), String::new()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_renewals_send_sigterm_and_then_sigkill() {
    let node = Process::start();
    node.ready().await;

    // The command runs for longer than one TTL, which requires renewals.
    let script = "trap 'echo term' TERM; sleep 7; echo started; while :; do sleep 0.1; done";
    let mut job = Job::start(node.http, &["--ttl=6s", "--timeout=2s"], script);
    assert_eq!(job.line(), "started");

    node.signal(Signal::KILL);
    assert_eq!(job.end(), (Some(124), "term\n".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_lock_is_reported_as_lost() {
    let cluster = Cluster::single().await;
    let (client, endpoint) = (cluster.client(0), cluster.servers[0].http);

    // A renewal finds the loss while the command runs.
    let mut job = Job::start(endpoint, &["--ttl=6s"], &format!("{CHILD} echo started; wait"));
    assert_eq!(job.line(), "started");
    client.delete("/v1/kv/default/lock:job").await.json(200);
    assert_eq!(job.end(), (Some(124), String::new()));

    // The release finds the loss, although the command has succeeded.
    let mut job = Job::start(endpoint, &["--ttl=10m"], "echo started; cat");
    assert_eq!(job.line(), "started");
    client.delete("/v1/kv/default/lock:job").await.json(200);
    drop(job.process.stdin.take());
    assert_eq!(job.end(), (Some(124), String::new()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_runs_after_the_release_unless_a_signal_ends_its_wait() {
    let cluster = Cluster::single().await;
    let (client, endpoint) = (cluster.client(0), cluster.servers[0].http);
    client.put(LOCK, r#"{"owner":"other","ttl_ms":600000}"#).await.json(200);
    let await_waiters = async |count: u64| {
        eventually("the waiters are queued", async || {
            let metrics = String::from_utf8(client.get("/metrics").await.body.to_vec()).unwrap();
            let samples = metrics.lines().filter(|line| line.starts_with("quorate_lock_waiters{"));
            let waiters: u64 =
                samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
            (waiters == count).then_some(())
        })
        .await;
    };

    let interrupted = Job::start(endpoint, &[], "echo first");
    await_waiters(1).await;
    let patient = Job::start(endpoint, &[], "echo second");
    await_waiters(2).await;

    interrupted.signal(Signal::TERM);
    assert_eq!(interrupted.end(), (Some(143), String::new()));
    client.delete(&format!("{LOCK}?owner=other")).await.json(200);
    assert_eq!(patient.end(), (Some(0), "second\n".to_owned()));
    cluster.stop().await;
}
