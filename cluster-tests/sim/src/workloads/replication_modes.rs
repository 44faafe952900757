//! Simulates `semi-sync` namespaces, which acknowledge writes before they are on disk, and `async` ones,
//! which acknowledge them before they are committed. Both may lose their most recent acknowledged writes in
//! a fault. A client measures which writes are lost, and the final check compares that with the documented
//! limit.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_checker::write_loss_window;
use quorate_checker::write_loss_window::AcknowledgedWrite;
use quorate_cluster::ClusterNode;
use quorate_config::namespace::ReplicationMode;
use quorate_config::read_consistency::Consistency;
use quorate_group::limits::ASYNC_LAG_MAX;
use quorate_node::Read;
use quorate_node::{Acknowledge, Order, RequestContext, Requesters};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::{Command, Condition, Content, Expiry, Reply, Set};
use quorate_state::map::ValuePart;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::{DurabilityMode, Fault, Plan};
use crate::simulation::{Simulation, Workload};
use crate::workloads::final_read::read_metadata;
use crate::world::clock::{MS, SECOND};
use crate::world::seed::Seed;

/// The namespace in which writes may be lost.
const NAMESPACE: NamespaceId = 9;
/// The pause between two writes, ns.
const PAUSE_NS: u64 = 12 * MS;
/// The request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a healthy cluster may take to change settings or to read all keys, ns.
const WITHIN_NS: u64 = 30 * SECOND;

/// Sets the namespaces' replication mode according to the plan.
pub(crate) fn configure(sim: &mut Simulation) -> Result<(), Violation> {
    // `SemiSync` changes namespace 0, which the ordinary clients use, because its faults must lose no write.
    // In `Blackout`, majorities lose power.
    let (namespace, kind) = match sim.cluster.plan.durability {
        DurabilityMode::None => return Ok(()),
        DurabilityMode::SemiSync => (0, ReplicationMode::SemiSync),
        DurabilityMode::Blackout => (NAMESPACE, ReplicationMode::SemiSync),
        DurabilityMode::Async => (NAMESPACE, ReplicationMode::Async),
    };
    sim.until("every node can serve", WITHIN_NS, Cluster::all_ready)?;
    let (sender, mut receiver) = oneshot::channel();
    sim.cluster.machines[&1].spawn(move |node| async move {
        while node
            .namespaces()
            .change(Requesters::NONE, &namespace.to_string(), |own| own.replication_mode = Some(kind))
            .await
            .is_err()
        {
            tokio::time::sleep(REQUEST_TIMEOUT).await;
        }
        let _ = sender.send(());
    });
    sim.until("the replication is set", WITHIN_NS, |_| receiver.try_recv().is_ok())
}

/// A client that writes new keys sequentially to the relaxed namespace. It stays with one node for as long as
/// that node responds.
pub(crate) struct LossWorkload {
    random: StdRng,
    node: Option<u64>,
    /// When the next write is due, in ns. `u64::MAX` disables the client.
    next_ns: u64,
    /// The write in flight: its call time, which determines its key, and its reply channel.
    in_flight: Option<(u64, oneshot::Receiver<Reply>)>,
    acknowledged: Vec<(Key, AcknowledgedWrite)>,
    missed: MissedKeys,
}

/// The keys that a read right after their write did not find.
#[derive(Clone, Default)]
struct MissedKeys(Arc<Mutex<Vec<Key>>>);

impl MissedKeys {
    fn lock(&self) -> MutexGuard<'_, Vec<Key>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LossWorkload {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        Self {
            random: seed.stream("risky writer"),
            node: None,
            next_ns: if matches!(plan.durability, DurabilityMode::Blackout | DurabilityMode::Async) {
                0
            } else {
                u64::MAX
            },
            in_flight: None,
            acknowledged: Vec::new(),
            missed: MissedKeys::default(),
        }
    }

    fn poll_reply(&mut self, now_ns: u64) {
        let Some((called_ns, receiver)) = &mut self.in_flight else { return };
        match receiver.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Closed) => self.node = None,
            Ok(reply) => {
                let version = if let Reply::Written(written) = reply { Some(written.version) } else { None };
                let called = Duration::from_nanos(*called_ns);
                let acknowledged_at = Duration::from_nanos(now_ns);
                self.acknowledged.push((
                    key(*called_ns),
                    AcknowledgedWrite { called, acknowledged_at, version, survived: false },
                ));
            }
        }
        (self.in_flight, self.next_ns) = (None, now_ns + PAUSE_NS);
    }
}

impl Workload for LossWorkload {
    /// Polls for a reply, or sends the next write to a reachable machine.
    fn tick(&mut self, cluster: &mut Cluster) {
        if !cluster.clients_active {
            return;
        }
        let now_ns = cluster.now_ns;
        let machines = cluster.reachable();
        self.poll_reply(now_ns);
        if self.in_flight.is_some() || now_ns < self.next_ns {
            return;
        }
        let known = machines.iter().find(|machine| Some(machine.number) == self.node);
        let Some(machine) = known.or_else(|| machines.choose(&mut self.random)) else { return };
        let ((sender, receiver), missed) = (oneshot::channel(), self.missed.clone());
        machine.spawn(move |node| write_and_read(node, key(now_ns), sender, missed));
        (self.node, self.in_flight) = (Some(machine.number), Some((now_ns, receiver)));
    }

    /// Reads every acknowledged key, and checks that the losses stay within the allowed window.
    fn check_final_state(&mut self, sim: &mut Simulation, node: u64) -> Result<(), Violation> {
        let (keys, mut writes): (Vec<Key>, Vec<AcknowledgedWrite>) =
            self.acknowledged.iter().cloned().unzip();
        if keys.is_empty() {
            return Ok(());
        }
        let found = read_metadata(sim, node, keys.clone())?;
        for ((key, write), found) in keys.iter().zip(&mut writes).zip(found) {
            write.survived =
                found.map_err(|error| Violation::new("liveness", error.to_string()))?.entry.is_some();
            if write.survived && self.missed.lock().contains(key) {
                return Err(Violation::new(
                    "stale-read",
                    format!("{key:?} was missing in a read after its acknowledged write, but exists now"),
                ));
            }
        }
        let losses = write_loss_window::check_losses(&writes, loss_window(&sim.cluster))
            .map_err(|why| Violation::new("lost-write", why.to_string()))?;
        sim.cluster.trace.event(losses.to_string());
        Ok(())
    }
}

/// Returns the key of the write at this time. The hash tag puts all these keys into one group.
fn key(called_ns: u64) -> Key {
    Key::new(NAMESPACE, format!("{{risk}}{}", called_ns / MS).as_bytes())
        .expect("keys of a simulation are short")
}

/// Writes a key, and then reads it. The read may miss the key only if the write is lost for good.
async fn write_and_read(node: ClusterNode, key: Key, sender: oneshot::Sender<Reply>, missed: MissedKeys) {
    let content = Content::Octets;
    let expiry = Expiry::Default;
    let condition = Condition::None;
    let set = [Command::Set(Set { key: key.clone(), value: Bytes::new(), content, expiry, condition })];
    let written = node.write_pipeline(
        &set,
        Order::Pipeline,
        Acknowledge::EarlyIfAsync,
        RequestContext::internal(Instant::now() + REQUEST_TIMEOUT),
    );
    let written = written.await.results.pop();
    let Some(Ok(written)) = written else { return };
    let _ = sender.send(written.reply);
    let read = Read {
        key: key.clone(),
        consistency: Consistency::Linearizable,
        max_staleness: None,
        part: ValuePart::Metadata,
    };
    if node
        .read(read, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT))
        .await
        .is_ok_and(|found| found.entry.is_none())
    {
        missed.lock().push(key);
    }
}

/// The time span of writes that one fault may lose. Administrative operations may lose none.
fn loss_window(cluster: &Cluster) -> Option<Duration> {
    let is_planned = |fault: &Fault| matches!(fault, Fault::Transfer | Fault::MoveSlots | Fault::Snapshot);
    match cluster.plan.durability {
        _ if cluster.plan.faults.iter().all(is_planned) => None,
        DurabilityMode::Async => Some(ASYNC_LAG_MAX),
        _ => Some(Duration::from_millis(cluster.machines[&1].config.sync_within)),
    }
}
