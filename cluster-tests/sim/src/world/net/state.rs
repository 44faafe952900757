//! The state of all simulated connections, and how it advances with time.
//!
//! Lost, duplicated and reordered packets appear only as delay, as they do over TCP. A partition delays data
//! until the first retransmission after it heals, and a lost packet delays everything behind it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Waker;

use rand::rngs::StdRng;

use super::link::{Link, Links, retransmit_ns};
use super::pipe::{Pipe, Segment};
use crate::world::trace::Trace;

/// An end of a connection: 0 is the end that connected, and 1 the end that accepted. Each end writes to the
/// pipe with its index and reads from the other.
pub(super) type Side = usize;

/// One attempt to connect.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) from: u64,
    pub(super) to: u64,
    /// When the handshake completes, if packets get through at that time.
    pub(super) at_ns: u64,
    pub(super) waker: Option<Waker>,
    /// `None` while the attempt is pending. Then the number of the connection, or `Some(None)` if it was
    /// refused.
    pub(super) result: Option<Option<u64>>,
}

/// A machine's listening socket.
#[derive(Debug, Default)]
pub(super) struct Listening {
    /// The numbers of the established connections that the process has not taken yet.
    pub(super) accepted: VecDeque<u64>,
    pub(super) waker: Option<Waker>,
}

pub(super) struct State {
    pub(super) now_ns: u64,
    pub(super) random: StdRng,
    pub(super) links: Links,
    /// Machines without power, which never respond.
    pub(super) powered_off: BTreeSet<u64>,
    /// The listeners, by machine.
    pub(super) listening: BTreeMap<u64, Listening>,
    /// The two pipes of each connection, by its number. The index of a pipe is the `Side` that writes to
    /// it.
    pub(super) connections: BTreeMap<u64, [Pipe; 2]>,
    pub(super) attempts: BTreeMap<u64, Attempt>,
    /// The last number that was given to a connection or an attempt.
    pub(super) last: u64,
    pub(super) trace: Trace,
}

impl State {
    pub(super) fn new(random: StdRng, trace: Trace) -> Self {
        Self {
            now_ns: 0,
            random,
            links: Links::default(),
            powered_off: BTreeSet::new(),
            listening: BTreeMap::new(),
            connections: BTreeMap::new(),
            attempts: BTreeMap::new(),
            last: 0,
            trace,
        }
    }

    pub(super) fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Sends a segment from one end of a connection.
    pub(super) fn send(&mut self, connection: u64, side: Side, segment: Segment) {
        let Some(pipes) = self.connections.get_mut(&connection) else { return };
        let pipe = &mut pipes[side];
        let link = self.links.get(pipe.from, pipe.to);
        let bytes = if let Segment::Bytes(bytes) = &segment { bytes.len() } else { 0 };
        pipe.send(segment, self.now_ns, link.busy_ns(bytes), link.delay_ns(&mut self.random));
    }

    /// Processes all events up to `now_ns`.
    pub(super) fn advance(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
        self.complete_attempts();
        let numbers: Vec<u64> = self.connections.keys().copied().collect();
        for connection in numbers {
            self.deliver(connection, 0);
            self.deliver(connection, 1);
        }
        self.connections.retain(|_, pipes| !pipes.iter().all(Pipe::is_over));
    }

    fn complete_attempts(&mut self) {
        let due = |(number, attempt): (&u64, &Attempt)| {
            let is_dropped = self.links.get(attempt.from, attempt.to).drops_connects;
            let due = attempt.result.is_none() && attempt.at_ns <= self.now_ns && !is_dropped;
            (due && self.links.both_ways(attempt.from, attempt.to) && !self.powered_off.contains(&attempt.to))
                .then_some((*number, attempt.from, attempt.to))
        };
        let due: Vec<_> = self.attempts.iter().filter_map(due).collect();
        for (number, from, to) in due {
            let listens = self.listening.contains_key(&to) && !self.links.refuses(from, to);
            let result = listens.then(|| self.connect(from, to));
            self.trace.add(number);
            if let Some(attempt) = self.attempts.get_mut(&number) {
                attempt.result = Some(result);
                if let Some(waker) = attempt.waker.take() {
                    waker.wake();
                }
            }
        }
    }

    fn connect(&mut self, from: u64, to: u64) -> u64 {
        let connection = self.number();
        self.connections.insert(connection, [Pipe::new(from, to), Pipe::new(to, from)]);
        if let Some(listening) = self.listening.get_mut(&to) {
            listening.accepted.push_back(connection);
            if let Some(waker) = listening.waker.take() {
                waker.wake();
            }
        }
        connection
    }

    /// Delivers what has arrived on one direction of a connection.
    fn deliver(&mut self, connection: u64, side: Side) {
        let Some(pipes) = self.connections.get_mut(&connection) else { return };
        let from = pipes[side].from;
        let to = pipes[side].to;
        let link = self.links.get(from, to);
        if link.cut || self.powered_off.contains(&to) {
            return;
        }

        let mut unwanted = false;
        while let Some(segment) = pipes[side].arrived(self.now_ns, link.packet_bytes_max) {
            // The trace is a hash of all events, which shows whether a seed replays identically. The
            // numbers that are added to it only have to distinguish events.
            self.trace.add(connection * 2 + side as u64);
            match &segment {
                Segment::Bytes(bytes) => self.trace.bytes(bytes),
                Segment::Fin => self.trace.add(1),
                Segment::Reset => pipes[1 - side].fail_writes(),
            }
            unwanted |= pipes[side].reader_gone && matches!(segment, Segment::Bytes(_));
            pipes[side].receive(segment);
        }

        // Acknowledgements take no time, but they need the link in the opposite direction.
        if !self.links.get(to, from).cut {
            pipes[side].acknowledge();
        }
        if unwanted {
            // The socket is closed, so the machine replies with a reset.
            self.send(connection, 1 - side, Segment::Reset);
        }
    }

    /// Changes a link's conditions. If it dropped packets, delivery resumes at the next retransmission. If
    /// it now refuses or drops new connections, the existing connections of that kind are reset.
    pub(super) fn set_link(&mut self, from: u64, to: u64, link: Link) {
        let before = self.links.get(from, to);
        let again = (before.cut && !link.cut)
            || (before.packet_bytes_max.is_some() && link.packet_bytes_max.is_none());
        self.links.set(from, to, link);
        if link.refuses || link.drops_connects {
            let between = |pipes: &&mut [Pipe; 2]| {
                let opened = (pipes[0].from, pipes[0].to);
                opened == (from, to) || (link.refuses && opened == (to, from))
            };
            for pipe in self.connections.values_mut().filter(between).flatten() {
                pipe.abort();
            }
        }
        if again {
            self.resume(|pipe| (pipe.from, pipe.to) == (from, to));
        }
    }

    /// Schedules the next retransmission for the selected pipes.
    pub(super) fn resume(&mut self, which: impl Fn(&Pipe) -> bool) {
        for pipe in self.connections.values_mut().flatten().filter(|pipe| which(pipe)) {
            pipe.resume_ns = self.now_ns + retransmit_ns(&mut self.random);
        }
    }

    /// Closes one end of a connection: with a FIN, with a reset, or silently.
    pub(super) fn close(&mut self, connection: u64, side: Side, how: Close) {
        let Some(pipes) = self.connections.get_mut(&connection) else { return };
        if pipes[side].writer_gone {
            return;
        }
        pipes[side].writer_gone = true;
        pipes[1 - side].reader_gone = true;
        match how {
            Close::Fin => self.send(connection, side, Segment::Fin),
            Close::Reset => self.send(connection, side, Segment::Reset),
            Close::Silence => {}
        }
    }
}

/// How one end closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Close {
    Fin,
    Reset,
    Silence,
}
