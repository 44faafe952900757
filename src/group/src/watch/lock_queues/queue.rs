//! The queue of one lock: its places, their lifetimes, and the reservation of the free lock.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_primitives::mutant;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{RequestId, call_of};
use crate::limits::{LOCK_ENDED_CALLS_MAX, LOCK_PLACE_KEPT, LOCK_RESERVATION_MAX};
use crate::watch::wait_table::WaitQueue;

/// The owners that wait for one lock.
#[derive(Debug, Default)]
pub(crate) struct LockQueue {
    /// The places, by the number of their arrival.
    places: BTreeMap<u64, Place>,
    /// The number of each owner's place.
    numbers: BTreeMap<String, u64>,
    next_number: u64,
    /// Since when the lock has been free, or `None` while it has an owner.
    free_since: Option<Instant>,
}

#[derive(Debug)]
struct Place {
    owner: String,
    taken_at: Instant,
    requests: BTreeMap<RequestId, RequestState>,
    /// Until when the place lasts without a request, because the last response has kept it.
    kept_until: Option<Instant>,
    /// The latest calls whose responses have kept the place, oldest first.
    ended_calls: VecDeque<u32>,
}

#[derive(Debug)]
enum RequestState {
    /// The request waits until this sender is dropped.
    Waiting(oneshot::Sender<()>),
    /// The request is making an attempt. If it has neither returned nor left by this time, its node has
    /// probably failed.
    Attempting { until: Instant },
}

impl RequestState {
    fn attempting() -> Self {
        Self::Attempting { until: Instant::now() + LOCK_PLACE_KEPT }
    }
}

impl Place {
    /// Keeps the place for the call after that of `request`.
    fn keep(&mut self, request: RequestId) {
        self.kept_until = Some(Instant::now() + LOCK_PLACE_KEPT);
        if !self.ended_calls.contains(&call_of(request)) {
            if self.ended_calls.len() == LOCK_ENDED_CALLS_MAX {
                self.ended_calls.pop_front();
            }
            self.ended_calls.push_back(call_of(request));
        }
    }

    /// Notes a request that the place has not seen before. It is the call for which the place was kept,
    /// unless it is a late hedge of an earlier one.
    fn on_new_request(&mut self, request: RequestId) {
        if !self.ended_calls.contains(&call_of(request)) {
            self.kept_until = None;
        }
    }

    fn wake(&mut self) {
        for state in self.requests.values_mut() {
            if matches!(state, RequestState::Waiting(_)) {
                *state = RequestState::attempting();
            }
        }
    }

    /// Returns when the place ends unless its owner returns, or `None` while one of its requests waits.
    fn expires_at(&self) -> Option<Instant> {
        let mut latest = self.kept_until.unwrap_or(self.taken_at);
        for state in self.requests.values() {
            let RequestState::Attempting { until } = state else { return None };
            latest = latest.max(*until);
        }
        Some(latest)
    }

    fn has_expired(&self) -> bool {
        self.expires_at().is_some_and(|at| at <= Instant::now())
    }
}

impl LockQueue {
    pub(super) fn has_place(&self, owner: &str) -> bool {
        self.numbers.contains_key(owner)
    }

    fn place_mut(&mut self, owner: &str) -> Option<&mut Place> {
        self.places.get_mut(self.numbers.get(owner)?)
    }

    /// Makes a request wait at its owner's place, or at a new one behind all others.
    pub(super) fn join(&mut self, owner: &str, request: RequestId, wakeup: oneshot::Sender<()>) {
        self.remove_if_expired(owner);

        let number = *self.numbers.entry(owner.to_owned()).or_insert(self.next_number);
        self.next_number += 1;
        let place = self.places.entry(number).or_insert_with(|| Place {
            owner: owner.to_owned(),
            taken_at: Instant::now(),
            requests: BTreeMap::new(),
            kept_until: None,
            ended_calls: VecDeque::new(),
        });

        if place.requests.insert(request, RequestState::Waiting(wakeup)).is_none() {
            place.on_new_request(request);
        }
    }

    /// Notes that a request has stopped waiting although it was not woken. It may have begun another wait
    /// since, which this leaves alone.
    pub(super) fn interrupt(&mut self, owner: &str, request: RequestId) {
        if let Some(state) = self.place_mut(owner).and_then(|place| place.requests.get_mut(&request))
            && matches!(state, RequestState::Waiting(wakeup) if wakeup.is_closed())
        {
            *state = RequestState::attempting();
        }
    }

    /// Ends a request, and with its last request a place that is not kept.
    pub(super) fn leave(&mut self, owner: &str, request: RequestId, keeps_place: bool) {
        let Some(place) = self.place_mut(owner) else { return };
        let had_joined = place.requests.remove(&request).is_some();

        if keeps_place {
            place.keep(request);
        } else if !had_joined {
            place.on_new_request(request);
        }
        self.remove_if_expired(owner);
    }

    /// Removes an owner's place unless it has an open request.
    pub(super) fn end_kept_place(&mut self, owner: &str) {
        if self.place_mut(owner).is_some_and(|place| place.requests.is_empty()) {
            self.remove(owner);
        }
    }

    /// Removes an owner's place, which wakes its requests. Returns for how long the owner had it.
    pub(super) fn remove(&mut self, owner: &str) -> Option<Duration> {
        let place = self.places.remove(&self.numbers.remove(owner)?)?;
        Some(place.taken_at.elapsed())
    }

    fn remove_if_expired(&mut self, owner: &str) {
        if self.place_mut(owner).is_some_and(|place| place.has_expired()) {
            self.remove(owner);
        }
    }

    fn remove_expired_from_front(&mut self) {
        while let Some(first) = self.places.first_entry().filter(|first| first.get().has_expired()) {
            self.numbers.remove(&first.remove().owner);
        }
    }

    /// Notes that the lock has this owner. Returns for how long that owner has waited, if it had a place.
    pub(super) fn on_held(&mut self, owner: &str) -> Option<Duration> {
        self.free_since = None;
        let waited = self.remove(owner);
        self.remove_expired_from_front();
        waited
    }

    /// Notes that the lock is free, and wakes the requests that may acquire it.
    pub(super) fn on_free(&mut self) {
        self.free_since.get_or_insert_with(Instant::now);
        self.remove_expired_from_front();
        mutant!(ReserveForEachWaiter => if self.places.values().take(1).any(|it| it.expires_at().is_none()) {
            self.free_since = Some(Instant::now());
        });

        let count = if self.has_reservation_ended() { usize::MAX } else { 1 };
        for place in self.places.values_mut().take(count) {
            place.wake();
        }
    }

    fn has_reservation_ended(&self) -> bool {
        self.free_since.is_some_and(|since| since.elapsed() >= LOCK_RESERVATION_MAX)
    }

    /// Returns whether this owner must not acquire the lock even if it is free, because another is next.
    pub(super) fn is_reserved_against(&self, owner: &str) -> bool {
        !self.has_reservation_ended() && self.places.values().next().is_some_and(|first| first.owner != owner)
    }
}

impl WaitQueue for LockQueue {
    /// Returns the number of places.
    fn len(&self) -> usize {
        self.places.len()
    }

    /// Removes the expired places. Only the first place affects the others, so a check looks at no more.
    fn sweep(&mut self) {
        for (_, place) in self.places.extract_if(.., |_, place| place.has_expired()) {
            self.numbers.remove(&place.owner);
        }
    }

    /// Returns when more requests must be woken if the lock stays free: at the end of the first place, or of
    /// the reservation.
    fn next_check(&self) -> Option<Instant> {
        if self.has_reservation_ended() {
            return None;
        }
        let reservation_end = self.free_since? + LOCK_RESERVATION_MAX;
        let place_end = self.places.values().next()?.expires_at();
        Some(place_end.map_or(reservation_end, |end| end.min(reservation_end)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::Receiver;
    use tokio::sync::oneshot::error::TryRecvError;
    use tokio::time::advance;

    use super::*;
    use crate::LockRequest;

    const MS: Duration = Duration::from_millis(1);

    /// The tens of a request's number count its copies, so 11 and 21 are hedges of the call 1.
    fn id(request: u32) -> RequestId {
        (1, LockRequest::number(request % 10, request / 10))
    }

    fn join(queue: &mut LockQueue, owner: &str, request: u32) -> Receiver<()> {
        let (wakeup, woken) = oneshot::channel();
        queue.join(owner, id(request), wakeup);
        woken
    }

    fn is_woken(request: &mut Receiver<()>) -> bool {
        request.try_recv() == Err(TryRecvError::Closed)
    }

    fn order(queue: &mut LockQueue) -> String {
        queue.sweep();
        queue.places.values().map(|place| &*place.owner).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn free_lock_wakes_only_the_requests_of_the_first_owner() {
        let mut queue = LockQueue::default();
        let mut requests = [("b", 1), ("a", 2), ("b", 3)].map(|(owner, id)| join(&mut queue, owner, id));
        assert_eq!(queue.on_held("x"), None);
        assert_eq!(requests.each_mut().map(is_woken), [false; 3]);

        queue.on_free();
        assert_eq!(requests.each_mut().map(is_woken), [true, false, true]);
        assert_eq!(["b", "a", "new"].map(|owner| queue.is_reserved_against(owner)), [false, true, true]);

        advance(7 * MS).await;
        assert_eq!(queue.on_held("b"), Some(7 * MS));
        assert!(!is_woken(&mut requests[1]));
        queue.on_free();
        assert!(is_woken(&mut requests[1]));
    }

    #[tokio::test(start_paused = true)]
    async fn place_ends_with_its_last_request() {
        let mut queue = LockQueue::default();
        let _requests = [("a", 1), ("b", 2), ("a", 3)].map(|(owner, id)| join(&mut queue, owner, id));
        queue.leave("a", id(1), false);
        assert_eq!(order(&mut queue), "ab");
        queue.leave("a", id(3), false);
        let _again = join(&mut queue, "a", 4);
        assert_eq!(order(&mut queue), "ba");
    }

    #[tokio::test(start_paused = true)]
    async fn kept_place_lasts_two_seconds_even_if_a_hedge_is_cancelled() {
        for (pause_ms, expected) in [(1_999, "ab"), (2_000, "ba")] {
            let mut queue = LockQueue::default();
            let _requests = [("a", 1), ("a", 2), ("b", 3)].map(|(owner, id)| join(&mut queue, owner, id));
            queue.leave("a", id(1), true);
            queue.leave("a", id(2), false);

            advance(pause_ms * MS).await;
            let _next_call = join(&mut queue, "a", 4);
            assert_eq!(order(&mut queue), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn late_hedge_does_not_end_a_kept_place() {
        for (hedge, joins) in [(11, true), (11, false), (12, true), (12, false)] {
            let mut queue = LockQueue::default();
            let _requests = [("a", 1), ("b", 3)].map(|(owner, id)| join(&mut queue, owner, id));
            queue.leave("a", id(1), true);
            drop(join(&mut queue, "a", 2));
            queue.leave("a", id(2), true);

            if joins {
                drop(join(&mut queue, "a", hedge));
            }
            queue.leave("a", id(hedge), false);
            assert_eq!(order(&mut queue), "ab", "{hedge} {joins}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn next_call_ends_a_kept_place_however_it_ends() {
        let endings: [fn(&mut LockQueue); 3] = [
            |queue| {
                drop(join(queue, "a", 2));
                queue.leave("a", id(2), false);
            },
            |queue| queue.leave("a", id(2), false),
            |queue| queue.end_kept_place("a"),
        ];
        for end in endings {
            let mut queue = LockQueue::default();
            let _first_call = join(&mut queue, "a", 1);
            queue.leave("a", id(1), true);
            assert_eq!(order(&mut queue), "a");
            end(&mut queue);
            assert_eq!(order(&mut queue), "");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn free_lock_is_reserved_for_two_seconds_in_total() {
        let mut queue = LockQueue::default();
        let mut requests = [("a", 1), ("b", 2), ("c", 3)].map(|(owner, id)| join(&mut queue, owner, id));
        queue.leave("a", id(1), true);
        advance(500 * MS).await;
        queue.on_free();

        // The first owner never returns, and the second is woken but makes no attempt.
        assert_eq!(queue.next_check(), Some(Instant::now() + 1_500 * MS));
        advance(1_500 * MS).await;
        queue.on_free();
        assert_eq!(queue.next_check(), Some(Instant::now() + 500 * MS));
        advance(499 * MS).await;
        queue.on_free();
        assert!(is_woken(&mut requests[1]) && !is_woken(&mut requests[2]) && queue.is_reserved_against("c"));

        advance(MS).await;
        queue.on_free();
        assert!(is_woken(&mut requests[2]) && !queue.is_reserved_against("new"));
        assert_eq!(queue.next_check(), None);

        // The next release starts a new reservation.
        queue.on_held("c");
        queue.on_free();
        assert!(queue.is_reserved_against("new"));
    }

    #[tokio::test(start_paused = true)]
    async fn interrupted_request_keeps_its_place_only_if_it_waits_again() {
        let mut queue = LockQueue::default();
        drop([("a", 1), ("b", 2)].map(|(owner, id)| join(&mut queue, owner, id)));
        let _resumed = join(&mut queue, "b", 2);
        queue.interrupt("a", id(1));
        queue.interrupt("b", id(2));

        advance(1_999 * MS).await;
        assert_eq!(order(&mut queue), "ab");
        advance(MS).await;
        assert_eq!(order(&mut queue), "b");
    }
}
