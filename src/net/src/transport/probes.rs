//! Probes: pings that measure the direct links, and carry the reports from which routes are chosen.
//!
//! Only the pings of [`Lane::Liveness`] are timed. That lane is never relayed, carries no data and needs the
//! event loop of neither node, so they measure the network alone. Over any other route, the control lane
//! carries the reports.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_base::NodeId;
use quorate_base::codec::{Decoder, put_value};
use tokio::time::Instant;

use super::Lane;
use super::frame::{FrameError, FrameKind, PeerFrame};
use super::routes::RouteTable;

/// Creates and evaluates the probes of one node.
#[derive(Debug)]
pub(super) struct Probes {
    started: Instant,
    routes: Mutex<RouteTable>,
    /// This node's encoded report, as of the last interval.
    report: Mutex<Bytes>,
    /// A copy that requests read without the lock.
    longest_round_trip_ms: AtomicU32,
}

impl Probes {
    pub(super) fn new(node: NodeId) -> Self {
        let routes = RouteTable::new(node);
        Self {
            started: Instant::now(),
            report: Mutex::new(encode_report(&routes)),
            routes: Mutex::new(routes),
            longest_round_trip_ms: AtomicU32::new(0),
        }
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, RouteTable> {
        self.routes.lock()
    }

    pub(super) fn longest_round_trip_ms(&self) -> u32 {
        self.longest_round_trip_ms.load(Ordering::Relaxed)
    }

    /// Ends one probe interval. Returns the ping for the next one, whose call number is its send time in µs.
    pub(super) fn tick(&self) -> PeerFrame {
        let report = {
            let mut routes = self.routes();
            routes.tick();
            self.longest_round_trip_ms.store(routes.longest_round_trip_ms(), Ordering::Relaxed);
            encode_report(&routes)
        };
        *self.report.lock() = report.clone();
        let call = self.started.elapsed().as_micros() as u64;
        PeerFrame { call, ..PeerFrame::control(FrameKind::Ping, report) }
    }

    /// Handles a peer's ping, and returns the pong.
    pub(super) fn receive_ping(&self, peer: NodeId, ping: PeerFrame) -> Result<PeerFrame, FrameError> {
        self.record_report(peer, ping.body)?;
        Ok(PeerFrame { call: ping.call, ..PeerFrame::control(FrameKind::Pong, self.report.lock().clone()) })
    }

    pub(super) fn receive_pong(&self, peer: NodeId, lane: Lane, pong: PeerFrame) -> Result<(), FrameError> {
        if lane == Lane::Liveness {
            let round_trip = self.started.elapsed().saturating_sub(Duration::from_micros(pong.call));
            self.routes().record_round_trip(peer, round_trip);
        }
        self.record_report(peer, pong.body)
    }

    fn record_report(&self, peer: NodeId, body: Bytes) -> Result<(), FrameError> {
        let report = Decoder::new(body).value().map_err(|_| FrameError::BadReport)?;
        self.routes().record_report(peer, report);
        Ok(())
    }
}

fn encode_report(routes: &RouteTable) -> Bytes {
    let mut out = Vec::new();
    put_value(&mut out, &routes.own_report());
    out.into()
}
