//! The registry of this node's replicas, which opens, closes and deletes them, and never has two replicas
//! of one group open.
//!
//! A replica is kept closed if its snapshot is corrupt or missing, until a peer sends one. It is also kept
//! closed if it has *diverged*: it has committed entries that its group has lost. Before a replica's data
//! is deleted, the end of its log is saved as its *floor*. If the replica is opened again, it votes as if
//! it still had that log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use quorate_group::{self, Divergence, Group, GroupDeps, LogFloor, NeedsSnapshot};
use quorate_primitives::{GroupId, NodeId, blocking};
use raft_store::recovery;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::NodeIdentity;

/// Opens, finds and closes groups.
#[derive(Debug)]
pub struct Replicas {
    /// The node-wide resources that all groups share, such as the log and the snapshot store.
    deps: GroupDeps,
    /// A time at which this process had locked the disk but opened no group yet. A replica pauses its
    /// voting when it opens, because it may have promised a lease before. For the groups that open at the
    /// start, that pause counts from this time.
    started: Instant,
    /// The open groups. Replaced only while `changing` is locked.
    groups: ArcSwap<BTreeMap<GroupId, Arc<Group>>>,
    /// The groups that stay closed until a peer has sent a snapshot, each with the result of the last
    /// attempt.
    repairs: Mutex<BTreeMap<GroupId, (NeedsSnapshot, String)>>,
    /// The groups that stay closed and keep their files, because these may be the last copy of acknowledged
    /// writes.
    diverged: Mutex<BTreeMap<GroupId, Divergence>>,
    /// Where each group's log ended when it was deleted from this disk.
    floors: Mutex<BTreeMap<GroupId, LogFloor>>,
    /// The groups that `retire` has closed, but whose data has not been deleted yet.
    retiring: Mutex<BTreeSet<GroupId>>,
    /// Locked while a group opens or closes, so that no group is ever open twice.
    changing: tokio::sync::Mutex<()>,
    stopping: AtomicBool,
    /// Wakes the repair task when a group is added to `repairs`.
    pub(crate) repair_soon: Notify,
}

impl Replicas {
    /// Creates the replica registry. `deps` has locked the disk, so no earlier process still has a group
    /// open.
    pub(crate) fn new(deps: GroupDeps, identity: &NodeIdentity) -> Self {
        Self {
            deps,
            started: Instant::now(),
            groups: ArcSwap::default(),
            repairs: Mutex::default(),
            diverged: Mutex::new(identity.diverged.clone()),
            floors: Mutex::new(identity.floors.clone()),
            retiring: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            stopping: AtomicBool::new(false),
            repair_soon: Notify::new(),
        }
    }

    pub fn deps(&self) -> &GroupDeps {
        &self.deps
    }

    pub fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        self.groups.load().get(&id).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Group>> {
        self.groups.load().values().cloned().collect()
    }

    fn insert(&self, group: Arc<Group>) {
        let mut groups = BTreeMap::clone(&self.groups.load_full());
        let replaced = groups.insert(group.id(), group);
        assert!(replaced.is_none(), "invariant 14: a node has at most one open replica of a group");
        self.groups.store(Arc::new(groups));
    }

    fn remove(&self, id: GroupId) -> Option<Arc<Group>> {
        let mut groups = BTreeMap::clone(&self.groups.load_full());
        let removed = groups.remove(&id);
        self.groups.store(Arc::new(groups));
        removed
    }

    /// Returns whether the node is stopping. If so, no group opens any more.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Opens a group. A group that needs a peer's snapshot stays closed until it has been repaired.
    pub async fn open(&self, id: GroupId) -> anyhow::Result<Arc<Group>> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(!self.is_stopping(), "the node is stopping");
        if let Some(group) = self.get(id) {
            return Ok(group);
        }
        self.ensure_not_kept_closed(id)?;
        let group = self.open_or_keep_closed(id).await?;
        self.insert(group.clone());
        self.retiring.lock().remove(&id);
        Ok(group)
    }

    fn ensure_not_kept_closed(&self, id: GroupId) -> anyhow::Result<()> {
        self.why_kept_closed(id).map_or(Ok(()), |why| Err(anyhow::anyhow!("the replica stays closed: {why}")))
    }

    /// Returns why a replica may be neither opened nor deleted, if that is so.
    pub fn why_kept_closed(&self, id: GroupId) -> Option<String> {
        let Some(Divergence { first_index, last_index, .. }) = self.diverged.lock().get(&id).copied() else {
            return self.repair_of(id);
        };
        Some(format!(
            "group {id} has lost the committed entries {first_index} to {last_index}, and this node's replica may be \
             their last copy; see QuorateReplicaDiverged in the runbook"
        ))
    }

    pub fn diverged(&self) -> BTreeMap<GroupId, Divergence> {
        self.diverged.lock().clone()
    }

    /// Closes a replica that has diverged. From now on, it can be neither opened nor deleted.
    pub(crate) async fn close_diverged(&self, id: GroupId, divergence: Divergence) {
        self.diverged.lock().insert(id, divergence);
        self.close(id).await;
    }

    /// Deletes the data of a replica that has diverged, so that its leader rebuilds it. `save_floor` first
    /// persists the end of its log, and `forget` finally removes the record of the divergence.
    pub async fn clear_diverged(
        &self,
        id: GroupId,
        save_floor: impl FnOnce(LogFloor) -> anyhow::Result<()>,
        forget: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(self.get(id).is_none(), "the replica is still open");
        self.clear(id, save_floor).await?;
        forget()?;
        self.diverged.lock().remove(&id);
        Ok(())
    }

    /// Saves the floor of a closed replica, and then deletes its data. Does nothing if the replica has
    /// neither a log nor an earlier floor.
    async fn clear(
        &self,
        id: GroupId,
        save_floor: impl FnOnce(LogFloor) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if let Some(floor) = quorate_group::stored_log_end(id, &self.deps)?.max(self.floor(id)) {
            save_floor(floor)?;
            self.floors.lock().insert(id, floor);
            quorate_group::clear(id, &self.deps).await?;
        }
        Ok(())
    }

    fn floor(&self, id: GroupId) -> Option<LogFloor> {
        self.floors.lock().get(&id).copied()
    }

    /// Returns whether the data of a group was removed from this disk, and only its vote is left.
    pub fn has_left(&self, id: GroupId) -> anyhow::Result<bool> {
        Ok(self.floor(id).is_some() && quorate_group::stored_log_end(id, &self.deps)?.is_none())
    }

    async fn open_or_keep_closed(&self, id: GroupId) -> anyhow::Result<Arc<Group>> {
        // The replica may have been open until a moment ago, and may have promised a lease then. The pause
        // in its voting must therefore begin now, and not at the start of the process.
        let opened = Group::open(id, &self.deps, self.floor(id), Instant::now()).await;
        if let Some(need) = opened.as_ref().err().and_then(|error| error.downcast_ref::<NeedsSnapshot>()) {
            self.keep_closed(need.clone());
        }
        opened
    }

    pub fn repairs(&self) -> Vec<NeedsSnapshot> {
        self.repairs.lock().values().map(|(need, _)| need.clone()).collect()
    }

    /// Returns why a group waits for a peer's snapshot, and the result of the last attempt. Returns `None` if
    /// the group does not wait.
    pub fn repair_of(&self, id: GroupId) -> Option<String> {
        self.repairs.lock().get(&id).map(|(need, tried)| format!("{need}; {tried}"))
    }

    /// Records the result of the last repair attempt. Returns whether it differs from the previous one.
    pub(crate) fn record_repair_attempt(&self, id: GroupId, what: String) -> bool {
        let mut repairs = self.repairs.lock();
        let Some((_, tried)) = repairs.get_mut(&id).filter(|(_, tried)| *tried != what) else { return false };
        *tried = what;
        true
    }

    /// Records that a closed group has received an intact snapshot, which must not be set aside as corrupt.
    pub(crate) fn mark_adopted(&self, id: GroupId) {
        if let Some((need, _)) = self.repairs.lock().get_mut(&id) {
            need.corrupt = false;
        }
    }

    /// Opens a group that has received a peer's snapshot.
    pub(crate) async fn open_repaired(&self, id: GroupId) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(!self.is_stopping(), "the node is stopping");
        let group = self.open_or_keep_closed(id).await?;
        self.insert(group);
        self.repairs.lock().remove(&id);
        Ok(())
    }

    fn keep_closed(&self, need: NeedsSnapshot) {
        tracing::error!(group = need.group, %need, "group kept closed until a peer gives it a snapshot");
        self.repairs.lock().insert(need.group, (need, "no peer has been contacted yet".to_owned()));
        self.repair_soon.notify_one();
    }

    /// Opens the groups of a node that starts: as many at a time as there are cores, because each one decodes
    /// a snapshot. After each group, `opened` gets the number of groups done so far. Groups that need a
    /// peer's snapshot or have diverged stay closed.
    pub async fn open_all(&self, mut ids: Vec<GroupId>, opened: impl Fn(usize)) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        for group in self.diverged().into_keys() {
            tracing::error!(group, why = self.why_kept_closed(group), "the replica stays closed");
            ids.retain(|&id| id != group);
        }
        let at_once = blocking::cores().min(self.deps.plan.loading_groups);
        let opening = |id| {
            let deps = self.deps.clone();
            let floor = self.floor(id);
            let started = self.started;
            // Each group opens in its own task, so that the groups also compute in parallel and not only wait
            // in parallel.
            tokio::spawn(async move { Group::open(id, &deps, floor, started).await })
        };

        // After a failure, no further group begins to open. Those that have begun are still registered,
        // because otherwise nothing could stop their tasks.
        let failure = OnceLock::new();
        let ids = ids.into_iter().map_while(|id| failure.get().is_none().then_some(id));
        let mut groups = futures_util::stream::iter(ids).map(opening).buffer_unordered(at_once);
        let mut count = 0;
        while let Some(group) = groups.next().await {
            match group.unwrap_or_else(|panic| Err(panic.into())).map_err(anyhow::Error::downcast) {
                Ok(group) => self.insert(group),
                Err(Ok(need)) => self.keep_closed(need),
                Err(Err(error)) => drop(failure.set(error)),
            }
            count += 1;
            opened(count);
        }
        drop(groups);

        // Free the maps that were loaded from snapshots in advance, and that no group has taken.
        self.deps.loads.clear();
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// Writes a group's initial membership if the replica contains only a vote, because the candidate failed
    /// before sending anything else. openraft can initialise only replicas that have never voted. The vote is
    /// kept.
    pub async fn force_initialize(&self, id: GroupId, voters: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(!self.is_stopping(), "the node is stopping");
        // A replica with a floor (the end of a deleted log) has had data before, and may return only when its
        // group's leader adds it.
        let blank = |group: &Arc<Group>| group.status().is_empty() && self.floor(id).is_none();
        let Some(group) = self.get(id).filter(blank) else { return Ok(()) };
        self.remove(id);
        group.shutdown().await;
        if quorate_group::stored_log_end(id, &self.deps)?.is_none() {
            recovery::bootstrap(&self.deps.log, id, self.deps.node, voters).await?;
        }
        let group = self.open_or_keep_closed(id).await?;
        self.insert(group);
        Ok(())
    }

    /// Closes a replica. Its data stays on disk, so votes and acknowledged entries survive.
    pub async fn close(&self, id: GroupId) {
        let _changing = self.changing.lock().await;
        let group = self.remove(id);
        if let Some(group) = group {
            group.shutdown().await;
        }
    }

    /// Returns the groups that [`Self::retire`] closed but did not clear.
    pub fn retiring(&self) -> Vec<GroupId> {
        self.retiring.lock().iter().copied().collect()
    }

    /// Stops a replica and, if `excluded` then confirms that the group no longer includes this node, deletes
    /// its data and returns `true`. `save_floor` first persists the end of its log. The group stays closed
    /// throughout.
    pub async fn retire(
        &self,
        id: GroupId,
        excluded: impl Future<Output = bool>,
        save_floor: impl FnOnce(LogFloor) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let _changing = self.changing.lock().await;
        self.ensure_not_kept_closed(id)?;
        let group = self.remove(id);
        if let Some(group) = group {
            self.retiring.lock().insert(id);
            group.shutdown().await;
        }
        if !excluded.await {
            return Ok(false);
        }
        self.clear(id, save_floor).await?;
        self.retiring.lock().remove(&id);
        Ok(true)
    }

    #[cfg(feature = "testing")]
    pub fn set_stopping(&self, stopping: bool) {
        self.stopping.store(stopping, Ordering::Release);
    }

    /// Stops every replica. No group opens afterwards.
    pub async fn close_all(&self) {
        self.stopping.store(true, Ordering::Release);
        let _changing = self.changing.lock().await;
        let groups = self.groups.swap(Arc::default());
        futures_util::future::join_all(groups.values().map(|group| group.shutdown())).await;
    }
}
