//! `quorate lock`: runs a command while this process holds a distributed lock.
//!
//! The client's [`LockGuard`] renews the lock. The command and its descendants, the [`Job`], are killed
//! before the lock is released, and at the latest when the lock's TTL ends.

mod channel;
mod job;
mod process_table;
mod process_tree;
mod signals;
pub(crate) mod watchdog;

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use quorate_cli_io::api_client::write_failed;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::{print_if_terminal, warn};
use quorate_client::{Client, LockError, LockGuard, LockOptions, ProblemType};
use quorate_config::{ConfigError, units};
use quorate_runtime::clock;
use tokio::time::{Instant, sleep, timeout_at};

use self::channel::{Order, Report, Start};
use self::job::Job;
use self::signals::ForwardedSignals;
use crate::limits::{LOCK_CHECK_INTERVAL, LOCK_GRACE_DIVISOR, LOCK_RELEASE_DELAY_MAX, LOCK_TTL_MIN};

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
    /// Keep the lock for this long after its acquisition, even if the command ends earlier. Implies --wait 0s
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    hold_at_least: Option<Duration>,
    /// The command and its arguments. It gets the fencing token in QUORATE_FENCE
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl LockArgs {
    /// Returns how long to wait for the lock.
    fn wait(&self) -> Result<Duration, Failure> {
        match (self.hold_at_least, self.wait) {
            (None, wait) => Ok(wait.unwrap_or(Duration::MAX)),
            (Some(_), Some(wait)) if !wait.is_zero() => {
                let detail = format!("--hold-at-least implies --wait 0s, but --wait is {}", as_flag(wait));
                Err(Failure::usage("Conflicting flags", detail).hint(
                    "remove --wait, because a machine that waits would run the job again after the hold",
                ))
            }
            (Some(_), _) => Ok(Duration::ZERO),
        }
    }
}

/// Formats a duration as a flag takes it.
fn as_flag(time: Duration) -> String {
    units::format_duration(time.as_millis() as u64)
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

    // No process of the job is left when `execute` returns, so the lock can be released.
    let report = execute(&args, &guard, &mut signals).await;
    let released = release(guard).await;

    let status = match report? {
        Report::Exited { status } => ExitStatus::from_raw(status),
        Report::NotStarted { reason, is_missing } => return Err(not_started(&args, &reason, is_missing)),
        Report::LockLost if let Some(Err(LockError::Client(refusal))) = &released => {
            return Err(lost(&args, &refusal.to_string()));
        }
        Report::LockLost => return Err(lost(&args, "it was deleted, or no renewal succeeded in time")),
    };

    match released {
        Some(Err(LockError::Lost(_))) => {
            return Err(lost(&args, &format!("it was gone when the command ended with {status}")));
        }
        Some(Err(error)) => {
            warn(&format!("the lock {:?} ends after its TTL at the latest: {error}", args.name))
        }
        Some(Ok(())) | None => {}
    }
    std::process::exit(status.code().or(status.signal().map(status_of_signal)).unwrap_or(1))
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

fn not_started(args: &LockArgs, reason: &str, is_missing: bool) -> Failure {
    let exit = if is_missing { Exit::CommandNotFound } else { Exit::CannotExecute };
    Failure::new(exit, "Command not started", format!("cannot execute {:?}: {reason}", args.command[0]))
        .hint("check its path and its permissions; for shell syntax, use `-- sh -c '...'`")
}

fn not_acquired(args: &LockArgs, error: LockError) -> Failure {
    let LockError::Client(error) = error else {
        let detail = format!("another owner has the lock {:?}, or is waiting for it", args.name);
        let failure = Failure::new(Exit::Conflict, "Lock not acquired", detail);

        // With a hold, this is the expected result on all machines but one.
        return if args.hold_at_least.is_some() {
            failure
        } else {
            failure.hint("try again later, or raise --wait")
        };
    };

    match args.hold_at_least {
        Some(hold) if hold > args.ttl && error.problem_type() == Some(ProblemType::InvalidValue) => {
            write_failed(error).hint(format!(
                "--hold-at-least {} is requested as the lock's TTL, so the limit applies to it",
                as_flag(hold)
            ))
        }
        _ => write_failed(error),
    }
}

/// Acquires the lock. The first attempt does not wait, so that a wrong endpoint is reported at once. The wait
/// that follows it continues during an outage of the cluster.
async fn acquire(
    client: &Client,
    args: &LockArgs,
    signals: &mut ForwardedSignals,
) -> Result<LockGuard, Failure> {
    let wait = args.wait()?;
    let mut result = acquire_or_exit(client, args, Duration::ZERO, signals).await;
    if matches!(result, Err(LockError::Timeout { .. })) && !wait.is_zero() {
        print_if_terminal(&format!("Waiting for the lock {:?}.\n", args.name));
        result = acquire_or_exit(client, args, wait, signals).await;
    }

    // An acquisition with an unknown outcome is being released.
    if result.is_err() {
        client.close().await;
    }
    result.map_err(|error| not_acquired(args, error))
}

/// Waits for the lock. A signal ends this process instead.
async fn acquire_or_exit(
    client: &Client,
    args: &LockArgs,
    wait: Duration,
    signals: &mut ForwardedSignals,
) -> Result<LockGuard, LockError> {
    let options = LockOptions::new(args.ttl, wait).hold_at_least(args.hold_at_least.unwrap_or_default());
    let signal = tokio::select! {
        biased;
        signal = signals.next() => signal,
        result = client.lock_with(&args.name, &options) => return result,
    };

    // The cancelled request may have acquired the lock. If its release fails, the lock expires instead.
    client.close().await;
    std::process::exit(status_of_signal(signal.as_raw()))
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

/// Runs the job. It is killed when this function returns, also with an error.
async fn execute(args: &LockArgs, guard: &LockGuard, signals: &mut ForwardedSignals) -> io::Result<Report> {
    let grace = args.ttl / LOCK_GRACE_DIVISOR;
    let mut expiry = Expiry::new(guard);
    if expiry.remaining() <= grace {
        return Ok(Report::LockLost);
    }

    let (program, arguments) = args.command.split_first().expect("clap requires a command");
    let start =
        Start { program: program.clone(), arguments: arguments.to_vec(), deadline_ns: expiry.boot_ns };
    let mut job = Job::start(&start, guard.fence())
        .map_err(|error| io::Error::other(format!("cannot start the watchdog: {error}")))?;

    let mut is_terminating = false;
    loop {
        tokio::select! {
            biased;
            report = job.report() => return report,
            signal = signals.next() => job.send(&Order::Forward { signal: signal.as_raw() }),
            () = sleep(LOCK_CHECK_INTERVAL) => {}
        }

        // The watchdog may have killed the job while this process was paused, so a renewal that is noticed
        // too late does not count.
        if expiry.remaining().is_zero() {
            return Ok(Report::LockLost);
        }
        if is_terminating {
            continue;
        }

        if expiry.extend(guard) {
            job.send(&Order::Extend { deadline_ns: expiry.boot_ns });
        }
        if guard.is_lost() || expiry.remaining() <= grace {
            job.send(&Order::Terminate);
            is_terminating = true;
        }
    }
}
