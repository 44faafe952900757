//! The state that all parts of a node's transport share: node id, cluster, clock, counters and the stop
//! signal. A *lane* is one of the separate connections to a peer. The control and bulk lanes carry calls.
//! The liveness lane carries the periodic *status messages*, which detect failures and probe the direct
//! link. A peer without a working direct link is reached through a *relay*, a third node.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_primitives::NodeId;
use quorate_primitives::version::ClusterVersion;
use quorate_runtime::random;
use quorate_runtime::task_supervision::{TaskMonitor, poll_only_when_woken};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Lane;
use super::calls::renewal::Renewals;
use super::health::absence::Absences;
use super::health::liveness::EventLoop;
use super::health::quick_rate::QuickRate;
use super::health::status::StatusExchange;
use super::identity::handshake::{HandshakeError, check_version};
use super::identity::incompatibility::IncompatiblePeers;
use super::identity::moves::KnownMoves;
use super::identity::quarantine::Quarantine;
use super::options::{BACKOFF_MAX, BACKOFF_MIN, DIAL_ROUND_TRIPS, QUICK_ROUND_TRIP_MS, Tuning};
use super::routing::routes::Route;
use super::stats::Counters;
use super::wire::network_backend::Net;
use crate::limits::ROUND_TRIP_ADAPTED_MS_MAX;

/// The shared state of all tasks of a transport.
#[derive(Debug)]
pub(crate) struct TransportContext {
    pub(crate) node: NodeId,
    pub(crate) net: Net,
    pub(crate) tuning: Tuning,
    pub(crate) counters: Counters,
    pub(crate) task_monitor: TaskMonitor,
    /// The heartbeat interval.
    pub(crate) heartbeat: Duration,
    /// Whether this node's event loop makes progress.
    pub(crate) event_loop: EventLoop,
    pub(crate) absences: Absences,
    pub(crate) status: StatusExchange,
    pub(crate) quick_rate: QuickRate,
    /// The nodes that are refused because they have run in two processes at once.
    pub(crate) quarantine: Quarantine,
    pub(crate) incompatible_peers: IncompatiblePeers,
    /// The oldest protocol version with which this node communicates.
    pub(crate) oldest_version: AtomicU16,
    pub(crate) moves: KnownMoves,
    /// Coordinates the replacement of connections after a change of certificates.
    pub(crate) renewals: Renewals,
    /// The runtime of the liveness thread, which drives the connections for status messages. It is set once
    /// that thread has started.
    pub(crate) liveness_runtime: OnceLock<Handle>,
    /// A counter that increases whenever a peer's health state changes, or its control lane goes down.
    health: watch::Sender<u64>,
    cluster: OnceLock<u128>,
    started: Instant,
    runtime: Handle,
    stop: watch::Sender<bool>,
}

impl TransportContext {
    /// Returns the context of a node. Its tasks run on the current runtime.
    pub(crate) fn new(node: NodeId, net: Net, heartbeat: Duration, tuning: Tuning) -> Self {
        Self {
            node,
            net,
            tuning,
            counters: Counters::default(),
            task_monitor: TaskMonitor::default(),
            heartbeat,
            event_loop: EventLoop::default(),
            absences: Absences::default(),
            status: StatusExchange::new(node, random::bits64(), heartbeat),
            quick_rate: QuickRate::default(),
            quarantine: Quarantine::default(),
            incompatible_peers: IncompatiblePeers::default(),
            oldest_version: AtomicU16::new(ClusterVersion::PREVIOUS.0),
            moves: KnownMoves::default(),
            renewals: Renewals::default(),
            liveness_runtime: OnceLock::new(),
            health: watch::Sender::new(0),
            cluster: OnceLock::new(),
            started: Instant::now(),
            runtime: Handle::current(),
            stop: watch::Sender::new(false),
        }
    }

    /// Returns the measured round trip over the route to a peer, or zero if no route works. It is at most
    /// [`ROUND_TRIP_ADAPTED_MS_MAX`].
    pub(crate) fn round_trip(&self, peer: NodeId) -> Duration {
        let measured_ms = self.status.routes().link(peer).round_trip_ms;
        Duration::from_millis(measured_ms.unwrap_or(0).min(ROUND_TRIP_ADAPTED_MS_MAX).into())
    }

    /// Returns whether the direct link to a peer is in use, and fast enough for the quick rate.
    pub(crate) fn is_near(&self, peer: NodeId) -> bool {
        let link = self.status.routes().link(peer);
        link.route == Route::Direct && link.direct_ms.is_some_and(|ms| ms < QUICK_ROUND_TRIP_MS)
    }

    /// Returns the timeout of one attempt to connect to a peer. It grows with the round trip. With a fixed
    /// timeout a slow route could never connect, but would stay chosen because its probes succeed.
    pub(crate) fn dial_timeout(&self, peer: NodeId) -> Duration {
        self.tuning.dial + DIAL_ROUND_TRIPS * self.round_trip(peer)
    }

    /// Returns the number of whole heartbeat intervals in the round trip to a peer.
    pub(crate) fn round_trip_intervals(&self, peer: NodeId) -> u32 {
        self.round_trip(peer).div_duration_f64(self.heartbeat) as u32
    }

    /// Returns the longest pause between attempts to open the liveness connection, which probes the direct
    /// link. It is short, so that a restarted peer is found directly before it is found through a relay.
    pub(crate) fn probe_backoff(&self) -> Duration {
        (self.heartbeat * 3 / 2).clamp(BACKOFF_MIN, BACKOFF_MAX)
    }

    /// Refuses a peer whose build this node must not communicate with.
    pub(crate) fn check_version(&self, theirs: u16) -> Result<(), HandshakeError> {
        check_version(theirs, self.oldest_version.load(Ordering::Acquire))
    }

    /// Returns the cluster id of this node, or 0 if it has none yet.
    pub(crate) fn cluster(&self) -> u128 {
        self.cluster.get().copied().unwrap_or(0)
    }

    /// Sets the cluster id if it is not set yet. Returns whether the node now belongs to `cluster`. The id 0
    /// means "no cluster" and sets nothing.
    pub(crate) fn set_cluster(&self, cluster: u128) -> bool {
        cluster != 0 && *self.cluster.get_or_init(|| cluster) == cluster
    }

    pub(crate) fn is_same_cluster(&self, cluster: u128) -> bool {
        cluster != 0 && cluster == self.cluster()
    }

    /// Runs a task until it ends or the transport stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_for(Lane::Control, task);
    }

    /// Runs a task as [`Self::spawn`] does, on the runtime that drives the connections of `lane`.
    pub(crate) fn spawn_for(&self, lane: Lane, task: impl Future<Output = ()> + Send + 'static) {
        // The future is boxed so that all tasks have one type, which keeps the binary small.
        self.spawn_boxed(lane, Box::pin(task));
    }

    fn spawn_boxed(&self, lane: Lane, task: BoxFuture<'static, ()>) {
        let runtime = match lane {
            Lane::Control | Lane::Bulk => &self.runtime,
            Lane::Liveness => self.liveness_runtime.get().unwrap_or(&self.runtime),
        };
        let mut stop = self.stop.subscribe();
        runtime.spawn(async move {
            tokio::select! {
                biased;
                () = stopped(&mut stop) => {}
                () = task => {}
            }
        });
    }

    /// Runs a task as [`Self::spawn`] does. If it panics, the node is no longer ready.
    pub(crate) fn spawn_essential(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn(self.task_monitor.essential(name, task));
    }

    pub(crate) fn health_changed(&self) {
        self.health.send_modify(|changes| *changes += 1);
    }

    /// Returns a receiver that sees the changes of peers' states from now on.
    pub(crate) fn watch_health(&self) -> watch::Receiver<u64> {
        self.health.subscribe()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Waits until all tasks have ended. Each of them holds a receiver of the stop signal.
    pub(crate) async fn ended(&self) {
        self.stop.closed().await;
    }
}

/// Waits until the stop signal is `true` or its sender is dropped.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    poll_only_when_woken(async { drop(stop.wait_for(|stop| *stop).await) }).await;
}

/// The time at which something was last received or observed. Any task can read and write it.
#[derive(Debug, Default)]
pub(crate) struct LastContact(AtomicU64);

impl LastContact {
    pub(crate) fn record(&self, context: &TransportContext) {
        // The stored value is one more than the time, because 0 means never.
        let at_ms = context.started.elapsed().as_millis() as u64 + 1;
        self.0.fetch_max(at_ms, Ordering::Relaxed);
    }

    /// Returns the time since something was last received, to the millisecond. Returns `None` if nothing ever
    /// was.
    pub(crate) fn ago(&self, context: &TransportContext) -> Option<Duration> {
        let at = Duration::from_millis(self.0.load(Ordering::Relaxed).checked_sub(1)?);
        Some(context.started.elapsed().saturating_sub(at))
    }
}
