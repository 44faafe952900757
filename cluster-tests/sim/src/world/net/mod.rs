//! The simulated network: TCP-like connections between machines, and their failure modes.
//!
//! It simulates latency, jitter, bandwidth, loss (as the delay it causes), one-way and two-way partitions,
//! links that drop only large packets, resets, refused connections, and peers that vanish silently. It does
//! not simulate individual packets, since TCP hides their loss, duplication and reordering.
//!
//! Machine N listens on one port at `10.0.0.N`. The network's behaviour depends only on the seed and the
//! order of calls, and only [`SimNetwork::advance`] delivers data.

mod link;
mod node;
mod pipe;
mod state;
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use rand::RngExt;
use rand::rngs::StdRng;

pub use self::link::Link;
pub(crate) use self::link::NARROW_BYTES_PER_MS;
pub use self::node::NodeNet;
use self::state::{Close, Listening, State};
use self::stream::Connecting;
pub use self::stream::Socket;
use crate::world::trace::Trace;

/// All links and sockets. Clones share the same network.
#[derive(Clone)]
pub struct SimNetwork(Arc<Mutex<State>>);

impl std::fmt::Debug for SimNetwork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimNetwork")
    }
}

/// Where machine `number` listens.
pub fn address(number: u64) -> String {
    format!("10.0.0.{number}:7170")
}

/// The machine an address belongs to.
fn machine(address: &str) -> Option<u64> {
    address.strip_prefix("10.0.0.")?.split_once(':')?.0.parse().ok()
}

impl SimNetwork {
    /// A network without listeners.
    pub fn new(random: StdRng, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(State::new(random, trace))))
    }

    /// Processes all events up to `now_ns`.
    pub fn advance(&self, now_ns: u64) {
        self.lock().advance(now_ns);
    }

    /// Connects machine `from` to an address.
    ///
    /// # Errors
    /// `AddrNotAvailable` if the address is not that of a simulated machine, or the error of the attempt,
    /// such as `ConnectionRefused`.
    pub fn connect(&self, from: u64, to: &str) -> impl Future<Output = io::Result<Socket>> + Send + use<> {
        let attempt = machine(to).map(|to| Connecting::begin(self, from, to));
        async move {
            match attempt {
                Some(attempt) => attempt.await,
                None => Err(io::ErrorKind::AddrNotAvailable.into()),
            }
        }
    }

    /// Starts listening on machine `number`.
    ///
    /// # Errors
    /// `AddrInUse` if the machine is already listening.
    pub fn listen(&self, number: u64) -> io::Result<()> {
        let mut state = self.lock();
        if state.listening.contains_key(&number) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        state.listening.insert(number, Listening::default());
        Ok(())
    }

    /// Returns the next connection that machine `number` accepts, and the number of the machine that opened
    /// it.
    pub fn poll_accept(&self, number: u64, context: &mut Context<'_>) -> Poll<io::Result<(Socket, u64)>> {
        let mut state = self.lock();
        let Some(listening) = state.listening.get_mut(&number) else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        let Some(connection) = listening.accepted.pop_front() else {
            listening.waker = Some(context.waker().clone());
            return Poll::Pending;
        };

        // A connection has two sides, each of which writes to the pipe with its index. Side 0 has
        // connected, and side 1 accepts.
        let from = state.connections.get(&connection).map_or(0, |pipes| pipes[0].from);
        Poll::Ready(Ok((Socket::new(self.clone(), connection, 1), from)))
    }

    /// Closes the listener of machine `number`.
    pub fn stop_listening(&self, number: u64) {
        let mut state = self.lock();
        let waiting = state.listening.remove(&number).map(|listening| listening.accepted);
        for connection in waiting.into_iter().flatten() {
            state.close(connection, 1, Close::Reset);
        }
    }

    /// Handles the death of a machine's process. The kernel closes each of its connections with a FIN or a
    /// reset, at random. With `power_lost` they stay half-open, and the machine is silent until
    /// [`Self::power_on`].
    pub fn crash(&self, number: u64, power_lost: bool) {
        let mut state = self.lock();
        state.listening.remove(&number);
        if power_lost {
            state.powered_off.insert(number);
        }
        let ends: Vec<_> = state.ends_of(number).collect();
        for (connection, side) in ends {
            let graceful = state.random.random_bool(0.5);
            let how = if graceful { Close::Fin } else { Close::Reset };
            state.close(connection, side, if power_lost { Close::Silence } else { how });
        }
        state.attempts.retain(|_, attempt| attempt.from != number);
    }

    /// Powers a machine on. Data sent to the connections it has forgotten then gets a reset.
    pub fn power_on(&self, number: u64) {
        let mut state = self.lock();
        if state.powered_off.remove(&number) {
            state.resume(|pipe| pipe.to == number);
        }
    }

    /// Resets one random connection. Returns `false` if there is none.
    pub fn reset_one(&self, random: &mut StdRng) -> bool {
        let mut state = self.lock();
        let numbers: Vec<u64> = state.connections.keys().copied().collect();
        if numbers.is_empty() {
            return false;
        }
        let connection = numbers[random.random_range(0..numbers.len())];
        if let Some(pipes) = state.connections.get_mut(&connection) {
            for pipe in pipes {
                pipe.abort();
            }
        }
        true
    }

    /// The conditions of the link from one machine to another.
    pub fn link(&self, from: u64, to: u64) -> Link {
        self.lock().links.get(from, to)
    }

    /// Sets the conditions of the link from one machine to another.
    pub fn set_link(&self, from: u64, to: u64, link: Link) {
        self.lock().set_link(from, to, link);
    }

    /// Delivers the bytes in flight from one machine to another within `within_ns`. A segment's arrival is
    /// fixed when it is sent, so the backlog of a narrow link would otherwise outlast that fault by many
    /// seconds.
    pub fn drain(&self, from: u64, to: u64, within_ns: u64) {
        let mut state = self.lock();
        let at_ns = state.now_ns + within_ns;
        let pipes = state.connections.values_mut().flatten();
        for pipe in pipes.filter(|pipe| (pipe.from, pipe.to) == (from, to)) {
            pipe.drain_by(at_ns);
        }
    }

    /// Gives the links between the first `machines` machines an extra latency, which remains when faults
    /// are healed. Either one link gets `max_ns`, so that several writes fit into its delay, or about half
    /// of the links get up to a third of that.
    pub fn add_distances(&self, machines: u64, max_ns: u64, random: &mut StdRng) {
        let distances_ns = &mut self.lock().links.distances_ns;
        if random.random_bool(0.5) {
            let one = random.random_range(1..=machines);
            let other = one % machines + 1;
            return distances_ns.extend([((one, other), max_ns), ((other, one), max_ns)]);
        }
        for from in 1..=machines {
            for to in 1..from {
                if random.random_bool(0.5) {
                    distances_ns.extend(
                        [(from, to), (to, from)].map(|link| (link, random.random_range(0..=max_ns / 3))),
                    );
                }
            }
        }
    }

    /// Resets every link to `usual`.
    pub fn heal(&self, usual: Link) {
        let mut state = self.lock();
        state.links.reset(usual);
        state.resume(|_| true);
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.lock().connections.len()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The connection endpoints on one machine.
    fn ends_of(&self, number: u64) -> impl Iterator<Item = (u64, state::Side)> + use<'_> {
        self.connections.iter().flat_map(move |(&connection, pipes)| {
            let on = |side: state::Side| (pipes[side].from == number).then_some((connection, side));
            [on(0), on(1)].into_iter().flatten()
        })
    }
}
