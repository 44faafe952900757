//! The groups of which this node holds replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt as _;
use parking_lot::{Mutex, RwLock};
use raft_store::recovery;
use quorate_base::{GroupId, NodeId, blocking};
use tokio::sync::Notify;
use tokio::time::Instant;

use quorate_group;
use quorate_group::{Floor, Group, GroupDeps, NeedsSnapshot};

/// Opens, finds and closes groups.
#[derive(Debug)]
pub(crate) struct Replicas {
    deps: GroupDeps,
    /// A time at which this process already held the disk and no group was open yet.
    began: Instant,
    groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// The groups that stay closed until a peer has sent a snapshot, each with the result of the last
    /// attempt.
    repairs: Mutex<BTreeMap<GroupId, (NeedsSnapshot, String)>>,
    /// The ends that the logs of groups had when their data was removed from this disk.
    floors: Mutex<BTreeMap<GroupId, Floor>>,
    /// The groups that were closed for good, and whose data is still on this disk.
    retiring: Mutex<BTreeSet<GroupId>>,
    /// Held while a group opens or closes, so that no group is ever open twice.
    changing: tokio::sync::Mutex<()>,
    stopping: AtomicBool,
    /// Wakes the task that repairs groups, after a group was kept closed.
    pub(crate) repair_soon: Notify,
}

impl Replicas {
    /// Returns an empty set of replicas. `deps` holds the disk, so no earlier process has a group open any
    /// more.
    pub(crate) fn new(deps: GroupDeps, floors: BTreeMap<GroupId, Floor>) -> Self {
        Self {
            deps,
            began: Instant::now(),
            groups: RwLock::default(),
            repairs: Mutex::default(),
            floors: Mutex::new(floors),
            retiring: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            stopping: AtomicBool::new(false),
            repair_soon: Notify::new(),
        }
    }

    pub(crate) fn deps(&self) -> &GroupDeps {
        &self.deps
    }

    pub(crate) fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        self.groups.read().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().cloned().collect()
    }

    /// Returns whether the node is stopping. If so, no group opens any more.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Returns the replica of a group. If it is not open yet, opens it from disk, or creates an empty one. A
    /// group that needs a peer's snapshot stays closed until it has been repaired.
    pub(crate) async fn open(&self, id: GroupId) -> anyhow::Result<Arc<Group>> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(!self.is_stopping(), "the node is stopping");
        if let Some(group) = self.get(id) {
            return Ok(group);
        }
        anyhow::ensure!(self.repair_of(id).is_none(), "group {id} waits for a peer's snapshot");
        let group = self.open_or_keep_closed(id).await?;
        self.groups.write().insert(id, group.clone());
        self.retiring.lock().remove(&id);
        Ok(group)
    }

    fn floor(&self, id: GroupId) -> Option<Floor> {
        self.floors.lock().get(&id).copied()
    }

    /// Returns whether the data of a group was removed from this disk, and only its vote is left.
    pub(crate) fn has_left(&self, id: GroupId) -> anyhow::Result<bool> {
        Ok(self.floor(id).is_some() && quorate_group::held(id, &self.deps)?.is_none())
    }

    async fn open_or_keep_closed(&self, id: GroupId) -> anyhow::Result<Arc<Group>> {
        // The replica may have been open until a moment ago, so it counts as closed only from now on.
        let opened = Group::open(id, &self.deps, self.floor(id), Instant::now()).await;
        if let Some(need) = opened.as_ref().err().and_then(|error| error.downcast_ref::<NeedsSnapshot>()) {
            self.keep_closed(need.clone());
        }
        opened
    }

    /// Returns the snapshots that closed groups need from a peer.
    pub(crate) fn repairs(&self) -> Vec<NeedsSnapshot> {
        self.repairs.lock().values().map(|(need, _)| need.clone()).collect()
    }

    /// Returns why a group waits for a peer's snapshot, and the result of the last attempt. Returns `None` if
    /// the group does not wait.
    pub(crate) fn repair_of(&self, id: GroupId) -> Option<String> {
        self.repairs.lock().get(&id).map(|(need, tried)| format!("{need}; {tried}"))
    }

    /// Notes the result of the last attempt to repair a group. Returns whether it differs from the one
    /// before.
    pub(crate) fn note_repair(&self, id: GroupId, what: String) -> bool {
        let mut repairs = self.repairs.lock();
        let Some((_, tried)) = repairs.get_mut(&id).filter(|(_, tried)| *tried != what) else { return false };
        *tried = what;
        true
    }

    /// Notes that a closed group now has a peer's snapshot, which is whole. So it must not be set aside.
    pub(crate) fn note_adopted(&self, id: GroupId) {
        if let Some((need, _)) = self.repairs.lock().get_mut(&id) {
            need.damaged = false;
        }
    }

    /// Opens a group that has received a peer's snapshot.
    pub(crate) async fn open_repaired(&self, id: GroupId) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(!self.is_stopping(), "the node is stopping");
        let group = self.open_or_keep_closed(id).await?;
        self.groups.write().insert(id, group);
        self.repairs.lock().remove(&id);
        Ok(())
    }

    fn keep_closed(&self, need: NeedsSnapshot) {
        tracing::error!(group = need.group, %need, "group kept closed until a peer gives it a snapshot");
        self.repairs.lock().insert(need.group, (need, "no peer was asked yet".to_owned()));
        self.repair_soon.notify_one();
    }

    /// Opens the groups of a node that starts: as many at a time as there are cores, because each one decodes
    /// a snapshot. After each group, `opened` gets the number of groups done so far. Groups that need a
    /// peer's snapshot stay closed ([`Self::repairs`]).
    pub(crate) async fn open_all(&self, ids: Vec<GroupId>, opened: impl Fn(usize)) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        let cores = blocking::cores();
        let opening = |id| {
            let (deps, floor, began) = (self.deps.clone(), self.floor(id), self.began);
            // Each group opens in its own task, so that the groups also compute in parallel and not only wait
            // in parallel.
            tokio::spawn(async move { Group::open(id, &deps, floor, began).await })
        };
        let mut groups = futures_util::stream::iter(ids).map(opening).buffer_unordered(cores);
        let mut count = 0;
        while let Some(group) = groups.next().await {
            match group? {
                Ok(group) => drop(self.groups.write().insert(group.id(), group)),
                Err(error) => self.keep_closed(error.downcast()?),
            }
            count += 1;
            opened(count);
        }
        self.deps.loads.clear();
        Ok(())
    }

    /// Gives a group its first voters if this replica holds nothing but a vote, and its candidate never sent
    /// anything else. openraft initializes only replicas that never voted. The replica keeps its vote.
    pub(crate) async fn begin(&self, id: GroupId, voters: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(!self.is_stopping(), "the node is stopping");
        // A replica with a floor has held data before. It comes back only if a leader of its group adds it.
        let blank = |group: &Arc<Group>| group.is_empty() && self.floor(id).is_none();
        let Some(group) = self.get(id).filter(blank) else { return Ok(()) };
        self.groups.write().remove(&id);
        group.shutdown().await;
        if quorate_group::held(id, &self.deps)?.is_none() {
            recovery::begin(&self.deps.log, id, self.deps.node, voters).await?;
        }
        let group = self.open_or_keep_closed(id).await?;
        self.groups.write().insert(id, group);
        Ok(())
    }

    /// Stops a replica. Its data stays on disk, so that its votes and acknowledged entries are still there
    /// when it opens again.
    pub(crate) async fn close(&self, id: GroupId) {
        let _changing = self.changing.lock().await;
        let group = self.groups.write().remove(&id);
        if let Some(group) = group {
            group.shutdown().await;
        }
    }

    /// Returns the groups that [`Self::retire`] closed but did not clear.
    pub(crate) fn retiring(&self) -> Vec<GroupId> {
        self.retiring.lock().iter().copied().collect()
    }

    /// Stops a replica. If `excluded` then resolves to `true`, the group no longer includes this node: the
    /// replica's data is removed from the disk, and `true` is returned. Before that, `note` makes the end of
    /// its log durable. The group stays closed meanwhile.
    pub(crate) async fn retire(
        &self,
        id: GroupId,
        excluded: impl Future<Output = bool>,
        note: impl FnOnce(Floor) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let _changing = self.changing.lock().await;
        anyhow::ensure!(self.repair_of(id).is_none(), "group {id} waits for a peer's snapshot");
        let group = self.groups.write().remove(&id);
        if let Some(group) = group {
            self.retiring.lock().insert(id);
            group.shutdown().await;
        }
        if !excluded.await {
            return Ok(false);
        }
        if let Some(floor) = quorate_group::held(id, &self.deps)?.max(self.floor(id)) {
            note(floor)?;
            self.floors.lock().insert(id, floor);
            quorate_group::clear(id, &self.deps).await?;
        }
        self.retiring.lock().remove(&id);
        Ok(true)
    }

    /// Makes the node refuse to open groups, or lets it open them again.
    #[cfg(test)]
    pub(crate) fn pretend_stopping(&self, stopping: bool) {
        self.stopping.store(stopping, Ordering::Release);
    }

    /// Stops every replica. No group opens afterwards.
    pub(crate) async fn close_all(&self) {
        self.stopping.store(true, Ordering::Release);
        let _changing = self.changing.lock().await;
        let groups = std::mem::take(&mut *self.groups.write());
        futures_util::future::join_all(groups.values().map(|group| group.shutdown())).await;
    }
}
