//! Splits long work into pieces. A node has few threads, and its heartbeats need them too.

use tokio::task::yield_now;
use tokio::time::Instant;

use crate::limits::TURN_MAX;

/// The time for which a task has used its thread without a break.
#[derive(Debug)]
pub struct Turn {
    began: Instant,
}

impl Turn {
    /// Starts a turn now.
    pub fn begin() -> Self {
        Self { began: Instant::now() }
    }

    /// Lets all other tasks run if this turn has taken [`TURN_MAX`]. Callers use this between two pieces of
    /// work.
    pub async fn give_way(&mut self) {
        if self.began.elapsed() >= TURN_MAX {
            yield_now().await;
            *self = Self::begin();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn others_have_their_turn_once_one_took_long() {
        let mut turn = Turn::begin();
        sleep(TURN_MAX);
        assert!(turn.give_way().now_or_never().is_none(), "nobody else had a turn");
        let mut turn = Turn { began: Instant::now() + 1000 * TURN_MAX };
        assert!(turn.give_way().now_or_never().is_some(), "a short turn is interrupted");
    }
}
