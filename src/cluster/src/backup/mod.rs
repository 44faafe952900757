//! Streams a consistent, point-in-time backup of the whole cluster.
//!
//! 1. **Pause.** Each group's leader pauses its log, and reports its index and its unfinished transactions.
//! 2. **Checkpoint.** Each leader keeps a frozen view of its map, which is cheap because maps are
//!    copy-on-write, and resumes. If no log has grown, all groups had these states at one moment between
//!    the two steps. Otherwise both steps are repeated. This check alone guarantees consistency. The pause
//!    only helps the check to pass while clients are writing.
//! 3. **Mark.** A full backup leaves a mark in each group, without which no incremental backup builds on it.
//! 4. **Read.** Pages are streamed in slot order, one group at a time.

pub(crate) mod checkpoint;
pub(crate) mod cut;
mod history_marks;
mod location_test;
mod schedule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use checkpoint::{PageRequest, page};
use cut::PausedGroup;
use futures_util::future::{join_all, try_join_all};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::SlotRange;
use quorate_group::{Group, LeadershipProof, ReadIndexError, wire};
use quorate_node::catalog::functions::Functions;
use quorate_node::catalog::store::MetadataStore;
use quorate_node::limits::{ADMIN_RPC_TIMEOUT, ROUTE_PAUSE};
use quorate_node::metadata::{ClusterMetadata, META_GROUP, random_id};
use quorate_node::reads::view_reader::{ViewReader, malformed_piece};
use quorate_node::requests::Requests;
use quorate_node::rpc::json;
use quorate_node::storage::{FrozenViews, Storage};
use quorate_node::{Node, RequestContext};
use quorate_primitives::key::NUMBERED_NAMESPACES;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::{GroupId, blocking, mutant, task};
use quorate_runtime::clock::wall_ms;
use quorate_state::backup::{BackupFrame, BackupPage, BackupWriter};
use quorate_state::map::Position;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::backup_repository::{BackupEnd, BackupHead, SavedLibrary, SavedNamespace, SavedSlots};
use crate::limits::{
    BACKUP_PAGES_AHEAD, BACKUP_PAUSE_MAX, BACKUP_PAUSE_MIN, BACKUP_THROTTLE_FACTOR,
    CHECKPOINT_KEEP_ALIVE_INTERVAL,
};
use crate::operations::Operations;

pub(crate) use checkpoint::CheckpointInfo;
pub(crate) use cut::GroupCut;

/// The most log entries that an idle node writes while one page is read. More than this indicates client
/// load.
const IDLE_ENTRIES_MAX: u64 = 2;

/// A checkpoint of every group. Dropping it releases the checkpoints on all nodes.
struct ClusterCheckpoint {
    backups: Arc<Backups>,
    /// A version of the metadata that has the same namespaces as all the checkpoints.
    metadata: Arc<ClusterMetadata>,
    groups: BTreeMap<GroupId, CheckpointInfo>,
    views: BTreeMap<GroupId, ViewReader>,
}

/// The frames of a backup.
#[derive(Debug)]
pub struct BackupStream {
    writer: BackupWriter,
    /// The backup's header frame, until the stream has returned it.
    head: Option<Bytes>,
    pages: Option<mpsc::Receiver<Result<BackupPage>>>,
    keys: u64,
}

impl BackupStream {
    /// Returns the next frame, or `None` after the last one. If the backup fails, the last frame contains the
    /// error.
    pub async fn next(&mut self) -> Option<Bytes> {
        if let Some(head) = self.head.take() {
            return Some(self.writer.frame(&BackupFrame::Head(head)));
        }
        let frame = match self.pages.as_mut()?.recv().await {
            Some(Ok(page)) => {
                self.keys += page.keys;
                BackupFrame::Page(page.records)
            }
            Some(Err(error)) => {
                self.pages = None;
                BackupFrame::Failure(json(&error))
            }
            None => {
                self.pages = None;
                BackupFrame::End(json(&BackupEnd { keys: self.keys }))
            }
        };
        Some(self.writer.frame(&frame))
    }
}

/// Takes backups, on request or on a schedule.
pub struct Backups {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    metadata: Arc<MetadataStore>,
    functions: Arc<Functions>,
    admin: Arc<AdminClient>,
    operations: Arc<Operations>,
}

impl Backups {
    pub(crate) fn new(node: &Node, admin: Arc<AdminClient>, operations: Arc<Operations>) -> Self {
        Self {
            storage: node.storage().clone(),
            requests: node.requests().clone(),
            metadata: node.metadata_store().clone(),
            functions: node.functions().clone(),
            admin,
            operations,
        }
    }

    /// Starts a manual backup, which retention keeps. It is incremental if `since` is the header of a full
    /// backup whose history the cluster continues, and full otherwise.
    ///
    /// # Errors
    /// If a group has no leader, or the base backup comes from another cluster.
    pub async fn start(
        self: &Arc<Self>,
        since: Option<BackupHead>,
        deadline: Instant,
    ) -> Result<BackupStream> {
        let (head, checkpoint) = self.begin_since(since, deadline).await?;
        Ok(checkpoint.into_stream(&BackupHead { is_manual: true, ..head }))
    }

    /// Checkpoints the cluster for a backup that is based on `since` if it can be, and is full otherwise.
    async fn begin_since(
        self: &Arc<Self>,
        since: Option<BackupHead>,
        deadline: Instant,
    ) -> Result<(BackupHead, ClusterCheckpoint)> {
        if let Some(since) = &since {
            let metadata = self.requests.router.require_metadata().map_err(Error::without_outcome)?;
            check_base(since, &metadata.cluster_id)?;

            let (head, checkpoint) = self.begin(&since.versions, deadline).await?;
            if history_marks::continues(&checkpoint.groups, since) {
                return Ok((BackupHead { based_on: Some(since.id.clone()), ..head }, checkpoint));
            }
        }

        let (head, checkpoint) = self.begin(&[], deadline).await?;
        let marks = self.mark_histories(&checkpoint.groups).await;
        Ok((BackupHead { marks, refused_base: since.map(|since| since.id), ..head }, checkpoint))
    }

    /// Starts a full backup that will be the base of no other, such as one that is converted to a dump. It
    /// leaves no mark in the groups.
    ///
    /// # Errors
    /// If a group has no leader.
    pub async fn start_copy(self: &Arc<Self>, deadline: Instant) -> Result<BackupStream> {
        let (head, checkpoint) = self.begin(&[], deadline).await?;
        Ok(checkpoint.into_stream(&head))
    }

    /// Checkpoints the cluster, and describes it in a header that refers to no other backup.
    async fn begin(
        self: &Arc<Self>,
        base_versions: &[SavedSlots],
        deadline: Instant,
    ) -> Result<(BackupHead, ClusterCheckpoint)> {
        self.requests.router.require_metadata().map_err(Error::without_outcome)?;
        let libraries = self.functions.read().await.map_err(Error::without_outcome)?;
        let checkpoint = self.checkpoint(base_versions, deadline).await?;
        let metadata = &checkpoint.metadata;

        let named = metadata.namespaces.iter().map(|(name, id)| (*id, name.clone()));
        // Deleted namespaces are left out, because their numbers may belong to other namespaces in the
        // cluster that restores this backup.
        let numbered =
            metadata.settings.keys().filter(|id| **id < NUMBERED_NAMESPACES).map(|id| (*id, id.to_string()));
        let namespaces = numbered.chain(named).map(|(id, name)| {
            (id, SavedNamespace { name, settings: metadata.settings.get(&id).cloned().unwrap_or_default() })
        });

        let head = BackupHead {
            id: random_id(),
            cluster_id: metadata.cluster_id.clone(),
            taken_ms: wall_ms(),
            meta_time: self.storage.time_of(META_GROUP),
            is_manual: false,
            based_on: None,
            refused_base: None,
            marks: Vec::new(),
            stored_keys: checkpoint.groups.values().map(|group| group.keys).sum(),
            namespaces: namespaces.collect(),
            libraries: libraries
                .all()
                .map(|(namespace, library)| SavedLibrary {
                    namespace,
                    code: BASE64_STANDARD.encode(&library.code),
                })
                .collect(),
            versions: checkpoint
                .spans()
                .into_iter()
                .map(|SlotRange { first, last, group }| SavedSlots {
                    first,
                    last,
                    version: checkpoint.groups[&group].version,
                })
                .collect(),
        };
        Ok((head, checkpoint))
    }

    /// Checkpoints all groups, retrying until the checkpoints show one moment.
    async fn checkpoint(
        self: &Arc<Self>,
        base_versions: &[SavedSlots],
        deadline: Instant,
    ) -> Result<ClusterCheckpoint> {
        let mut pause = BACKUP_PAUSE_MIN;
        loop {
            let started = Instant::now();
            match self.try_checkpoint(base_versions, pause, deadline).await {
                Ok(Some(checkpoint)) => return Ok(checkpoint),
                Ok(None) => {}
                // A response was lost, for example because a connection has changed its route. The pause or
                // the checkpoint that the request may have left behind expires, so another attempt is safe.
                Err(Error { kind: ErrorKind::NoLeader, outcome: Some(Outcome::Unknown), .. }) => {}
                Err(error) => return Err(error.without_outcome()),
            }

            // Between two attempts, let writes run for at least as long as they were paused.
            let backoff = started.elapsed().clamp(ROUTE_PAUSE, pause);
            if Instant::now() + backoff >= deadline {
                let detail = "backup timed out waiting for slow leaders, elections or slot migrations; retry";
                return Err(Error::of_read(ErrorKind::Timeout, detail));
            }
            pause = (pause * 2).min(BACKUP_PAUSE_MAX);
            sleep(backoff).await;
        }
    }

    /// Returns `None` if a group has changed between the two steps, slots were migrating, or a change of
    /// a namespace had not reached every group.
    async fn try_checkpoint(
        self: &Arc<Self>,
        base_versions: &[SavedSlots],
        pause: Duration,
        deadline: Instant,
    ) -> Result<Option<ClusterCheckpoint>> {
        let metadata = self.metadata.refresh().await?;

        // Each id names the pause of its group's log, and then the group's checkpoint.
        let ids: BTreeMap<GroupId, u64> =
            metadata.groups.keys().map(|&group| (group, FrozenViews::new_id())).collect();

        // With several groups, first pause all their logs, so that the checkpoints are consistent with each
        // other.
        let mut paused = BTreeMap::new();
        let must_pause = ids.len() > 1;
        mutant!(StaggeredCheckpoints => let must_pause = false);
        if must_pause {
            let requests = ids.iter().map(async |(&group, &id)| {
                let request = AdminRequest::PauseLog { group, id, ms: pause.as_millis() as u64 };
                let state: PausedGroup = self.admin.call_leader(group, &request, deadline).await?;
                Ok::<_, Error>((group, state))
            });
            paused.extend(try_join_all(requests).await?);
        }

        let requests = ids.iter().map(async |(&group, &id)| {
            let cut = paused.contains_key(&group).then(|| GroupCut::of(group, &paused));
            let request = AdminRequest::Checkpoint { group, id, cut, base_versions: base_versions.to_vec() };
            let info: Option<CheckpointInfo> = self.admin.call_leader(group, &request, deadline).await?;
            let Some(info) = info else { return Ok(None) };
            let mut view = self.requests.views.view_reader(info.node, id);
            view.is_bulk = true;
            Ok::<_, Error>(Some(((group, info), (group, view))))
        });

        // A transaction that all participants have prepared can still be aborted by its coordinator, until
        // a resolver (the component that decides unfinished transactions) has queried the participants. So
        // query each such transaction that the cut includes, the cut being the groups' states at the pause.
        // The queries are sent now and wait for the end of the pause, so that they are applied before the
        // commit records are deleted. A commit without its records would appear as aborted.
        let unconfirmed = cut::unconfirmed_commits(&paused);
        let mut queries = Vec::new();
        for (&id, participants) in &unconfirmed {
            mutant!(BackupSkipsQuery => break);
            queries.push(self.requests.resolver.fetch_decision(id, participants));
        }

        // Wait for all requests even if one fails, so that every checkpoint that was taken is released.
        let (taken, decisions) = tokio::join!(join_all(requests), join_all(queries));
        let taken: Result<Option<Vec<_>>> = taken.into_iter().collect();
        let have_committed = decisions.iter().all(|decision| *decision == Some(true));
        let Some(taken) = taken?.filter(|_| have_committed) else { return Ok(None) };

        let (groups, views) = taken.into_iter().unzip();
        let checkpoint = ClusterCheckpoint { backups: self.clone(), metadata, groups, views };
        let disagreeing = checkpoint.groups_with_other_namespaces();
        if !disagreeing.is_empty() {
            self.requests
                .send_namespaces(&checkpoint.metadata, &disagreeing, RequestContext::internal(deadline))
                .await?;
            return Ok(None);
        }
        Ok(checkpoint.has_each_slot_once().then_some(checkpoint))
    }

    /// Pauses the log of a group that this node leads.
    pub(crate) async fn pause_local(&self, group: GroupId, id: u64, pause: Duration) -> Result<PausedGroup> {
        let replica = self.storage.replica(group)?;
        let paused = timeout(BACKUP_PAUSE_MAX, replica.pause_log(id, pause.min(BACKUP_PAUSE_MAX))).await;
        let stalled = |_| Err(ReadIndexError::NoQuorum("its pending writes did not commit in time".into()));
        let index = paused.unwrap_or_else(stalled).map_err(|error| not_leader_error(group, error))?;
        let map = replica.map().read();
        Ok(PausedGroup::of(index, &map))
    }

    /// Returns this node's replica of a group, once a quorum has confirmed that it leads.
    async fn confirmed_leader(&self, group: GroupId) -> Result<Arc<Group>> {
        let replica = self.storage.replica(group)?;
        let deadline = Instant::now() + ADMIN_RPC_TIMEOUT;
        let confirmed = replica.reads().confirm(LeadershipProof::Quorum, deadline).await;
        confirmed.map_err(|error| not_leader_error(group, error))?;
        Ok(replica)
    }

    /// Checkpoints a group that this node leads, and resumes its log. Returns `None` if the group has
    /// changed since it was paused at `cut`.
    pub(crate) async fn checkpoint_local(
        &self,
        group: GroupId,
        id: u64,
        cut: Option<GroupCut>,
        base_versions: Vec<SavedSlots>,
    ) -> Result<Option<CheckpointInfo>> {
        let replica = self.storage.replica(group)?;

        let (map, cut) = if let Some(cut) = cut {
            // A node without a replica may have had to guess the leader.
            if !replica.leads() {
                return Err(not_leader_error(group, ReadIndexError::NotLeader(replica.status().leader())));
            }
            let map = timeout(BACKUP_PAUSE_MAX, replica.view_if_still_at(cut.index)).await;
            replica.resume_log(id);
            match map {
                Ok(Some(map)) if map.version() == cut.version => (map, cut),
                _ => return Ok(None),
            }
        } else {
            let leader = self.confirmed_leader(group).await?;
            let map = leader.map().read().frozen_view();
            mutant!(StaggeredCheckpoints => if map.txns().has_prepared_txns() { return Ok(None) });
            let cut = GroupCut::of(group, &BTreeMap::from([(group, PausedGroup::of(0, &map))]));
            (map, cut)
        };
        let (map, version) = blocking::compute(move || map.into_checkpoint(|id| cut.has_committed(id))).await;

        // A backup must contain no write that a power loss can take from the cluster. If a namespace
        // acknowledges writes before they are synced, or this node's metadata cannot rule that out, commit a
        // tick, which makes all earlier entries durable. Otherwise write nothing, so that a cluster with full
        // disks can still be backed up.
        let namespace_epoch = map.namespaces().epochs.latest();
        let metadata = self.metadata.get().filter(|own| own.namespace_epochs.latest() == namespace_epoch);
        if metadata.is_none_or(|metadata| metadata.defers_syncs()) {
            replica.reads().tick().await.map_err(|error| not_leader_error(group, error))?;
        }

        let view = CheckpointInfo {
            node: self.storage.id,
            slots: map.owned().1.spans(),
            version,
            keys: map.stats().keys,
            namespace_epoch,
            marks: map.history_marks().to_vec(),
        };
        self.storage
            .views
            .insert(id, checkpoint::view(group, map, replica.quotas().hot_keys(), base_versions))?;
        Ok(Some(view))
    }

    async fn checkpoint_page(&self, view: &ViewReader, request: PageRequest) -> Result<BackupPage> {
        if !self.storage.serves_backups() {
            return Err(Error::of_read(ErrorKind::NotReady, "the node is stopping"));
        }

        // A response is also lost between healthy nodes, when their connection changes its route.
        let mut piece = self.requests.views.read_view(view, &request).await;
        if piece.as_ref().is_err_and(|error| error.kind == ErrorKind::NoLeader) {
            piece = self.requests.views.read_view(view, &request).await;
        }
        wire::decode(piece?, page).map_err(malformed_piece)
    }
}

fn check_base(since: &BackupHead, cluster_id: &str) -> Result<()> {
    let refused = |detail: &str| Err(Error::of_read(ErrorKind::Conflict, detail));
    if since.versions.iter().any(|slots| slots.first.max(slots.last) >= SLOTS) {
        return Err(Error::of_read(
            ErrorKind::BadRequest,
            format!("invalid base backup: slots must be between 0 and {}", SLOTS - 1),
        ));
    }
    if since.based_on.is_some() {
        return refused("the base of an incremental backup must be a full backup");
    }
    if since.cluster_id != cluster_id {
        return refused("the base backup comes from another cluster; take a full backup");
    }
    Ok(())
}

fn not_leader_error(group: GroupId, error: ReadIndexError) -> Error {
    let hint = if let ReadIndexError::NotLeader(hint) = error { hint } else { None };
    Error { leader: hint, ..Error::not_applied(ErrorKind::NoLeader, error.to_string()) }.group(group)
}

impl ClusterCheckpoint {
    /// Starts to read the pages, and returns them after `head`.
    fn into_stream(self, head: &BackupHead) -> BackupStream {
        let (pages, receiver) = mpsc::channel(BACKUP_PAGES_AHEAD);
        task::spawn(async move { self.read(&pages).await });
        BackupStream {
            writer: BackupWriter::default(),
            head: Some(json(head)),
            pages: Some(receiver),
            keys: 0,
        }
    }

    /// Returns the slot ranges of all groups, sorted by slot.
    fn spans(&self) -> Vec<SlotRange> {
        let mut spans = Vec::new();
        for (&group, info) in &self.groups {
            spans.extend(info.slots.iter().map(|&(first, last)| SlotRange { first, last, group }));
        }
        spans.sort_by_key(|span| span.first);
        spans
    }

    /// Returns the groups whose namespaces differ from those of the metadata. The namespace epoch is a
    /// counter that increases with every change of any namespace.
    fn groups_with_other_namespaces(&self) -> Vec<GroupId> {
        let epoch = self.metadata.namespace_epochs.latest();
        self.groups
            .iter()
            .filter(|(_, info)| info.namespace_epoch != epoch)
            .map(|(group, _)| *group)
            .collect()
    }

    /// Returns whether every slot has exactly one owner. A migrating slot briefly has none.
    fn has_each_slot_once(&self) -> bool {
        let mut next = 0;
        for SlotRange { first, last, .. } in self.spans() {
            if first != next {
                return false;
            }
            next = last + 1;
        }
        next == SLOTS
    }

    /// Reads an empty range of slots from the checkpoints of the other groups, so that they do not expire
    /// while a large group is being read. A failure shows when their own pages are read.
    async fn keep_others_alive(&self, current: GroupId) {
        let mut requests = Vec::new();
        for (&group, view) in &self.views {
            if group != current {
                let request = PageRequest { from: Position::start_of(1), last: 0, number: None };
                requests.push(self.backups.checkpoint_page(view, request));
            }
        }
        drop(join_all(requests).await);
    }

    /// Sends all pages in order of slot.
    async fn read(self, pages: &mpsc::Sender<Result<BackupPage>>) {
        let mut kept_alive_at = Instant::now();
        let mut number = 0;
        for SlotRange { first, last, group } in self.spans() {
            let mut from = Some(Position::start_of(first));
            while let Some(start) = from {
                if kept_alive_at.elapsed() >= CHECKPOINT_KEEP_ALIVE_INTERVAL {
                    self.keep_others_alive(group).await;
                    kept_alive_at = Instant::now();
                }
                number += 1;
                let request = PageRequest { from: start, last, number: Some(number) };
                let started = Instant::now();
                let before = self.backups.storage.entries_written();
                let page = self.backups.checkpoint_page(&self.views[&group], request).await;
                from = page.as_ref().ok().and_then(|page| page.next);
                if pages.send(page).await.is_err() {
                    return;
                }
                // Throttle the backup while clients are writing.
                if self.backups.storage.entries_written() > before + IDLE_ENTRIES_MAX {
                    sleep(started.elapsed() * BACKUP_THROTTLE_FACTOR).await;
                }
            }
        }
    }
}
