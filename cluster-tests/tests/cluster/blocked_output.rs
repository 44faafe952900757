//! `quorate serve` and `quorate demo` serve and stop although their stdout and stderr are not read.

use std::fs::File;
use std::io::{ErrorKind, PipeReader, PipeWriter, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use quorate_harness::cluster::{READY_TIMEOUT, acquire_permit};
use quorate_harness::{binary, ports, wait};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::{is_ready, set};

/// Maximum time until a process exits.
const EXIT_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
enum Pipe {
    Full,
    Closed,
}

impl Pipe {
    /// Returns the reader, unless it is closed, and the writer.
    fn open(self) -> anyhow::Result<(Option<PipeReader>, PipeWriter)> {
        let (reader, mut writer) = std::io::pipe()?;
        if matches!(self, Self::Closed) {
            return Ok((None, writer));
        }

        // Fill the pipe in non-blocking mode. Then restore blocking mode, so that the child's writes block.
        rustix::io::ioctl_fionbio(&writer, true)?;
        loop {
            match writer.write(&[b'x'; 4096]) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        rustix::io::ioctl_fionbio(&writer, false)?;
        Ok((Some(reader), writer))
    }
}

/// Returns the command for a node with one thread, so that a single blocked write to its output would stop
/// the whole node.
fn serve_command(http: SocketAddr) -> anyhow::Result<Command> {
    let mut command = Command::new(binary::quorate()?);
    command.args(["serve", "--threads=1", "--resp=none", "--resp-cluster=none", "--peer=127.0.0.1:0"]);
    command.arg(format!("--http={http}")).env_remove("QUORATE_LOG");
    Ok(command)
}

/// A process whose stdout is a pipe that is never read. So is its stderr, unless it has a log file. The
/// process is killed on drop.
struct Unread {
    child: Child,
    _reader: Option<PipeReader>,
    _dir: TempDir,
}

impl Unread {
    fn serve(pipe: Pipe, http: SocketAddr) -> anyhow::Result<Self> {
        Self::start(serve_command(http)?, pipe, None)
    }

    fn demo(pipe: Pipe, http: SocketAddr) -> anyhow::Result<Self> {
        let mut command = Command::new(binary::quorate()?);
        command.args(["demo", "--nodes=1", &format!("--http-port={}", http.port())]);
        for flag in ["--peer-port", "--resp-port", "--resp-cluster-port"] {
            command.arg(format!("{flag}={}", ports::free()?.port()));
        }
        Self::start(command, pipe, None)
    }

    fn start(mut command: Command, pipe: Pipe, log: Option<File>) -> anyhow::Result<Self> {
        let dir = quorate_test_dir::tempdir()?;
        let (reader, writer) = pipe.open()?;
        command.arg("--data-dir").arg(dir.path().join("data"));
        match log {
            Some(log) => command.stderr(log),
            None => command.stderr(writer.try_clone()?),
        };
        let child = command.stdout(writer).spawn()?;
        Ok(Self { child, _reader: reader, _dir: dir })
    }

    async fn exited(&mut self) -> anyhow::Result<ExitStatus> {
        wait::until("the process exits", EXIT_MAX, async || self.child.try_wait().ok()?).await
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn serves_and_stops(start: fn(Pipe, SocketAddr) -> anyhow::Result<Unread>) -> anyhow::Result<()> {
    let _permit = acquire_permit().await?;
    for pipe in [Pipe::Full, Pipe::Closed] {
        let http = ports::free()?;
        let mut process = start(pipe, http)?;
        let ready = async || is_ready(http).await.ok()?.then_some(());
        wait::until("the node is ready", READY_TIMEOUT, ready).await?;
        set(http, "user", "Ann").await?;

        kill_process(Pid::from_child(&process.child), Signal::TERM)?;
        assert_eq!(process.exited().await?.code(), Some(0), "{pipe:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn banner_does_not_block_on_a_full_pipe() -> anyhow::Result<()> {
    let _permit = acquire_permit().await?;
    let dir = quorate_test_dir::tempdir()?;
    let (http, log) = (ports::free()?, dir.path().join("log"));
    let mut node = Unread::start(serve_command(http)?, Pipe::Full, Some(File::create(&log)?))?;

    // The banner follows this line. An earlier signal would stop the node before it prints the banner.
    let logged =
        async || std::fs::read_to_string(&log).ok()?.contains("ready to accept requests").then_some(());
    wait::until("the node reports that it is ready", READY_TIMEOUT, logged).await?;
    set(http, "user", "Ann").await?;

    kill_process(Pid::from_child(&node.child), Signal::TERM)?;
    assert_eq!(node.exited().await?.code(), Some(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_serves_and_stops_with_a_full_or_closed_pipe() -> anyhow::Result<()> {
    serves_and_stops(Unread::serve).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_serves_and_stops_with_a_full_or_closed_pipe() -> anyhow::Result<()> {
    serves_and_stops(Unread::demo).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_start_exits_with_a_full_or_closed_pipe() -> anyhow::Result<()> {
    let http = ports::free()?;
    let _taken = TcpListener::bind(http)?;
    for pipe in [Pipe::Full, Pipe::Closed] {
        for start in [Unread::serve, Unread::demo] {
            assert_eq!(start(pipe, http)?.exited().await?.code(), Some(1), "{pipe:?}");
        }
    }
    Ok(())
}
