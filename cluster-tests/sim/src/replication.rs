//! Namespaces that acknowledge writes before they are on disk, and a client that finds out what they lose.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_common::limits::ASYNC_LAG_MAX;
use quorate_common::namespace::Replication;
use quorate_common::config::consistency::Consistency;
use quorate_node::{Node, Read};
use quorate_state::command::{PlainSet, Reply};
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::ValuePart;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::Instant;

use crate::clock::{MS, SECOND};
use crate::cluster::Cluster;
use crate::eviction_check;
use crate::machine::Machine;
use crate::outcome::Violation;
use crate::plan::{Fault, Plan};
use crate::run::Run;
use crate::seed::Seed;
use quorate_checker::losses;
use quorate_checker::losses::AcknowledgedWrite;

/// The namespace in which writes may be lost.
const NAMESPACE: NamespaceId = 9;
/// The pause between two writes, ns.
const PAUSE_NS: u64 = 12 * MS;
/// How long an answer is waited for.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long a healthy cluster may take to change settings or to read all keys, ns.
const WITHIN_NS: u64 = 30 * SECOND;

/// What a simulation risks for speed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Risk {
    /// Nothing: all writes are `sync`.
    None,
    /// All writes are `semi-sync`, and only minorities lose power. So everything is judged as usual.
    SemiSync,
    /// One namespace is `semi-sync`, and majorities lose power.
    Blackout,
    /// One namespace is `async`.
    Async,
}

/// Sets the replication of the namespaces.
pub(crate) fn choose(run: &mut Run) -> Result<(), Violation> {
    let (namespace, kind) = match run.cluster.plan.risk {
        Risk::None => return Ok(()),
        Risk::SemiSync => (0, Replication::SemiSync),
        Risk::Blackout => (NAMESPACE, Replication::SemiSync),
        Risk::Async => (NAMESPACE, Replication::Async),
    };
    run.until("every node can serve", WITHIN_NS, Cluster::all_ready)?;
    let (tell, mut told) = oneshot::channel();
    run.cluster.machines[&1].spawn(move |node| async move {
        while node.change_namespace(&namespace.to_string(), |own| own.replication = Some(kind)).await.is_err()
        {
            tokio::time::sleep(PATIENCE).await;
        }
        let _ = tell.send(());
    });
    run.until("the replication is set", WITHIN_NS, |_| told.try_recv().is_ok())
}

impl Cluster {
    /// Returns whether a machine may lose power now. With [`Risk::SemiSync`] those that may have forgotten something have
    /// to stay a minority of each group's voters.
    pub(crate) fn may_lose_power(&self, number: u64) -> bool {
        let stays_minority = |group| {
            let forgot = |voter: &&u64| **voter == number || self.machines[voter].may_have_forgotten(group);
            let replicas = self.machines.values().filter_map(|machine| machine.probe(group));
            let mut voters = replicas.flat_map(|replica| replica.members.voters).peekable();
            voters.peek().is_some()
                && voters.all(|voters| voters.iter().filter(forgot).count() * 2 <= voters.len())
        };
        self.plan.risk != Risk::SemiSync || (1..=self.plan.groups).all(stays_minority)
    }
}

/// A client that writes one new key after the other. It stays with a node for as long as that answers.
pub(crate) struct RiskyWriter {
    random: StdRng,
    node: Option<u64>,
    next_ns: u64,
    /// The write under way: when it was called, which names its key, and its answer.
    under_way: Option<(u64, oneshot::Receiver<Reply>)>,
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

impl RiskyWriter {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        Self {
            random: seed.stream("risky writer"),
            node: None,
            next_ns: if matches!(plan.risk, Risk::Blackout | Risk::Async) { 0 } else { u64::MAX },
            under_way: None,
            acknowledged: Vec::new(),
            missed: MissedKeys::default(),
        }
    }

    /// Takes an answer, or sends the next write to one of these machines.
    pub(crate) fn turn(&mut self, now_ns: u64, machines: &[&Machine]) {
        self.hear(now_ns);
        if self.under_way.is_some() || now_ns < self.next_ns {
            return;
        }
        let known = machines.iter().find(|machine| Some(machine.number) == self.node);
        let Some(machine) = known.or_else(|| machines.choose(&mut self.random)) else { return };
        let ((tell, told), missed) = (oneshot::channel(), self.missed.clone());
        machine.spawn(move |node| write_and_read(node, key(now_ns), tell, missed));
        (self.node, self.under_way) = (Some(machine.number), Some((now_ns, told)));
    }

    fn hear(&mut self, now_ns: u64) {
        let Some((called_ns, told)) = &mut self.under_way else { return };
        match told.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Closed) => self.node = None,
            Ok(reply) => {
                let version = if let Reply::Written(written) = reply { Some(written.version) } else { None };
                let (called, answered) = (Duration::from_nanos(*called_ns), Duration::from_nanos(now_ns));
                self.acknowledged
                    .push((key(*called_ns), AcknowledgedWrite { called, answered, version, is_kept: false }));
            }
        }
        (self.under_way, self.next_ns) = (None, now_ns + PAUSE_NS);
    }
}

fn key(called_ns: u64) -> Key {
    Key::new(NAMESPACE, format!("{{risk}}{}", called_ns / MS).as_bytes())
        .expect("keys of a simulation are short")
}

async fn write_and_read(node: Node, key: Key, tell: oneshot::Sender<Reply>, missed: MissedKeys) {
    let set = PlainSet { key: (&key).into(), value: &Bytes::new() };
    let written = node.write_replicated(&[set], Replication::Async, Instant::now() + PATIENCE).await.pop();
    let Some(Ok(written)) = written else { return };
    let _ = tell.send(written.reply);
    let read = Read {
        key: key.clone(),
        consistency: Consistency::Linearizable,
        max_staleness: None,
        part: ValuePart::Head,
    };
    if node.read(read, Instant::now() + PATIENCE).await.is_ok_and(|found| found.entry.is_none()) {
        missed.lock().push(key);
    }
}

/// Reads all that the writer was told of, and judges what is missing.
pub(crate) fn check(run: &mut Run, number: u64) -> Result<(), Violation> {
    let (keys, mut writes): (Vec<Key>, Vec<AcknowledgedWrite>) =
        run.cluster.risky.acknowledged.iter().cloned().unzip();
    if keys.is_empty() {
        return Ok(());
    }
    let found = eviction_check::read(run, number, keys.clone())?;
    for ((key, write), found) in keys.iter().zip(&mut writes).zip(found) {
        write.is_kept = found.map_err(|error| Violation::new("liveness", error.to_string()))?.entry.is_some();
        if write.is_kept && run.cluster.risky.missed.lock().contains(key) {
            return Err(Violation::new(
                "stale-read",
                format!("{key:?} was written, then missing, and is there now"),
            ));
        }
    }
    let losses =
        losses::judge(&writes, bound(&run.cluster)).map_err(|why| Violation::new("lost-write", why))?;
    run.cluster.trace.event(losses.to_string());
    Ok(())
}

/// Returns the time that a fault may lose. What an operator does loses nothing.
fn bound(cluster: &Cluster) -> Option<Duration> {
    let is_planned = |fault: &Fault| matches!(fault, Fault::Transfer | Fault::MoveSlots | Fault::Snapshot);
    match cluster.plan.risk {
        _ if cluster.plan.faults.iter().all(is_planned) => None,
        Risk::Async => Some(ASYNC_LAG_MAX),
        _ => Some(Duration::from_millis(cluster.machines[&1].config.sync_within)),
    }
}
