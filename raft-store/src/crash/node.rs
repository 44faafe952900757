//! A test node for crash tests: its disks, their shared power supply, and its replicas.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_primitives::power_loss::{Power, TestRng};
use quorate_snapshots::SnapshotStore;
use quorate_snapshots::fault_injection::FaultySnapshots;
use quorate_wal::testing::FaultyDisk;
use quorate_wal::{SharedLog, WalError, WalOptions};

use super::manual_log::ManualDriver;
use super::plan::Step;
use super::replica::{Replica, ReplicaModel};

/// Small segments and a small cache, to exercise rotation, removal, compaction and disk reads constantly.
const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 2048,
    segments_max: 3,
    cache_bytes: 2000,
    queue_bytes: 1 << 20,
    salt: 99,
    clock: || 0,
    sync_within: std::time::Duration::ZERO,
    boot_id: 1,
};

/// What a node's replicas share.
pub(super) struct Stores {
    pub(super) log: SharedLog,
    pub(super) writer: ManualDriver,
    pub(super) snapshots: SnapshotStore,
}

/// The hardware that survives a crash.
#[derive(Default)]
pub(super) struct Machine {
    log: FaultyDisk,
    snapshots: FaultySnapshots,
    pub(super) power: Power,
}

impl Machine {
    /// Returns the disks as a power loss or process kill would leave them now, on a new power supply.
    pub(super) fn after_crash(&self, power: Power, rng: &mut TestRng) -> Self {
        let log = if rng.below(3) == 0 { self.log.after_kill() } else { self.log.crash(rng) };
        let log = log.with_power(power.clone());
        let snapshots = self.snapshots.crash(rng).with_power(power.clone());
        Self { log, snapshots, power }
    }

    pub(super) fn with_power(self, power: Power) -> Self {
        Self {
            log: self.log.with_power(power.clone()),
            snapshots: self.snapshots.with_power(power.clone()),
            power,
        }
    }

    fn open(&self) -> io::Result<Stores> {
        let log = SharedLog::open_stepped(Arc::new(self.log.clone()), OPTIONS);
        let (log, writer) = log.map_err(|error| match error {
            WalError::Io { source, .. } => source,
            error => panic!("a crash must never look like corruption: {error}"),
        })?;
        Ok(Stores { log, writer: ManualDriver(Mutex::new(writer)), snapshots: self.snapshots.open_store()? })
    }
}

/// A running node.
pub(super) struct Node {
    stores: Stores,
    replicas: Vec<Replica>,
}

impl Node {
    /// Opens the machine's disks and checks them against each group's model. On error, also returns the
    /// updated models.
    pub(super) async fn open(
        machine: &Machine,
        model: Vec<ReplicaModel>,
    ) -> Result<Self, (io::Error, Vec<ReplicaModel>)> {
        let stores = match machine.open() {
            Ok(stores) => stores,
            Err(error) => return Err((error, model)),
        };
        let mut replicas = Vec::new();
        let mut waiting = model.into_iter();
        while let Some(model) = waiting.next() {
            match Replica::open(&stores, model).await {
                Ok(replica) => replicas.push(replica),
                Err((error, failed)) => {
                    let opened = replicas.into_iter().map(|replica: Replica| replica.model);
                    return Err((error, opened.chain([failed]).chain(waiting).collect()));
                }
            }
        }
        Ok(Self { stores, replicas })
    }

    /// Runs one step.
    pub(super) async fn run_step(&mut self, (group, step): (usize, Step)) -> io::Result<()> {
        let result = self.replicas[group].run_step(step, &self.stores).await;
        self.poll_acks();
        result?;
        self.replicas[group].check().await
    }

    /// Brings every group to the end of its history.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        for replica in &mut self.replicas {
            replica.finish(&self.stores).await?;
        }
        self.poll_acks();
        for replica in &self.replicas {
            replica.check_end();
        }
        Ok(())
    }

    fn poll_acks(&mut self) {
        for replica in &mut self.replicas {
            replica.model.log.poll_acks();
        }
    }

    /// Returns the models, which outlive the node.
    pub(super) fn into_models(self) -> Vec<ReplicaModel> {
        self.replicas.into_iter().map(|replica| replica.model).collect()
    }
}
