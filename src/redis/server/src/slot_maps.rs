//! Keeps a Redis Cluster client from missing keys because its slot map is outdated.
//!
//! A *listing* is `SCAN`, `KEYS`, `DBSIZE` or `RANDOMKEY`. The client sends it to each primary of its map,
//! and each covers the slots that it leads. No `MOVED` corrects that map, so keys would be missed if they
//! are at a primary that the client does not know, or move to one that it has queried already.
//!
//! - A node counts the nodes that have become primaries, and the times that it has lost slots. If a count has
//!   risen since a connection was opened or got a map, its next listing gets `CLUSTERDOWN`, upon which
//!   clients reload their maps. That happens only once, because they may do so at another node.
//! - Some clients, such as redis-py, keep no connection from their start. The first listing of a connection
//!   is therefore also checked against the [maps](LoadedMaps) that were loaded from the same IP address.
//! - A cursor has a *tag* that changes when the node loses slots. A scan with another tag continues over all
//!   slots, which is allowed because `SCAN` may return a key several times. So does a scan that may be from
//!   either a current or an outdated map.

mod loaded_maps;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::{Mutex, MutexGuard};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_cluster::{ClusterNode, ServedSlots, Topology};
use quorate_node::Scope;
use quorate_primitives::NodeId;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_runtime::clock;
use tokio::time::{Instant, sleep, timeout};

use self::loaded_maps::{LoadedMaps, MapAge};
use crate::RespShared;
use crate::limits::SLOT_MAP_CHECK_INTERVAL;
use crate::session::Session;

/// The first bit of a cursor's tag. The lower bits are a position, which is a slot and a 32-bit hash.
const TAG_SHIFT: u32 = SLOTS.ilog2() + u32::BITS;
/// The largest tag. Cursors stay below 2^53, because some clients keep them in a double. The tag 0 stands for
/// all slots.
const TAG_MAX: u64 = (1 << (f64::MANTISSA_DIGITS - TAG_SHIFT)) - 1;

/// The changes of the cluster that outdate the slot maps of this node's clients.
#[derive(Debug)]
pub(crate) struct SlotMaps(Mutex<History>);

#[derive(Debug, Default)]
struct History {
    primaries: BTreeSet<NodeId>,
    /// The slots that this node leads, in order.
    led: Vec<RangeInclusive<Slot>>,
    /// How often `primaries` has gained a node.
    new_primaries: u64,
    /// How often `led` has lost a slot.
    losses: u64,
    loaded: LoadedMaps,
    /// Makes it unlikely that a cursor from before a restart has the present tag.
    tag_offset: u64,
}

impl History {
    fn changes(&self) -> u64 {
        self.new_primaries + self.losses
    }

    fn tag(&self) -> u64 {
        1 + (self.tag_offset + self.losses) % TAG_MAX
    }

    fn leads(&self, slot: Slot) -> bool {
        let at = self.led.partition_point(|slots| *slots.end() < slot);
        self.led.get(at).is_some_and(|slots| slots.contains(&slot))
    }

    fn update(&mut self, node: &ClusterNode, topology: &Topology) {
        let primaries: BTreeSet<NodeId> = topology.slots.iter().filter_map(|range| range.contact).collect();
        if !self.primaries.is_empty() && !primaries.is_subset(&self.primaries) {
            self.new_primaries += 1;
        }
        self.primaries = primaries;

        let led = topology.slots.iter().filter(|range| node.storage().leads(range.group));
        let before = std::mem::replace(&mut self.led, led.map(|range| range.from..=range.to).collect());
        if before != self.led && before.into_iter().flatten().any(|slot| !self.leads(slot)) {
            self.losses += 1;
        }
    }
}

impl SlotMaps {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(History { tag_offset: clock::wall_ms().as_ms(), ..History::default() }))
    }

    /// Adds the present topology to the history, and returns both. The topology is read under the lock, so
    /// that an older one never follows a newer one.
    fn observe(&self, node: &ClusterNode) -> Result<(MutexGuard<'_, History>, Topology)> {
        let mut history = self.0.lock();
        let topology = node.status().topology()?;
        history.update(node, &topology);
        Ok((history, topology))
    }
}

/// Observes the topology while no client does. A node may stop being a primary and become one again, and a
/// client may load its map from another node in between. Never returns.
pub(crate) async fn follow(shared: &RespShared) {
    let node = loop {
        match shared.node() {
            Some(node) => break node,
            None => sleep(SLOT_MAP_CHECK_INTERVAL).await,
        }
    };

    // Only the groups with a replica on this node report their changes.
    let mut roles = node.storage().replicas.deps().roles.subscribe();
    loop {
        drop(shared.slot_maps.observe(node));
        let _ = timeout(SLOT_MAP_CHECK_INTERVAL, roles.changed()).await;
    }
}

/// What this node knows about the slot map of one connection's client.
#[derive(Debug)]
pub(crate) struct ClientMap {
    maps: Arc<SlotMaps>,
    address: IpAddr,
    /// The number of [changes](History::changes) that the client's map is assumed to reflect.
    changes_seen: AtomicU64,
    /// Whether the client's map may be older than the connection.
    has_earlier_map: AtomicBool,
    /// Whether the connection has loaded a map since its last listing.
    has_unused_map: AtomicBool,
}

impl ClientMap {
    /// Returns the state of a new connection.
    pub(crate) fn new(shared: &RespShared, address: IpAddr) -> Self {
        let maps = shared.slot_maps.clone();
        let changes = |node| maps.observe(node).ok().map(|(history, _)| history.changes());
        let changes_seen = shared.node().and_then(changes).unwrap_or(0).into();
        Self { maps, address, changes_seen, has_earlier_map: true.into(), has_unused_map: false.into() }
    }

    /// Returns the topology from which the client is about to get a new map.
    pub(crate) fn reload(&self, node: &ClusterNode) -> Result<Topology> {
        let (mut history, topology) = self.maps.observe(node)?;
        self.changes_seen.store(history.changes(), Relaxed);
        self.has_earlier_map.store(false, Relaxed);
        self.has_unused_map.store(true, Relaxed);

        let History { loaded, primaries, .. } = &mut *history;
        loaded.add(self.address, primaries, Instant::now());
        Ok(topology)
    }

    /// Records that the client is starting, and so has just loaded a map, perhaps from a node that is no
    /// primary and gets no listings.
    pub(crate) fn record_start(&self, node: &ClusterNode) {
        if let Ok((mut history, _)) = self.maps.observe(node) {
            let History { loaded, primaries, .. } = &mut *history;
            loaded.add(self.address, primaries, Instant::now());
        }
    }

    /// Estimates the age of the client's map. From then on, the map counts as current.
    fn take_age(&self, history: &mut History) -> MapAge {
        let has_missed_change = self.changes_seen.swap(history.changes(), Relaxed) < history.changes();
        let History { loaded, primaries, .. } = history;

        let mut age = MapAge::Current;
        if self.has_earlier_map.swap(false, Relaxed) {
            age = loaded.claim(self.address, primaries, Instant::now());
        } else if self.has_unused_map.swap(false, Relaxed) {
            // The map that this connection has loaded must not excuse the listing of another client.
            loaded.claim_current(self.address, primaries, Instant::now());
        }
        if has_missed_change { MapAge::Outdated } else { age }
    }
}

/// The client of one command or script that may list keys. It is `None` on the standalone port.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lister(Option<Arc<ClusterLister>>);

#[derive(Debug)]
struct ClusterLister {
    map: Arc<ClientMap>,
    /// A script can be executed several times, and its client only gets the last result. It must therefore be
    /// refused again.
    is_refused: AtomicBool,
}

impl ClusterLister {
    /// Returns the error that makes the client reload its map.
    fn refuse(&self, history: &History) -> Error {
        self.is_refused.store(true, Relaxed);
        self.map.changes_seen.store(history.changes(), Relaxed);

        let cause = if history.led.is_empty() { "this node leads no slots" } else { "slots have moved" };
        let detail = format!("{cause}; reload the slot map, and query all primaries again");
        Error::of_read(ErrorKind::NoLeader, detail)
    }
}

impl Lister {
    pub(crate) fn of(session: &Session) -> Self {
        Self(session.slot_map.clone().map(|map| Arc::new(ClusterLister { map, is_refused: false.into() })))
    }

    /// Begins a listing. For a page of a scan, `cursor` is the client's.
    ///
    /// # Errors
    /// `no-leader` if the client's map may be outdated, or sends it here for slots that have no leader.
    pub(crate) fn begin(&self, node: &ClusterNode, cursor: Option<u64>) -> Result<Listing> {
        let Some(lister) = &self.0 else { return Ok(Listing { position: cursor.unwrap_or(0), led: None }) };
        let (mut history, topology) = lister.map.maps.observe(node)?;
        let led = Some((lister.clone(), history.losses));

        if let Some(cursor @ 1..) = cursor {
            let tag = (cursor >> TAG_SHIFT) & TAG_MAX;
            let position = cursor & !(TAG_MAX << TAG_SHIFT);
            return Ok(Listing { position, led: led.filter(|_| tag == history.tag()) });
        }

        let is_refused = lister.is_refused.load(Relaxed);
        match if is_refused { MapAge::Outdated } else { lister.map.take_age(&mut history) } {
            MapAge::Outdated => return Err(lister.refuse(&history)),
            MapAge::Doubtful if cursor.is_some() => return Ok(Listing { position: 0, led: None }),
            MapAge::Doubtful | MapAge::Current => {}
        }

        // While a group has no leader, the map names one of its voters, whose listing would omit the group.
        let is_omitted =
            |range: &&ServedSlots| range.contact == Some(topology.me) && !history.leads(range.from);
        if let Some(range) = topology.slots.iter().find(is_omitted) {
            return Err(Error::of_read(ErrorKind::NoLeader, format!("group {} has no leader", range.group)));
        }
        Ok(Listing { position: 0, led })
    }
}

/// A listing, or one page of a scan, that is being executed.
#[derive(Debug)]
pub(crate) struct Listing {
    /// Where the page begins: the client's cursor without its tag.
    pub(crate) position: u64,
    /// If only the slots that this node leads are covered: the client, and the losses so far.
    led: Option<(Arc<ClusterLister>, u64)>,
}

impl Listing {
    pub(crate) fn scope(&self) -> Scope {
        if self.led.is_some() { Scope::LedHere } else { Scope::All }
    }

    /// Ends a listing other than a scan.
    ///
    /// # Errors
    /// `no-leader` if this node has lost slots meanwhile, whose keys the result may lack.
    pub(crate) fn finish(self, node: &ClusterNode) -> Result<()> {
        let Some((lister, losses)) = self.led else { return Ok(()) };
        let (history, _) = lister.map.maps.observe(node)?;
        if history.losses == losses { Ok(()) } else { Err(lister.refuse(&history)) }
    }

    /// Ends a page, after which the scan continues at the position `next`. Returns the client's next cursor.
    ///
    /// # Errors
    /// For a first page, as for [`Self::finish`].
    pub(crate) fn finish_page(self, node: &ClusterNode, next: u64) -> Result<u64> {
        let Some((lister, losses)) = self.led else { return Ok(next) };
        let (history, _) = lister.map.maps.observe(node)?;

        if history.losses == losses {
            Ok(if next == 0 { 0 } else { next | (history.tag() << TAG_SHIFT) })
        } else if self.position != 0 {
            // The page may lack the lost slots. Without a tag, the cursor repeats it over all slots.
            Ok(self.position)
        } else {
            Err(lister.refuse(&history))
        }
    }
}
