//! `quorate lock`: the command runs only while the lock is held.
//!
//! All processes of a command share one output pipe, so the end of that output shows that all have ended.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::support::{Client, Cluster, Process, eventually};

const LOCK: &str = "/v1/locks/default/job";
/// A child that prints `survived` unless it is killed.
const CHILD: &str = "(sleep 60; echo survived) &";
/// Starts children that leave the command's process group, each in another way. Each runs `$0`, which prints
/// a line when it is ready.
const ESCAPES: &str = r#"timeout 100 sh -c "$0" & bash -c 'set -m; sh -c "$0" & wait' "$0" &
    setsid sh -c "$0" & (setsid nohup sh -c "$0" &); wait"#;
const ESCAPES_COUNT: usize = 4;

struct Job {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Job {
    fn start(endpoint: impl ToString, flags: &[&str], script: &str) -> Self {
        Self::spawn(lock(endpoint).args(flags).args(["--", "sh", "-c", script]))
    }

    /// Starts [`ESCAPES`] with children that only SIGKILL ends. Returns the id of the command's parent too.
    fn start_escapes(endpoint: impl ToString, flags: &[&str]) -> (Self, Pid) {
        let script = format!("echo $PPID; {ESCAPES}");
        let child = "trap '' TERM; echo started; sleep 60; echo survived";
        let mut job = Self::spawn(lock(endpoint).args(flags).args(["--", "sh", "-c", &script, child]));

        let parent = job.pid();
        for _ in 0..ESCAPES_COUNT {
            assert_eq!(job.line(), "started");
        }
        (job, parent)
    }

    fn spawn(command: &mut Command) -> Self {
        command.process_group(0);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { output: BufReader::new(process.stdout.take().unwrap()), process }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn pid(&mut self) -> Pid {
        Pid::from_raw(self.line().parse().unwrap()).unwrap()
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
    // Tests that run under `nohup` or in the background would pass on ignored signals.
    let mut command = Command::new("env");
    command.args(["--default-signal", env!("CARGO_BIN_EXE_quorate")]);
    command.args(["lock", "job", "--endpoint", &endpoint.to_string()]);
    command
}

async fn delete_lock(client: &Client) {
    client.delete("/v1/kv/default/lock:job").await.json(200);
}

async fn remaining_ms(client: &Client) -> u64 {
    client.get(LOCK).await.json(200)["expires_in_ms"].as_u64().unwrap()
}

/// Returns the state of a process, such as `T` if it is stopped, or `None` once it has been reaped.
fn state(process: Pid) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.as_raw_pid())).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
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
    let mut job = Job::start(
        cluster.servers[0].http,
        &["--ttl=6s"],
        &format!("setsid sh -c '{CHILD} echo $0; wait' $$"),
    );
    let command = job.pid();

    job.signal(Signal::STOP);
    let is_dead = async || state(command).is_none().then_some(());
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
    delete_lock(client).await;
    assert_eq!(job.end(), (Some(124), String::new()));

    // The release finds the loss, although the command has succeeded.
    let mut job = Job::start(endpoint, &["--ttl=10m"], "echo started; cat");
    assert_eq!(job.line(), "started");
    delete_lock(client).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn descendants_in_other_groups_and_sessions_die_when_the_lock_is_lost() {
    let cluster = Cluster::single().await;
    let (job, _) = Job::start_escapes(cluster.servers[0].http, &["--ttl=6s"]);

    delete_lock(cluster.client(0)).await;
    assert_eq!(job.end(), (Some(124), String::new()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn descendants_in_other_groups_and_sessions_die_with_either_process() {
    let cluster = Cluster::single().await;
    let (client, endpoint) = (cluster.client(0), cluster.servers[0].http);

    let (job, _) = Job::start_escapes(endpoint, &["--ttl=10m"]);
    kill_process_group(Pid::from_child(&job.process), Signal::KILL).unwrap();
    assert_eq!(job.end(), (None, String::new()));
    delete_lock(client).await;

    let (job, watchdog) = Job::start_escapes(endpoint, &["--ttl=10m"]);
    kill_process(watchdog, Signal::KILL).unwrap();
    assert_eq!(job.end(), (Some(1), String::new()));
    assert_free(client).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_that_keeps_starting_sessions_is_killed() {
    let cluster = Cluster::single().await;
    let script = "i=0; while [ $((i += 1)) -lt 500 ]; do setsid sh -c 'sleep 60; echo survived' & \
                  [ $i = 20 ] && echo started; done; wait";
    let command = ["--ttl=10m", "--", "timeout", "100", "sh", "-c", script];
    let mut job = Job::spawn(lock(cluster.servers[0].http).args(command));
    assert_eq!(job.line(), "started");

    job.signal(Signal::KILL);
    assert_eq!(job.end(), (None, String::new()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signal_reaches_each_descendant_once_even_if_it_is_stopped() {
    let cluster = Cluster::single().await;
    let endpoint = cluster.servers[0].http;

    // A shell's background job ignores SIGINT and SIGQUIT, unless it has job control or `setsid -f` forks it.
    let script = r#"setsid -f sh -c "$0"; bash -c 'set -m; sh -c "$0" & exec sleep 60' "$0""#;
    for (signal, name) in
        [(Signal::HUP, "HUP"), (Signal::INT, "INT"), (Signal::QUIT, "QUIT"), (Signal::TERM, "TERM")]
    {
        let child = format!(
            "trap : TERM; trap 'echo {name}' {name}; sh -c 'echo $PPID; exec sleep 60'; sleep 0.3; exit"
        );
        let mut command = lock(endpoint);
        command.args(["--ttl=10m", "--", "sh", "-c", &format!("ulimit -c 0; {script}"), &child]);
        let mut job = Job::spawn(&mut command);

        let [stopped, _] = [job.pid(), job.pid()];
        kill_process(stopped, Signal::STOP).unwrap();
        eventually("the child is stopped", async || (state(stopped) == Some('T')).then_some(())).await;

        job.signal(signal);
        assert_eq!(job.end(), (Some(128 + signal.as_raw()), format!("{name}\n{name}\n")));
        assert_free(cluster.client(0)).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_daemons_and_earlier_children_outlive_a_normal_exit() {
    let cluster = Cluster::single().await;

    // The other child ignores SIGTERM, so it is killed at the deadline, which must spare the daemon too.
    let script = r#"setsid -f sh -c 'echo started; exec cat'
        trap '' TERM; bash -c 'set -m; (sleep 60; echo survived) &'"#;
    let outer = r#"sleep 60 >/dev/null & echo $!; exec "$@""#;
    let inner = lock(cluster.servers[0].http);
    let mut command = Command::new("sh");
    command.args(["-c", outer, "sh"]).arg(inner.get_program()).args(inner.get_args());
    let mut job = Job::spawn(command.args(["--ttl=3s", "--", "sh", "-c", script]));
    let earlier = job.pid();
    assert_eq!(job.line(), "started");

    let mut input = job.process.stdin.take().unwrap();
    assert_eq!(job.process.wait().unwrap().code(), Some(0));
    assert_eq!(state(earlier), Some('S'));
    kill_process(earlier, Signal::KILL).unwrap();

    input.write_all(b"daemon\n").unwrap();
    drop(input);
    assert_eq!(job.end(), (Some(0), "daemon\n".to_owned()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orphans_are_reaped_and_do_not_set_the_status() {
    let cluster = Cluster::single().await;
    let script = "(sh -c 'echo $$; exit 9' &); cat; exit 3";
    let mut job = Job::spawn(lock(cluster.servers[0].http).args(["--", "setsid", "sh", "-c", script]));
    let orphan = job.pid();
    eventually("the orphan is reaped", async || state(orphan).is_none().then_some(())).await;

    drop(job.process.stdin.take());
    assert_eq!(job.end(), (Some(3), String::new()));
    assert_eq!(Job::start(cluster.servers[0].http, &[], "kill -9 0").end().0, Some(137));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hold_outlasts_the_command_and_the_process() {
    let cluster = Cluster::single().await;
    let (client, endpoint) = (cluster.client(0), cluster.servers[0].http);
    let flags = ["--hold-at-least=10m", "--ttl=6s"];
    let assert_held = async || {
        assert!((480_000..=600_000).contains(&remaining_ms(client).await));
        assert_eq!(Job::start(endpoint, &flags, "echo second").end(), (Some(4), String::new()));
        delete_lock(client).await;
    };

    for (script, code) in [("true", 0), ("exit 3", 3), ("kill $$", 143)] {
        assert_eq!(Job::start(endpoint, &flags, script).end().0, Some(code));
        assert_held().await;
    }

    // The command first runs for longer than the time between two renewals.
    for (signal, code) in [(Signal::TERM, Some(143)), (Signal::KILL, None)] {
        let mut job = Job::start(endpoint, &flags, "sleep 2.5; echo started; cat");
        assert_eq!(job.line(), "started");
        job.signal(signal);
        assert_eq!(job.end().0, code);
        assert_held().await;
    }

    // A longer TTL does not prolong the hold, and a hold that has ended does not delay the release.
    assert_eq!(Job::start(endpoint, &["--hold-at-least=10m", "--ttl=1h"], "true").end().0, Some(0));
    assert_held().await;
    assert_eq!(Job::start(endpoint, &["--hold-at-least=1ms", "--wait=0s"], "sleep 0.1").end().0, Some(0));
    assert_free(client).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hold_is_refused_with_a_wait_or_above_the_maximum_ttl() {
    let cluster = Cluster::single().await;
    let (client, endpoint) = (cluster.client(0), cluster.servers[0].http);
    client.patch("/v1/namespaces/default", r#"{"ttl_max_ms":60000}"#).await.json(200);

    for (wait, expected) in [
        ("--wait=10s", ["implies --wait 0s", "--wait is 10s"]),
        ("--wait=0s", ["maximum TTL of 60000 ms", "--hold-at-least 5m"]),
    ] {
        let output = lock(endpoint).args(["--hold-at-least=5m", wait, "--", "echo", "ran"]).output().unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && output.stdout.is_empty(), "{message}");
        assert!(expected.iter().all(|text| message.contains(text)), "{message}");
        assert_free(client).await;
    }
    cluster.stop().await;
}
