//! The signals that `quorate lock` forwards to its command.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// The listeners for the [`FORWARDED`] signals.
pub(super) struct ForwardedSignals(Vec<(Signal, unix::Signal)>);

impl ForwardedSignals {
    /// Installs the handlers. A signal that the parent has set to be ignored, as `nohup` does, gets none, so
    /// that the command ignores it too.
    pub(super) fn new() -> io::Result<Self> {
        let ignored = ignored_mask().unwrap_or(0);
        let mut listeners = Vec::new();
        for signal in FORWARDED {
            if ignored & (1 << (signal.as_raw() - 1)) == 0 {
                listeners.push((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
            }
        }
        Ok(Self(listeners))
    }

    /// Waits for any of the signals.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, listener) in &mut self.0 {
                if listener.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Returns the signals that this process ignores. The lowest bit stands for signal 1.
fn ignored_mask() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}
