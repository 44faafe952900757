//! CPU starvation: repeatedly stops a process and resumes it for a short time slice.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

/// How long a starved process runs at a time.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// Starves a process until the future is dropped, which may leave it stopped, or until the process exits.
pub(super) async fn starve(pid: u32, pause: Duration) {
    let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return };
    while kill_process(pid, Signal::STOP).is_ok() {
        sleep(pause).await;
        if kill_process(pid, Signal::CONT).is_err() {
            return;
        }
        sleep(TIME_SLICE).await;
    }
}
