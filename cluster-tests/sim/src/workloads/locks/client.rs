//! A client of the lock workload. It waits for the lock, holds it, releases it, and begins again under a new
//! owner's name.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_node::LockResult;
use quorate_primitives::key::Key;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use super::TTL_MS;
use super::history::History;
use super::request::{self, Call};
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::world::clock::{MS, SECOND};

/// The waits of the live waiter's calls, in ms.
const LIVE_WAITS_MS: [u64; 3] = [300, 1000, 6000];
/// The waits of the other clients' calls, in ms.
const WAITS_MS: [u64; 4] = [0, 50, 300, 1000];
/// The most copies of a call besides the first.
const EXTRA_COPIES_MAX: u32 = 3;
/// The longest delays of the different kinds of copies, in ns. The first two are hedges, and the last one
/// usually arrives after the response.
const COPY_DELAYS_NS_MAX: [u64; 3] = [5 * MS, 300 * MS, 4 * SECOND];
/// The longest pause between two calls, in ns. It exceeds the time for which a place is kept.
const PAUSE_NS_MAX: u64 = 3 * SECOND;
/// The longest usual time for which a client holds the lock, or rests after it, in ns.
const HOLD_NS_MAX: u64 = 150 * MS;
/// The pause after a call whose copies have all failed, in ns.
const RETRY_PAUSE_NS: u64 = 20 * MS;

#[derive(Debug, Clone, Copy)]
enum State {
    /// The client has no owner's name, and takes one at this time.
    Resting {
        until_ns: u64,
    },
    /// The client makes its next call at this time.
    Pausing {
        until_ns: u64,
    },
    /// The client waits for the response to a call, but at most until it leaves.
    Calling {
        number: usize,
        keeps_place: bool,
        leaves_ns: u64,
    },
    Holding {
        until_ns: u64,
    },
}

pub(super) struct Client {
    key: Key,
    /// Whether this is the live waiter, which neither leaves nor pauses.
    is_live: bool,
    state: State,
    owner: String,
    /// When the client took its present name, in ns.
    began_ns: u64,
    /// The copies that are still to be sent, each with its time in ns.
    delayed: Vec<(u64, Arc<Call>)>,
    /// The open copies, each with the number of its call. Dropping a receiver closes the connection.
    copies: Vec<(usize, Receiver<LockResult>)>,
    releases: Vec<Receiver<bool>>,
}

impl Client {
    pub(super) fn new(key: Key, is_live: bool) -> Self {
        Self {
            key,
            is_live,
            state: State::Resting { until_ns: 0 },
            owner: String::new(),
            began_ns: 0,
            delayed: Vec::new(),
            copies: Vec::new(),
            releases: Vec::new(),
        }
    }

    /// Returns since when the client has been trying to get the lock, if it is.
    pub(super) fn waiting_since_ns(&self) -> Option<u64> {
        matches!(self.state, State::Pausing { .. } | State::Calling { .. }).then_some(self.began_ns)
    }

    pub(super) fn has_open_copy(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Records the responses that have arrived.
    pub(super) fn receive(&mut self, cluster: &Cluster, history: &mut History) -> Result<(), Violation> {
        for (number, mut response) in std::mem::take(&mut self.copies) {
            match response.try_recv() {
                Ok(result) => history.record_result(cluster, number, &result)?,
                Err(TryRecvError::Empty) => self.copies.push((number, response)),
                Err(TryRecvError::Closed) => {}
            }
        }

        for mut response in std::mem::take(&mut self.releases) {
            match response.try_recv() {
                Ok(true) => history.held_ns = cluster.now_ns,
                Err(TryRecvError::Empty) => self.releases.push(response),
                Ok(false) | Err(TryRecvError::Closed) => {}
            }
        }
        Ok(())
    }

    /// Takes the next step if that is due, and sends the copies that are due.
    pub(super) fn act(&mut self, cluster: &Cluster, history: &mut History, random: &mut StdRng) {
        let now_ns = cluster.now_ns;
        match self.state {
            State::Resting { until_ns } if now_ns >= until_ns => {
                (self.owner, self.began_ns) = (format!("owner-{}", history.next_call()), now_ns);
                self.call(now_ns, history, random);
            }
            State::Pausing { until_ns } if now_ns >= until_ns => self.call(now_ns, history, random),
            State::Calling { number, leaves_ns, .. } if now_ns >= leaves_ns => {
                self.copies.retain(|(call, _)| *call != number);
                self.end(cluster, history, random, 0.5);
            }
            State::Calling { number, keeps_place, .. } => {
                self.continue_call(cluster, history, random, number, keeps_place);
            }
            State::Holding { until_ns } if now_ns >= until_ns => self.end(cluster, history, random, 0.95),
            _ => {}
        }

        let due: Vec<_> = self.delayed.extract_if(.., |(due_ns, _)| *due_ns <= now_ns).collect();
        for (_, call) in due {
            self.send_copy(cluster, call, random);
        }
    }

    /// Begins a call, and schedules its copies.
    fn call(&mut self, now_ns: u64, history: &mut History, random: &mut StdRng) {
        let waits_ms = if self.is_live { &LIVE_WAITS_MS[..] } else { &WAITS_MS[..] };
        let wait_ms = waits_ms[random.random_range(0..waits_ms.len())];
        let keeps_place = self.is_live || random.random_bool(0.7);
        let number = history.record_call(&self.owner, now_ns);
        let call = Arc::new(Call {
            number,
            key: self.key.clone(),
            owner: self.owner.clone(),
            wait: Duration::from_millis(wait_ms),
            keeps_place,
            valid_until: OnceLock::new(),
        });

        self.delayed.push((now_ns, call.clone()));
        for _ in 0..random.random_range(0..=EXTRA_COPIES_MAX) {
            let delay_ns_max = COPY_DELAYS_NS_MAX[random.random_range(0..COPY_DELAYS_NS_MAX.len())];
            self.delayed.push((now_ns + random.random_range(0..=delay_ns_max), call.clone()));
        }

        let leaves = !self.is_live && random.random_bool(0.1);
        let leaves_ns = if leaves { now_ns + random.random_range(0..=wait_ms * MS) } else { u64::MAX };
        self.state = State::Calling { number, keeps_place, leaves_ns };
    }

    fn send_copy(&mut self, cluster: &Cluster, call: Arc<Call>, random: &mut StdRng) {
        let Some(&machine) = cluster.reachable().choose(random) else {
            return;
        };
        let (mut sender, response) = oneshot::channel();
        self.copies.push((call.number, response));

        machine.spawn(move |node| async move {
            let result = tokio::select! {
                biased;
                () = sender.closed() => None,
                result = call.send(&node) => result,
            };
            if let Some(result) = result {
                // The client may have left in the meantime.
                let _ = sender.send(result);
            }
        });
    }

    /// Ends a call if one of its copies has got a result, or if all have failed.
    fn continue_call(
        &mut self,
        cluster: &Cluster,
        history: &mut History,
        random: &mut StdRng,
        number: usize,
        keeps_place: bool,
    ) {
        let now_ns = cluster.now_ns;
        let is_granted = history.is_granted(number);
        if is_granted.is_none() && self.copies.iter().any(|(call, _)| *call == number) {
            return;
        }

        // A client cancels its hedges, but the nodes do not always notice that.
        if random.random_bool(0.5) {
            self.copies.retain(|(call, _)| *call != number);
        }

        match is_granted {
            Some(true) => {
                let hold_ns_max = if random.random_bool(0.03) { 2 * TTL_MS * MS } else { HOLD_NS_MAX };
                self.state = State::Holding { until_ns: now_ns + random.random_range(0..=hold_ns_max) };
            }
            Some(false) if !keeps_place => self.end(cluster, history, random, 0.0),
            Some(false) => {
                let pauses = !self.is_live && random.random_bool(0.1);
                let pause_ns = if pauses { random.random_range(0..=PAUSE_NS_MAX) } else { 0 };
                self.state = State::Pausing { until_ns: now_ns + pause_ns };
            }
            None => self.state = State::Pausing { until_ns: now_ns + RETRY_PAUSE_NS },
        }
    }

    /// Gives up the owner's name. With the probability `releases`, the client first releases its lock or its
    /// place.
    fn end(&mut self, cluster: &Cluster, history: &mut History, random: &mut StdRng, releases: f64) {
        self.state = State::Resting { until_ns: cluster.now_ns + random.random_range(0..=HOLD_NS_MAX) };
        if !random.random_bool(releases) {
            return;
        }

        let Some(&machine) = cluster.reachable().choose(random) else {
            return;
        };
        history.record_release(&self.owner, cluster.now_ns);
        let (sender, response) = oneshot::channel();
        self.releases.push(response);

        let (key, owner) = (self.key.clone(), self.owner.clone());
        machine.spawn(move |node| async move {
            // The receiver is gone only at the end of the simulation.
            let _ = sender.send(request::release(&node, key, owner).await);
        });
    }
}
