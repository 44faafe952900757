//! `quorate lock`: runs a command while this process holds a distributed lock.
//!
//! The client's [`LockGuard`] renews the lock. The command runs in a [process group](ProcessGroup) of its
//! own, which is killed before the lock is released, and at the latest when the lock's TTL ends.

mod process_group;
mod signals;
pub(crate) mod watchdog;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use quorate_cli_io::api_client::write_failed;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{print_if_terminal, warn};
use quorate_client::{Client, LockError, LockGuard};
use quorate_config::{ConfigError, units};
use quorate_runtime::{clock, random};
use tokio::time::{Instant, sleep, timeout_at};

use self::process_group::ProcessGroup;
use self::signals::ForwardedSignals;
use crate::limits::{LOCK_CHECK_INTERVAL, LOCK_GRACE_DIVISOR, LOCK_RELEASE_DELAY_MAX, LOCK_TTL_MIN};

/// The environment variable in which the command receives the fencing token.
const FENCE_VARIABLE: &str = "QUORATE_FENCE";

#[derive(Debug, clap::Args)]
pub(crate) struct LockArgs {
    /// The lock's name
    name: String,
    /// Namespace of the lock
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
    /// How long the lock lasts without a renewal, at least 1s
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = parse_ttl)]
    ttl: Duration,
    /// How long to wait while another owner has the lock, such as 0s or 10m [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    wait: Option<Duration>,
    /// The command and its arguments. It gets the fencing token in QUORATE_FENCE
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

fn parse_ttl(text: &str) -> Result<Duration, ConfigError> {
    let ttl = units::duration(text)?;
    if ttl < LOCK_TTL_MIN {
        return Err(ConfigError::new(format!("the TTL must be at least {LOCK_TTL_MIN:?}")));
    }
    Ok(ttl)
}

/// Runs the command under the lock, and ends this process with the command's status.
pub(crate) async fn run(session: ApiSession, args: LockArgs) -> Result<(), Failure> {
    let client = session.client.retrying().namespace(&args.ns);
    let mut signals = ForwardedSignals::new()?;
    let guard = acquire(&client, &args, &mut signals).await?;

    // No process of the command is left when `execute` returns, so the lock can be released.
    let ended = execute(&args, &guard, &mut signals).await;
    let released = release(guard).await;

    match (ended?, released) {
        (Ended::LockLost, Some(Err(LockError::Client(refusal)))) => Err(lost(&args, &refusal.to_string())),
        (Ended::LockLost, _) => Err(lost(&args, "it was deleted, or no renewal succeeded in time")),
        (Ended::Exited(status), Some(Err(LockError::Lost(_)))) => {
            Err(lost(&args, &format!("it was gone when the command ended with {status}")))
        }
        (Ended::Exited(status), released) => {
            if let Some(Err(error)) = released {
                warn(&format!("the lock {:?} ends after its TTL at the latest: {error}", args.name));
            }
            std::process::exit(status.code().or(status.signal().map(status_of_signal)).unwrap_or(1))
        }
    }
}

/// Releases the lock. Returns `None` if the cluster has not responded soon after the end of the TTL, when the
/// lock expires anyway.
async fn release(guard: LockGuard) -> Option<Result<(), LockError>> {
    let deadline = guard.valid_until().max(Instant::now()) + LOCK_RELEASE_DELAY_MAX;
    timeout_at(deadline, guard.release()).await.ok()
}

/// Returns the status by which a shell reports that a signal has ended a process.
fn status_of_signal(signal: i32) -> i32 {
    128 + signal
}

fn lost(args: &LockArgs, reason: &str) -> Failure {
    let detail = format!("could not keep the lock {:?}: {reason}", args.name);
    Failure::new(Exit::LockLost, "Lock lost", detail)
        .hint("check whether the command has completed its work; a longer --ttl tolerates longer outages")
}

/// Acquires the lock. The first attempt does not wait, so that a wrong endpoint is reported at once. The wait
/// that follows it continues during an outage of the cluster.
async fn acquire(
    client: &Client,
    args: &LockArgs,
    signals: &mut ForwardedSignals,
) -> Result<LockGuard, Failure> {
    let wait = args.wait.unwrap_or(Duration::MAX);
    let mut result = acquire_or_exit(client, args, Duration::ZERO, signals).await;
    if matches!(result, Err(LockError::Timeout { .. })) && !wait.is_zero() {
        print_if_terminal(&format!("Waiting for the lock {:?}.\n", args.name));
        result = acquire_or_exit(client, args, wait, signals).await;
    }

    result.map_err(|error| match error {
        LockError::Client(error) => write_failed(error),
        _ => {
            let detail = format!("another owner has the lock {:?}, or is waiting for it", args.name);
            Failure::new(Exit::Conflict, "Lock not acquired", detail).hint("try again later, or raise --wait")
        }
    })
}

/// Waits for the lock. A signal ends this process instead.
async fn acquire_or_exit(
    client: &Client,
    args: &LockArgs,
    wait: Duration,
    signals: &mut ForwardedSignals,
) -> Result<LockGuard, LockError> {
    let owner = format!("{:032x}", random::bits128());
    let signal = tokio::select! {
        biased;
        signal = signals.next() => signal,
        result = client.lock_as(&args.name, &owner, args.ttl, wait) => return result,
    };

    // The cancelled request may have acquired the lock. If this release fails, the lock expires instead.
    tokio::select! {
        _ = client.release_owner(&args.name, &owner) => {}
        _ = signals.next() => {}
    }
    std::process::exit(status_of_signal(signal.as_raw()))
}

/// How the command has ended.
enum Ended {
    Exited(ExitStatus),
    /// The command was stopped, or not started, because the lock could not be renewed.
    LockLost,
}

/// The end of the lock's TTL on the boot clock, which continues during a suspend, unlike the guard's clock.
struct Expiry {
    boot_ns: u64,
    /// The guard's value from which `boot_ns` was computed.
    valid_until: Instant,
    /// Readings of both clocks from before the next renewal. A suspend during that renewal therefore does
    /// not postpone the expiry.
    clocks: (u64, Instant),
}

impl Expiry {
    fn new(guard: &LockGuard) -> Self {
        let clocks = (clock::boot_ns(), Instant::now());
        let mut expiry = Self { boot_ns: clocks.0, valid_until: clocks.1, clocks };
        expiry.extend(guard);
        expiry
    }

    /// Moves the expiry if the lock has been renewed. Returns whether it has.
    fn extend(&mut self, guard: &LockGuard) -> bool {
        let valid_until = guard.valid_until();
        if valid_until <= self.valid_until {
            return false;
        }

        let (boot_ns, instant) = self.clocks;
        let boot_ns = boot_ns.saturating_add(valid_until.duration_since(instant).as_nanos() as u64);
        *self = Self { boot_ns, valid_until, clocks: (clock::boot_ns(), Instant::now()) };
        true
    }

    fn remaining(&self) -> Duration {
        Duration::from_nanos(self.boot_ns.saturating_sub(clock::boot_ns()))
    }
}

/// Runs the command. Its process group is killed when this function returns, also with an error.
async fn execute(
    args: &LockArgs,
    guard: &LockGuard,
    signals: &mut ForwardedSignals,
) -> Result<Ended, Failure> {
    let grace = args.ttl / LOCK_GRACE_DIVISOR;
    let mut expiry = Expiry::new(guard);
    let mut group = ProcessGroup::new(expiry.boot_ns)?;
    if expiry.remaining() <= grace {
        return Ok(Ended::LockLost);
    }
    let mut child = spawn(args, guard, &group)?;

    let ended = loop {
        // The watchdog may have killed the command while this process was paused. Read the status before the
        // clock, and ignore a renewal that is noticed too late, so that this is reported as a lost lock.
        let status = child.try_wait()?;
        if !expiry.remaining().is_zero() && status.is_none() && expiry.extend(guard) {
            group.set_deadline(expiry.boot_ns)?;
        }
        match status {
            Some(status) if !expiry.remaining().is_zero() => break Ended::Exited(status),
            _ if guard.is_lost() || expiry.remaining() <= grace => break Ended::LockLost,
            _ => forward_signal(signals, &mut group).await,
        }
    };

    // The command's children must not run without the lock either. The deadline no longer moves, so they
    // have until the end of the TTL.
    group.terminate();
    while !expiry.remaining().is_zero() && (child.try_wait()?.is_none() || group.has_processes()) {
        forward_signal(signals, &mut group).await;
    }

    // Dropping the group does not reach a command that has moved to another group or session.
    let _ = child.kill();
    Ok(ended)
}

/// Waits for at most one check interval, and forwards a signal if one arrives meanwhile.
async fn forward_signal(signals: &mut ForwardedSignals, group: &mut ProcessGroup) {
    tokio::select! {
        signal = signals.next() => group.signal(signal),
        () = sleep(LOCK_CHECK_INTERVAL) => {}
    }
}

fn spawn(args: &LockArgs, guard: &LockGuard, group: &ProcessGroup) -> Result<Child, Failure> {
    let (program, arguments) = args.command.split_first().expect("clap requires a command");
    let mut command = Command::new(program);
    command.args(arguments).env(FENCE_VARIABLE, guard.fence().to_string());

    // The command is not in the terminal's foreground group, so a read would stop it while it has the lock.
    if io::stdin().is_terminal() {
        command.stdin(Stdio::null());
    }

    group.spawn(&mut command).map_err(|error| {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let exit = if is_missing { Exit::CommandNotFound } else { Exit::CannotExecute };
        Failure::new(exit, "Command not started", format!("cannot execute {program:?}: {error}"))
            .hint("check its path and its permissions; for shell syntax, use `-- sh -c '...'`")
    })
}
