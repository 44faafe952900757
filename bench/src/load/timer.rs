//! A timerfd-based timer with microsecond precision for open loops. tokio's timers have only millisecond
//! resolution.

use std::io::{self, ErrorKind};
use std::time::Duration;

use rustix::fd::OwnedFd;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;

/// One timer of the kernel.
#[derive(Debug)]
pub(crate) struct Timer {
    /// The descriptor through which the timer is set.
    set: OwnedFd,
    /// The descriptor to wait on. It reads like a pipe that yields eight bytes when the timer fires.
    fired: Receiver,
}

impl Timer {
    /// A timer of the current runtime.
    pub(crate) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let set = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Ok(Self { fired: Receiver::from_owned_fd_unchecked(set.try_clone()?)?, set })
    }

    /// Waits for `time`. Returns immediately if that is zero.
    pub(crate) async fn wait(&mut self, time: Duration) -> io::Result<()> {
        if time.is_zero() {
            return Ok(());
        }
        let never = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value = Timespec { tv_sec: time.as_secs() as i64, tv_nsec: time.subsec_nanos().into() };
        let once = Itimerspec { it_interval: never, it_value: value };
        timerfd_settime(&self.set, TimerfdTimerFlags::empty(), &once)?;
        loop {
            self.fired.readable().await?;
            match self.fired.try_read(&mut [0; 8]) {
                // The readiness was left over from a cancelled wait, and rearming the timer has cleared it.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read.map(drop),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn waits_for_the_requested_time() {
        let mut timer = Timer::new().unwrap();
        let start = Instant::now();
        for _ in 0..10 {
            timer.wait(Duration::from_micros(300)).await.unwrap();
        }
        assert!(start.elapsed() >= Duration::from_millis(3));
        timer.wait(Duration::ZERO).await.unwrap();
    }

    #[tokio::test]
    async fn cancelled_wait_does_not_end_the_next_one_early() {
        let mut timer = Timer::new().unwrap();
        let wait = Duration::from_millis(50);
        let start = Instant::now();
        assert!(timer.wait(wait).now_or_never().is_none());
        while start.elapsed() <= wait {
            std::thread::yield_now();
        }
        let start = Instant::now();
        timer.wait(Duration::from_millis(5)).await.unwrap();
        assert!(start.elapsed() >= Duration::from_millis(5));
    }
}
