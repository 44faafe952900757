//! The interface of a node that the adapters call. Every call ends by its deadline, and an error says what is
//! known about the outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_state::command::{Command, Condition, Encode, Invalidation};
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::{CopiedKey, KeyRef, LifetimeTable, SlotSpan};
use quorate_base::{GroupId, NodeId};
use tokio::time::Instant;

use crate::cluster::META_GROUP;
use crate::rpc::Ask;
use crate::{BackupStream, GroupChange, ImportCounts, KeyCount, Node, Read, ReadOk, Scan, ScanPage, Scope, StopError, TokenRequest, Topology, WatchCursor, WatchSpec, Watcher, WriteOk};
use quorate_net::auth::{Gate, Secret, Token};
use crate::backup::repository::{BackupHead, BackupSchedule};
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::WaitingTime;
use quorate_common::limits::{ASK_TIMEOUT, REQUEST_TIMEOUT_MAX};
use quorate_common::namespace::{KeyEventLetters, NamespaceSettings, Replication};
use quorate_common::tasks::TaskMonitor;
use quorate_common::trace;
use quorate_common::trace::{Kind, Noted, Protocol, Slow, SlowLog};
use quorate_common::api_types::{ClusterView, GroupView, HistoryView, MemberSpec, NamespaceView, NodeView, Operation, ReadyView, RebalanceView};

impl Node {
    /// Reports from now on that the node is not ready, because it is about to stop.
    pub fn drain(&self) {
        self.parts.cluster.drain();
    }

    /// Hands over all leaderships, stops every group and flushes the log. The node serves no requests
    /// afterwards.
    pub async fn shutdown(&self) {
        if let Err(error) = self.shutdown_by(Instant::now() + 2 * REQUEST_TIMEOUT_MAX).await {
            tracing::error!(%error, "the node did not stop in good order");
        }
    }

    /// Stops the node like [`Self::shutdown`], but gives up at `deadline`.
    ///
    /// # Errors
    /// If something has not stopped by then. The error says what.
    pub async fn shutdown_by(&self, deadline: Instant) -> std::result::Result<(), StopError> {
        self.parts.stop_by(deadline).await
    }

    /// Waits until the node cannot go on, for example because its disk fails or the cluster refuses it.
    /// Returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.parts.storage.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        failed.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Returns why the node cannot go on, or `None` if it can.
    pub fn failure(&self) -> Option<String> {
        self.parts.storage.failure.borrow().clone()
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.parts.storage.id
    }

    /// Returns the configuration of this node.
    pub fn config(&self) -> &Config {
        &self.parts.cluster.config
    }

    /// Returns the scheme of the node's HTTP API: `http` or `https`.
    pub fn http_scheme(&self) -> &'static str {
        if self.parts.cluster.security.clients().is_some() { "https" } else { "http" }
    }

    /// Returns the number of a namespace. Fails with `unknown-namespace`, or with `not-ready` outside a
    /// cluster.
    pub fn namespace(&self, name: &str) -> Result<NamespaceId> {
        let doc = self.parts.requests.member_doc()?;
        doc.namespace(name).ok_or_else(|| {
            Error::not_applied(ErrorKind::UnknownNamespace, format!("no namespace {name:?} in this cluster"))
        })
    }

    /// Returns the group of a key, by this node's slot table.
    pub fn group_of(&self, key: &Key) -> Result<GroupId> {
        self.parts.requests.group_of(key.slot())
    }

    /// Returns the leader of a key's group and its HTTP address, for redirects. Returns `None` if no leader
    /// is known.
    pub fn leader_of(&self, key: &Key) -> Option<(NodeId, String)> {
        let group = self.parts.requests.group_of(key.slot()).ok()?;
        let own = self.parts.storage.replicas.get(group).and_then(|replica| replica.leader());
        let leader = own.or_else(|| self.parts.requests.known_leader(group))?;
        let member = self.parts.requests.doc()?.nodes.get(&leader)?.http.clone();
        Some((leader, member))
    }

    /// Carries out one write, at the leader of the key's group.
    pub async fn write(&self, command: Command, deadline: Instant) -> Result<WriteOk> {
        let written = self.write_many(&[command], deadline).await;
        written.into_iter().next().unwrap_or_else(|| Err(Error::not_applied(ErrorKind::Internal, "no reply")))
    }

    /// Carries out many independent writes. Those of one group are sent together, in order.
    pub async fn write_many<W: Encode + Sync>(
        &self,
        writes: &[W],
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        self.write_replicated(writes, Replication::SemiSync, deadline).await
    }

    /// Carries out writes as [`Self::write_many`] does, with the replication of their namespaces or `weakest`, whichever is
    /// safer. Who allows `async` gets no more than `Reply::Done` for keys that are set without a condition.
    pub async fn write_replicated<W: Encode + Sync>(
        &self,
        writes: &[W],
        weakest: Replication,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        let Some(first) = writes.first() else { return Vec::new() };
        asks(Kind::Write, writes.len(), first.keys().next());
        let namespaces = writes.iter().filter_map(|write| Some(write.keys().next()?.namespace()));
        if let Err(error) = self.parts.requests.let_through(namespaces) {
            return vec![Err(error); writes.len()];
        }
        let done = self.parts.requests.write_many(writes, weakest, deadline).await;
        self.parts.requests.operations.written(writes, &done);
        done
    }

    /// Carries out one read.
    pub async fn read(&self, read: Read, deadline: Instant) -> Result<ReadOk> {
        let found = self.read_many(vec![read], deadline).await;
        found.into_iter().next().unwrap_or_else(|| Err(Error::of_read(ErrorKind::Internal, "no answer")))
    }

    /// Carries out many reads. Those of one group are sent together.
    pub async fn read_many(&self, reads: Vec<Read>, deadline: Instant) -> Vec<Result<ReadOk>> {
        self.read_at_least(reads, usize::MAX, deadline).await
    }

    /// Executes the reads of a pipeline. To limit its memory, those after the first `required` may fail with `too-large`.
    pub async fn read_at_least(
        &self,
        reads: Vec<Read>,
        required: usize,
        deadline: Instant,
    ) -> Vec<Result<ReadOk>> {
        let Some(first) = reads.first() else { return Vec::new() };
        asks(Kind::Read, reads.len(), Some((&first.key).into()));
        if let Err(error) = self.parts.requests.let_through(reads.iter().map(|read| read.key.namespace())) {
            return vec![Err(error.without_outcome()); reads.len()];
        }
        let found = self.parts.requests.read_at_least(&reads, required, deadline).await;
        self.parts.requests.lookups.count(&found);
        self.parts.requests.operations.read(&reads, &found);
        found
    }

    /// Waits until one of these keys probably has a part to take, for a client that has waited since `since` and last tried at
    /// `tried`. This may return too early, so the client tries and waits again.
    pub async fn await_parts(&self, keys: &[Key], since: Instant, tried: Instant) {
        self.parts.cluster.await_parts(keys, WaitingTime { since, tried }).await;
    }

    /// Returns whether these keys are in several groups, by this node's slot table.
    pub fn are_apart(&self, keys: &[Key]) -> bool {
        let group_of = |key: &Key| self.parts.requests.group_of(key.slot()).ok();
        keys.len() > 1 && keys.iter().any(|key| group_of(key) != group_of(&keys[0]))
    }

    /// Reads keys as they are together at one moment, also if they are in several groups. Local reads may be
    /// from different moments.
    pub async fn read_together(&self, reads: Vec<Read>, deadline: Instant) -> Vec<Result<ReadOk>> {
        let Some(first) = reads.first() else { return Vec::new() };
        asks(Kind::Read, reads.len(), Some((&first.key).into()));
        if let Err(error) = self.parts.requests.let_through(reads.iter().map(|read| read.key.namespace())) {
            return vec![Err(error.without_outcome()); reads.len()];
        }
        let found = self.parts.requests.read_together(&reads, deadline).await;
        self.parts.requests.lookups.count(&found);
        self.parts.requests.operations.read(&reads, &found);
        found
    }

    /// Returns whether these conditions hold now, all of them at one moment.
    pub async fn are_unchanged(&self, watched: &[(Key, Condition)], deadline: Instant) -> Result<bool> {
        self.parts.requests.are_unchanged(watched, deadline).await.map_err(Error::without_outcome)
    }

    /// Returns the text of a script of the Redis protocol that was loaded at any node.
    pub async fn script(&self, sha: &str) -> Result<Option<Bytes>> {
        self.parts.cluster.script(sha).await
    }

    /// Keeps a script for all nodes.
    pub async fn load_script(&self, sha: &str, code: Bytes) -> Result<()> {
        self.parts.cluster.load_script(sha, code).await
    }

    /// Forgets the scripts that were loaded.
    pub async fn flush_scripts(&self) -> Result<()> {
        self.parts.cluster.flush_scripts().await
    }

    /// Returns the next page of a scan of a namespace's keys. Fails with `bad-request` if the cursor is
    /// invalid.
    pub async fn scan(&self, scan: Scan, deadline: Instant) -> Result<ScanPage> {
        self.scan_prefix(scan, &[], deadline).await
    }

    /// Returns the next page of a scan like [`Self::scan`], but only with keys that begin with `prefix`.
    pub async fn scan_prefix(&self, scan: Scan, prefix: &[u8], deadline: Instant) -> Result<ScanPage> {
        let consistency = scan.consistency;
        asks(Kind::Scan, 0, None);
        let page = self.parts.requests.scan(scan, prefix, deadline).await;
        self.parts.requests.operations.scanned(consistency, page.is_err());
        page
    }

    /// Begins to watch keys: from a cursor on that a watcher at any node had, or from now on.
    pub fn watch(&self, watch: WatchSpec, cursor: Option<WatchCursor>) -> Watcher {
        self.parts.requests.watch(watch, cursor)
    }

    /// Returns whether the node is about to stop.
    pub fn is_draining(&self) -> bool {
        self.parts.cluster.is_draining()
    }

    /// Returns the number of keys in each namespace that has any. Expired keys count until they are removed,
    /// moments later.
    pub async fn count(&self, scope: Scope, deadline: Instant) -> Result<BTreeMap<NamespaceId, KeyCount>> {
        asks(Kind::Scan, 0, None);
        self.parts.requests.count(scope, deadline).await
    }

    /// Removes every key of a namespace, or of all of them. This is atomic in each group, but not across groups. If only some
    /// groups fail, the outcome is unknown.
    pub async fn flush(&self, namespace: Option<NamespaceId>, scope: Scope, deadline: Instant) -> Result<()> {
        asks(Kind::Write, 0, None);
        self.parts.requests.flush(namespace, scope, deadline).await
    }

    /// Stores entries from a backup or from another store, whose times are in ms since 1970. If this fails, some may have been stored.
    pub async fn import(
        &self,
        keys: Vec<CopiedKey>,
        replaces: bool,
        deadline: Instant,
    ) -> Result<ImportCounts> {
        asks(Kind::Write, keys.len(), None);
        self.parts.requests.import(keys, replaces, deadline).await
    }

    /// Lets everything disappear that these invalidations cover. Once this returns, no linearizable read sees it. Each group does so at
    /// its own moment. If only some groups fail, the outcome is unknown.
    pub async fn invalidate(&self, all: Vec<Invalidation>, deadline: Instant) -> Result<()> {
        asks(Kind::Write, 0, None);
        self.parts.requests.invalidate(all, deadline).await
    }

    /// Returns the namespaces that have a name, settings or keys.
    pub async fn namespaces(&self, deadline: Instant) -> Result<Vec<NamespaceView>> {
        self.parts.cluster.namespaces(deadline).await
    }

    /// Changes the settings of a namespace, and returns them. A name that is new creates a namespace.
    pub async fn change_namespace(
        &self,
        name: &str,
        change: impl Fn(&mut NamespaceSettings),
    ) -> Result<NamespaceSettings> {
        self.parts.cluster.change_namespace(name, change).await
    }

    /// Removes a namespace and all its keys. Fails with `invalid-value` for the default one.
    pub async fn remove_namespace(&self, name: &str, deadline: Instant) -> Result<()> {
        self.parts.cluster.remove_namespace(name, deadline).await
    }

    /// Returns the settings that hold for a namespace, as this node knows them.
    pub fn settings_of(&self, namespace: NamespaceId) -> NamespaceSettings {
        let Some(doc) = self.parts.requests.doc() else { return NamespaceSettings::default() };
        let own = doc.settings.get(&namespace).cloned().unwrap_or_default();
        NamespaceSettings { eviction: Some(doc.eviction_of(namespace)), ..own }
    }

    /// Returns which events about its keys a namespace tells of, as this node knows it.
    pub fn key_events_of(&self, namespace: NamespaceId) -> KeyEventLetters {
        self.parts.requests.doc().map(|doc| doc.key_events_of(namespace)).unwrap_or_default()
    }

    /// Returns how long keys live by the settings of their namespaces, as this node knows them.
    pub fn lifetimes(&self) -> LifetimeTable {
        self.parts.requests.doc().map(|doc| doc.lifetimes()).unwrap_or_default()
    }

    /// Returns a random key of a namespace, or `None` if there is none.
    pub async fn random_key(
        &self,
        namespace: NamespaceId,
        scope: Scope,
        deadline: Instant,
    ) -> Result<Option<Key>> {
        asks(Kind::Scan, 0, None);
        self.parts.requests.random_key(namespace, scope, deadline).await
    }

    /// Returns the nodes, slots and leaders that this node knows, without asking others.
    pub fn topology(&self) -> Result<Topology> {
        self.parts.cluster.topology()
    }

    /// Returns the group time now, in ms, as this node estimates it, or 0 if it has no replica of the group.
    pub fn time_of(&self, group: GroupId) -> u64 {
        self.parts.storage.replicas.get(group).map_or(0, |replica| replica.now_ms())
    }

    /// Returns whether this node leads a group, as far as it knows.
    pub fn leads(&self, group: GroupId) -> bool {
        self.parts.storage.leads(group)
    }

    /// Forms a cluster of this node and the fresh nodes at these peer addresses. Returns `false` if this node
    /// is already part of a cluster.
    pub async fn init(&self, peers: Vec<String>) -> Result<bool> {
        self.parts.cluster.init(peers).await
    }

    /// Returns the state of the cluster as this node sees it. Asks the other nodes for what only they know.
    pub async fn cluster(&self) -> Result<ClusterView> {
        self.parts.cluster.cluster_view().await
    }

    /// Returns what happened on all nodes in the last hour.
    pub async fn history(&self) -> Result<HistoryView> {
        self.parts.cluster.history().await
    }

    /// Returns the state of every node.
    pub async fn members(&self) -> Result<Vec<NodeView>> {
        self.parts.cluster.members().await
    }

    /// Admits a node that runs, or will soon be started, with this id and these addresses.
    pub async fn add_member(&self, member: MemberSpec) -> Result<NodeView> {
        self.parts.cluster.add_member(member).await
    }

    /// Removes a node from every group, and then from the cluster.
    pub async fn remove_member(&self, node: NodeId) -> Result<Operation> {
        self.parts.cluster.remove_member(node).await
    }

    /// Returns the state of every group, as its leader sees it.
    pub async fn groups(&self) -> Result<Vec<GroupView>> {
        self.parts.cluster.group_views().await
    }

    /// Returns the state of one group as its leader sees it or, with `local`, as this node's own replica
    /// does.
    pub async fn group(&self, group: GroupId, local: bool, digest: bool) -> Result<GroupView> {
        self.parts.cluster.check_group(group).map_err(Error::without_outcome)?;
        if local {
            return Ok(self.parts.storage.replica(group).map_err(Error::without_outcome)?.view(digest));
        }
        self.parts.cluster.group_view(group, digest).await
    }

    /// Starts a change of a group's members. The leader of the group carries it out in the background.
    pub async fn change_group(&self, group: GroupId, change: GroupChange) -> Result<Operation> {
        self.parts.cluster.change_group(group, change, None).await
    }

    /// Starts to add groups, each with its share of the slots.
    pub async fn add_groups(&self, count: u32) -> Result<Operation> {
        self.parts.cluster.add_groups(count).await
    }

    /// Starts to remove a group. The others take its slots.
    pub async fn remove_group(&self, group: GroupId) -> Result<Operation> {
        self.parts.cluster.remove_group(group).await
    }

    /// Starts to move slots, from the first to the last one, to a group.
    pub async fn move_slots(&self, slots: SlotSpan, to: GroupId) -> Result<Operation> {
        self.parts.cluster.move_slots(slots, to).await
    }

    /// Ends an operation that moves slots, after its present step.
    pub async fn cancel_operation(&self, id: &str) -> Result<Operation> {
        self.parts.cluster.cancel(id).await
    }

    /// Moves all replicas away from a node, or lets it have some again. Returns before anything has moved.
    pub async fn drain_member(&self, node: NodeId, drained: bool) -> Result<()> {
        self.parts.cluster.drain_member(node, drained).await
    }

    /// Returns whether replicas and leaderships move by themselves, and what moves next.
    pub async fn rebalancing(&self) -> Result<RebalanceView> {
        let answer = self.parts.cluster.ask_leader(META_GROUP, &Ask::Rebalance, Instant::now() + ASK_TIMEOUT);
        answer.await.map_err(Error::without_outcome)
    }

    /// Begins a backup of all keys, as they are at one moment. With the head of a whole one, it holds only what differs from that.
    pub async fn backup(&self, since: Option<BackupHead>, deadline: Instant) -> Result<BackupStream> {
        self.parts.cluster.backup(since, deadline).await
    }

    /// Returns when the cluster takes backups by itself, as this node knows it.
    pub fn backup_schedule(&self) -> Option<BackupSchedule> {
        self.parts.requests.doc()?.backups.clone()
    }

    /// Sets when the cluster takes backups by itself, or that it takes none. Returns the schedule with the time of the last backup.
    pub async fn schedule_backups(&self, schedule: Option<BackupSchedule>) -> Result<Option<BackupSchedule>> {
        self.parts.cluster.schedule_backups(schedule).await
    }

    /// Stops replicas and leaderships from moving by themselves, or lets them.
    pub async fn pause_rebalancing(&self, paused: bool) -> Result<()> {
        self.parts.cluster.pause_rebalancing(paused).await
    }

    /// Moves a group's leadership to one of its voters and waits until that voter leads.
    pub async fn transfer_leader(&self, group: GroupId, to: NodeId, deadline: Instant) -> Result<()> {
        self.parts.cluster.check_group(group)?;
        let timeout_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        self.parts.cluster.ask_leader(group, &Ask::Transfer { group, to, timeout_ms }, deadline).await
    }

    /// Takes a snapshot of a group at its leader. Returns the last log index that the snapshot covers.
    pub async fn snapshot(&self, group: GroupId, deadline: Instant) -> Result<Option<u64>> {
        self.parts.cluster.check_group(group)?;
        let timeout_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        let ask = Ask::Snapshot { group, timeout_ms };
        self.parts.cluster.ask_leader(group, &ask, deadline).await
    }

    /// Returns the operations that the cluster remembers, newest first.
    pub async fn operations(&self) -> Result<Vec<Operation>> {
        let (doc, _) = self.parts.cluster.read_doc().await.map_err(Error::without_outcome)?;
        Ok(doc.operations)
    }

    /// Returns one operation.
    pub async fn operation(&self, id: &str) -> Result<Operation> {
        self.parts.cluster.operation(id).await
    }

    /// Waits until an operation ends or the deadline passes. Returns the state of the operation at that time.
    pub async fn await_operation(&self, id: &str, deadline: Instant) -> Result<Operation> {
        self.parts.cluster.await_operation(id, deadline).await
    }

    /// Returns the random id of the node's cluster, once the node has entered one.
    pub fn cluster_id(&self) -> Option<String> {
        self.parts.storage.cluster_id()
    }

    /// Returns the bytes that the maps and the log of this node hold in memory, as last measured.
    pub fn memory_bytes(&self) -> u64 {
        self.parts.storage.memory_bytes()
    }

    /// Returns how often clients of this node looked up a key that was present, and one that was absent.
    pub fn looked_up(&self) -> [u64; 2] {
        self.parts.requests.lookups.counts()
    }

    /// Returns the number of keys that have expired in this node's groups since the groups began.
    pub fn expired_keys(&self) -> u64 {
        self.parts.storage.data_groups().map(|group| group.map().read().stats().expired_total).sum()
    }

    /// Returns the number of keys that the groups on this node have removed to make room.
    pub fn evicted_keys(&self) -> u64 {
        self.parts.storage.data_groups().map(|group| group.map().read().stats().evicted_total).sum()
    }

    /// Returns the number of voters of the group on this node that has the fewest, or 1 if the node holds no
    /// group.
    pub fn voters_min(&self) -> usize {
        self.parts
            .storage
            .data_groups()
            .map(|group| group.view(false).summary.voters.len())
            .min()
            .unwrap_or(1)
    }

    /// Returns the gate, which decides who may do what. Adapters must ask it before they call anything else
    /// here.
    pub fn gate(&self) -> &Arc<Gate> {
        &self.parts.cluster.gate
    }

    /// Creates a token. The returned secret cannot be read again later.
    pub async fn create_token(&self, request: TokenRequest) -> Result<(Token, Secret)> {
        self.parts.cluster.create_token(request).await
    }

    /// Returns every token.
    pub async fn tokens(&self) -> Result<Vec<Token>> {
        let (book, _) = self.parts.cluster.read_tokens().await.map_err(Error::without_outcome)?;
        Ok(book.tokens().to_vec())
    }

    /// Deletes a token. This node refuses it at once. Every other node refuses it within
    /// `TOKENS_CONFIRM_INTERVAL` and a round trip, or within `TOKENS_UNCONFIRMED_MAX` if it is cut off.
    pub async fn delete_token(&self, id: &str) -> Result<()> {
        self.parts.cluster.delete_token(id).await
    }

    /// Adds metrics to those of the node. `figures` returns them as Prometheus text each time they are read.
    pub fn expose(&self, figures: impl Fn() -> String + Send + Sync + 'static) {
        self.parts.exposed.lock().push(Box::new(figures));
    }

    /// Returns the monitor of the tasks without which this node is not ready.
    pub fn task_monitor(&self) -> &TaskMonitor {
        self.parts.cluster.transport.task_monitor()
    }

    /// Returns whether this node can serve, with the result of each check.
    pub fn ready(&self) -> ReadyView {
        self.parts.cluster.ready()
    }

    /// Returns the metrics of the node, its groups, log and transport in Prometheus text format.
    pub fn metrics(&self) -> String {
        let exposed = self.parts.exposed.lock();
        exposed
            .iter()
            .fold(self.parts.metrics_text() + &self.parts.cluster.gate.metrics(), |text, figures| {
                text + &figures()
            })
    }
}

/// A request that was served.
#[derive(Debug)]
pub struct Served {
    /// The protocol of the request.
    pub protocol: Protocol,
    /// The name of the operation in that protocol.
    pub operation: &'static str,
    /// The time that the request took.
    pub took: Duration,
    /// The notes that were taken about the request.
    pub noted: Noted,
    /// The first key of the request, if keys may be logged.
    pub key: Option<Vec<u8>>,
}

impl Node {
    /// Counts a request that was served, and logs it if it was slow. Calls `request_id` only in that case.
    pub fn served(&self, served: Served, request_id: impl FnOnce() -> String) {
        let Served { protocol, operation, took, noted, key } = served;
        // A request that needed no group, such as a view of the cluster, may take as long as it likes.
        let Some(kind) = noted.kind else { return };
        self.parts.requests.operations.took(protocol, kind, took);
        if self.parts.slow.is_slow(took) {
            self.parts.slow.note(Slow::new(protocol, operation, request_id(), took, &noted).with_key(key));
        }
    }

    /// Returns the log of the slow requests that this node received from clients.
    pub fn slow_log(&self) -> &SlowLog {
        &self.parts.slow
    }
}

/// Notes the kind, the number of keys and the first key of the current request.
fn asks(kind: Kind, keys: usize, first: Option<KeyRef<'_>>) {
    let first = first.map(|key| key.user_key()).unwrap_or_default();
    trace::note(|noted| noted.asks(kind, keys, first.len()));
    trace::note_key(first);
}
