//! Lets the groups of a busy node propose their entries together, in waves.
//!
//! An entry costs far more than a command in it: a sync on each replica, and a message to and from each follower. Entries
//! that leave in one turn of the scheduler share all of these. So while many writes are under way, new ones wait until
//! those are applied, and a moment more for the clients that were just answered. With few writes nothing waits.
//!
//! Only speed depends on this. A group without a quorum holds the others up for [`WAVE_WAIT_MAX`] once.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use quorate_common::limits::{GATHERING_TURNS_MAX, WAVE_LINGER_MAX, WAVE_PROPOSALS_MIN, WAVE_RETURNING_PERCENT, WAVE_WAIT_MAX};

/// The waves of one node.
#[derive(Debug, Default)]
pub struct Waves {
    last: Mutex<Wave>,
    applied: Notify,
    returned: Notify,
}

#[derive(Debug, Default)]
struct Wave {
    number: u64,
    /// Its proposals that are not applied yet, and the most that there have been.
    under_way: usize,
    size: usize,
    /// How many more proposals are expected from the clients that it has answered.
    expected: usize,
    /// The time after which nobody waits for either.
    until: Option<Instant>,
    /// The number of proposals that have ever come.
    arrivals: u64,
}

/// An entry's part of a wave. It ends when this is dropped.
pub(crate) struct WavePart {
    waves: Arc<Waves>,
    number: u64,
    proposals: usize,
}

impl Waves {
    /// Notes a new proposal to any group.
    pub(crate) fn arrive(&self) {
        let mut wave = self.last.lock();
        wave.arrivals += 1;
        if wave.expected == 1 {
            self.returned.notify_waiters();
        }
        wave.expected = wave.expected.saturating_sub(1);
    }

    /// Waits until the next wave leaves.
    pub(crate) async fn next(&self) {
        self.wait_while(&self.applied, |wave| wave.under_way > 0).await;
        self.wait_while(&self.returned, |wave| wave.expected > 0).await;
        // One poll of the sockets wakes many tasks. While each turn brings more proposals, a larger entry saves more than
        // the turn costs.
        for _ in 0..GATHERING_TURNS_MAX {
            let before = self.last.lock().arrivals;
            yield_now().await;
            if self.last.lock().arrivals == before {
                return;
            }
        }
    }

    async fn wait_while(&self, end: &Notify, holds: impl Fn(&Wave) -> bool) {
        let end = end.notified();
        let until = {
            let wave = self.last.lock();
            wave.until
                .filter(|until| wave.size >= WAVE_PROPOSALS_MIN && holds(&wave) && Instant::now() < *until)
        };
        if let Some(until) = until {
            let _ = timeout_at(until, end).await;
        }
    }

    /// Adds an entry with so many proposals to the wave that is under way, or begins one.
    pub(crate) fn join(self: &Arc<Self>, proposals: usize) -> WavePart {
        let (mut wave, now) = (self.last.lock(), Instant::now());
        if wave.under_way == 0 || wave.until <= Some(now) {
            let (number, until) = (wave.number + 1, Some(now + WAVE_WAIT_MAX));
            *wave = Wave { number, until, arrivals: wave.arrivals, ..Wave::default() };
        }
        wave.under_way += proposals;
        wave.size = wave.size.max(wave.under_way);
        WavePart { waves: self.clone(), number: wave.number, proposals }
    }
}

impl Drop for WavePart {
    fn drop(&mut self) {
        let mut wave = self.waves.last.lock();
        if wave.number != self.number {
            return;
        }
        wave.under_way -= self.proposals;
        if wave.under_way == 0 {
            wave.expected = wave.size * WAVE_RETURNING_PERCENT / 100;
            wave.until = Some(Instant::now() + WAVE_LINGER_MAX);
            self.waves.applied.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn waited(waves: &Waves) -> Duration {
        let began = Instant::now();
        waves.next().await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn few_writes_wait_for_nothing() {
        let waves = Arc::<Waves>::default();
        let part = waves.join(WAVE_PROPOSALS_MIN - 1);
        assert_eq!(waited(&waves).await, Duration::ZERO);
        drop(part);
        assert_eq!(waited(&waves).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_is_stuck_holds_the_others_up_once() {
        let waves = Arc::<Waves>::default();
        let _stuck = waves.join(WAVE_PROPOSALS_MIN);
        assert_eq!(waited(&waves).await, WAVE_WAIT_MAX);
        let _next = waves.join(1);
        assert_eq!(waited(&waves).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wave_leaves_as_soon_as_most_clients_of_the_last_one_are_back() {
        let waves = Arc::<Waves>::default();
        for (back, waits) in [(WAVE_RETURNING_PERCENT, false), (WAVE_RETURNING_PERCENT - 1, true)] {
            let parts = [waves.join(50), waves.join(50)];
            let clients = async {
                drop(parts);
                yield_now().await;
                (0..back).for_each(|_| waves.arrive());
            };
            assert_eq!(tokio::join!(waited(&waves), clients).0 > Duration::ZERO, waits);
        }
    }
}
