//! The node API used by the protocol adapters. Every call completes by its deadline, and errors state whether
//! the request may have been applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::key::{Key, NamespaceId};
use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::{
    ClusterView, GroupView, HistoryView, MemberSpec, NamespaceView, NodeView, Operation, ReadyView,
    RebalanceView,
};
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::{KeyspaceEventFlags, NamespaceSettings, ReplicationMode};
use quorate_common::tasks::TaskMonitor;
use quorate_common::trace;
use quorate_common::trace::{AccessKind, Protocol, RequestStats, SlowLog, SlowLogEntry};
use quorate_group::WaitingTime;
use quorate_net::auth::{Authenticator, Secret, Token};
use quorate_net::limits::REQUEST_TIMEOUT_MAX;
use quorate_state::command::{Command, Condition, Encode, Invalidation};
use quorate_state::map::{CopiedKey, KeyRef, SlotSpan, TtlPolicies};
use tokio::time::Instant;

use crate::backup::repository::{BackupHead, BackupSchedule};
use crate::cluster::META_GROUP;
use crate::limits::ADMIN_RPC_TIMEOUT;
use crate::rpc::AdminRequest;
use crate::{
    BackupStream, GroupChange, ImportCounts, KeyCount, Node, Read, ReadOk, Scan, ScanPage, Scope, StopError,
    TokenRequest, Topology, WatchCursor, WatchSpec, Watcher, WriteOk,
};

impl Node {
    /// Makes readiness checks fail from now on, in preparation for shutdown.
    pub fn drain(&self) {
        self.inner.cluster.drain();
    }

    /// Transfers all leaderships, stops every group and flushes the log. The node serves no requests
    /// afterwards.
    pub async fn shutdown(&self) {
        if let Err(error) = self.shutdown_by(Instant::now() + 2 * REQUEST_TIMEOUT_MAX).await {
            tracing::error!(%error, "the node did not shut down cleanly");
        }
    }

    /// Like [`Self::shutdown`], but waits only until `deadline`.
    ///
    /// # Errors
    /// If a component is still running at the deadline. The error names it.
    pub async fn shutdown_by(&self, deadline: Instant) -> std::result::Result<(), StopError> {
        self.inner.stop_by(deadline).await
    }

    /// Waits for a fatal failure, such as a disk error or rejection by the cluster, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.storage.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        failed.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Returns the reason for the node's fatal failure, if there was one.
    pub fn failure(&self) -> Option<String> {
        self.inner.storage.failure.borrow().clone()
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.inner.storage.id
    }

    /// Returns the configuration of this node.
    pub fn config(&self) -> &Config {
        &self.inner.cluster.config
    }

    /// Returns the scheme of the node's HTTP API: `http` or `https`.
    pub fn http_scheme(&self) -> &'static str {
        if self.inner.cluster.security.clients().is_some() { "https" } else { "http" }
    }

    /// Resolves a namespace name to its id. Fails with `unknown-namespace`, or with `not-ready` if the node
    /// is not in a cluster.
    pub fn namespace(&self, name: &str) -> Result<NamespaceId> {
        let metadata = self.inner.requests.require_metadata()?;
        metadata.namespace(name).ok_or_else(|| {
            Error::not_applied(ErrorKind::UnknownNamespace, format!("no namespace {name:?} in this cluster"))
        })
    }

    /// Returns the group that owns a key according to the local slot table.
    pub fn group_of(&self, key: &Key) -> Result<GroupId> {
        self.inner.requests.group_of(key.slot())
    }

    /// Returns the leader of a key's group and its HTTP address, for redirects. Returns `None` if no leader
    /// is known.
    pub fn leader_of(&self, key: &Key) -> Option<(NodeId, String)> {
        let group = self.inner.requests.group_of(key.slot()).ok()?;
        let own = self.inner.storage.replicas.get(group).and_then(|replica| replica.leader());
        let leader = own.or_else(|| self.inner.requests.known_leader(group))?;
        let member = self.inner.requests.metadata()?.nodes.get(&leader)?.http.clone();
        Some((leader, member))
    }

    /// Executes one write on the leader of the key's group.
    pub async fn write(&self, command: Command, deadline: Instant) -> Result<WriteOk> {
        let written = self.write_many(&[command], deadline).await;
        written.into_iter().next().unwrap_or_else(|| Err(Error::not_applied(ErrorKind::Internal, "no reply")))
    }

    /// Executes independent writes. Writes to the same group are sent as one batch, in order.
    pub async fn write_many<W: Encode + Sync>(
        &self,
        writes: &[W],
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        self.write_replicated(writes, ReplicationMode::SemiSync, deadline).await
    }

    /// Like [`Self::write_many`], using the stronger of `weakest` and each namespace's replication mode. With
    /// `async`, an unconditional set returns only `Reply::Done`.
    pub async fn write_replicated<W: Encode + Sync>(
        &self,
        writes: &[W],
        weakest: ReplicationMode,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        let Some(first) = writes.first() else { return Vec::new() };
        trace_request(AccessKind::Write, writes.len(), first.keys().next());
        let namespaces = writes.iter().filter_map(|write| Some(write.keys().next()?.namespace()));
        if let Err(error) = self.inner.requests.check_rate_limits(namespaces) {
            return vec![Err(error); writes.len()];
        }
        let results = self.inner.requests.write_many(writes, weakest, deadline).await;
        self.inner.requests.operations.written(writes, &results);
        results
    }

    /// Executes one read.
    pub async fn read(&self, read: Read, deadline: Instant) -> Result<ReadOk> {
        let found = self.read_many(vec![read], deadline).await;
        found.into_iter().next().unwrap_or_else(|| Err(Error::of_read(ErrorKind::Internal, "no result")))
    }

    /// Executes independent reads, batched by group.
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
        trace_request(AccessKind::Read, reads.len(), Some((&first.key).into()));
        if let Err(error) =
            self.inner.requests.check_rate_limits(reads.iter().map(|read| read.key.namespace()))
        {
            return vec![Err(error.without_outcome()); reads.len()];
        }
        let found = self.inner.requests.read_at_least(&reads, required, deadline).await;
        self.inner.requests.lookups.count(&found);
        self.inner.requests.operations.read(&reads, &found);
        found
    }

    /// Waits until one of the keys probably has an element to pop. The client has been blocked since `since`
    /// and last tried at `tried`. Wakeups can be spurious, so the caller must retry in a loop.
    pub async fn await_elements(&self, keys: &[Key], since: Instant, tried: Instant) {
        self.inner.cluster.await_elements(keys, WaitingTime { since, last_attempt: tried }).await;
    }

    /// Returns whether the keys belong to more than one group according to the local slot table.
    pub fn spans_groups(&self, keys: &[Key]) -> bool {
        let group_of = |key: &Key| self.inner.requests.group_of(key.slot()).ok();
        keys.len() > 1 && keys.iter().any(|key| group_of(key) != group_of(&keys[0]))
    }

    /// Reads the keys as of a single point in time, even across groups. This guarantee does not apply to
    /// `local` reads.
    pub async fn read_consistent(&self, reads: Vec<Read>, deadline: Instant) -> Vec<Result<ReadOk>> {
        let Some(first) = reads.first() else { return Vec::new() };
        trace_request(AccessKind::Read, reads.len(), Some((&first.key).into()));
        if let Err(error) =
            self.inner.requests.check_rate_limits(reads.iter().map(|read| read.key.namespace()))
        {
            return vec![Err(error.without_outcome()); reads.len()];
        }
        let found = self.inner.requests.read_consistent(&reads, deadline).await;
        self.inner.requests.lookups.count(&found);
        self.inner.requests.operations.read(&reads, &found);
        found
    }

    /// Returns whether all the conditions are true at a single, current point in time.
    pub async fn are_unchanged(&self, watched: &[(Key, Condition)], deadline: Instant) -> Result<bool> {
        self.inner.requests.are_unchanged(watched, deadline).await.map_err(Error::without_outcome)
    }

    /// Returns the source of a Lua script that was loaded on any node.
    pub async fn script(&self, sha: &str) -> Result<Option<Bytes>> {
        self.inner.cluster.script(sha).await
    }

    /// Stores a script so that every node can run it.
    pub async fn load_script(&self, sha: &str, code: Bytes) -> Result<()> {
        self.inner.cluster.load_script(sha, code).await
    }

    /// Deletes all loaded scripts.
    pub async fn flush_scripts(&self) -> Result<()> {
        self.inner.cluster.flush_scripts().await
    }

    /// Returns the next page of a scan of a namespace's keys. Fails with `bad-request` if the cursor is
    /// invalid.
    pub async fn scan(&self, scan: Scan, deadline: Instant) -> Result<ScanPage> {
        self.scan_prefix(scan, &[], deadline).await
    }

    /// Returns the next page of a scan like [`Self::scan`], but only with keys that begin with `prefix`.
    pub async fn scan_prefix(&self, scan: Scan, prefix: &[u8], deadline: Instant) -> Result<ScanPage> {
        let consistency = scan.consistency;
        trace_request(AccessKind::Scan, 0, None);
        let page = self.inner.requests.scan(scan, prefix, deadline).await;
        self.inner.requests.operations.scanned(consistency, page.is_err());
        page
    }

    /// Starts watching keys, either from now or from a cursor obtained on any node.
    pub fn watch(&self, watch: WatchSpec, cursor: Option<WatchCursor>) -> Watcher {
        self.inner.requests.watch(watch, cursor)
    }

    /// Returns whether the node is preparing to shut down.
    pub fn is_draining(&self) -> bool {
        self.inner.cluster.is_draining()
    }

    /// Returns the number of keys in each namespace that has any. Expired keys count until they are removed,
    /// moments later.
    pub async fn count(&self, scope: Scope, deadline: Instant) -> Result<BTreeMap<NamespaceId, KeyCount>> {
        trace_request(AccessKind::Scan, 0, None);
        self.inner.requests.count(scope, deadline).await
    }

    /// Removes every key of a namespace, or of all of them. This is atomic in each group, but not across groups. If only some
    /// groups fail, the outcome is unknown.
    pub async fn flush(&self, namespace: Option<NamespaceId>, scope: Scope, deadline: Instant) -> Result<()> {
        trace_request(AccessKind::Write, 0, None);
        self.inner.requests.flush(namespace, scope, deadline).await
    }

    /// Imports keys from a backup or another store. Their timestamps are Unix time in ms. On failure, some
    /// keys may have been stored.
    pub async fn import(
        &self,
        keys: Vec<CopiedKey>,
        replaces: bool,
        deadline: Instant,
    ) -> Result<ImportCounts> {
        trace_request(AccessKind::Write, keys.len(), None);
        self.inner.requests.import(keys, replaces, deadline).await
    }

    /// Applies invalidations. After this returns, no linearizable read sees the invalidated keys. Not atomic
    /// across groups: if only some groups fail, the outcome is unknown.
    pub async fn invalidate(&self, all: Vec<Invalidation>, deadline: Instant) -> Result<()> {
        trace_request(AccessKind::Write, 0, None);
        self.inner.requests.invalidate(all, deadline).await
    }

    /// Returns the namespaces that have a name, settings or keys.
    pub async fn namespaces(&self, deadline: Instant) -> Result<Vec<NamespaceView>> {
        self.inner.cluster.namespaces(deadline).await
    }

    /// Updates and returns the settings of a namespace, creating the namespace if the name is new.
    pub async fn change_namespace(
        &self,
        name: &str,
        change: impl Fn(&mut NamespaceSettings),
    ) -> Result<NamespaceSettings> {
        self.inner.cluster.change_namespace(name, change).await
    }

    /// Removes a namespace and all its keys. Fails with `invalid-value` for the default one.
    pub async fn remove_namespace(&self, name: &str, deadline: Instant) -> Result<()> {
        self.inner.cluster.remove_namespace(name, deadline).await
    }

    /// Returns the effective settings of a namespace, from the local copy of the cluster metadata.
    pub fn settings_of(&self, namespace: NamespaceId) -> NamespaceSettings {
        let Some(metadata) = self.inner.requests.metadata() else { return NamespaceSettings::default() };
        let own = metadata.settings.get(&namespace).cloned().unwrap_or_default();
        NamespaceSettings { eviction: Some(metadata.eviction_of(namespace)), ..own }
    }

    /// Returns the keyspace event classes enabled for a namespace, from the local copy of the cluster
    /// metadata.
    pub fn key_events_of(&self, namespace: NamespaceId) -> KeyspaceEventFlags {
        self.inner.requests.metadata().map(|metadata| metadata.key_events_of(namespace)).unwrap_or_default()
    }

    /// Returns the TTL policy of each namespace, from the local copy of the cluster metadata.
    pub fn ttl_policies(&self) -> TtlPolicies {
        self.inner.requests.metadata().map(|metadata| metadata.ttl_policies()).unwrap_or_default()
    }

    /// Returns a random key of a namespace, or `None` if there is none.
    pub async fn random_key(
        &self,
        namespace: NamespaceId,
        scope: Scope,
        deadline: Instant,
    ) -> Result<Option<Key>> {
        trace_request(AccessKind::Scan, 0, None);
        self.inner.requests.random_key(namespace, scope, deadline).await
    }

    /// Returns the locally known nodes, slots and leaders, without contacting other nodes.
    pub fn topology(&self) -> Result<Topology> {
        self.inner.cluster.topology()
    }

    /// Returns the group time now, in ms, as this node estimates it, or 0 if it has no replica of the group.
    pub fn time_of(&self, group: GroupId) -> u64 {
        self.inner.storage.replicas.get(group).map_or(0, |replica| replica.now_ms())
    }

    /// Returns whether this node leads a group, as far as it knows.
    pub fn leads(&self, group: GroupId) -> bool {
        self.inner.storage.leads(group)
    }

    /// Bootstraps a cluster from this node and the fresh nodes at the given peer addresses. Returns `false`
    /// if this node already belongs to a cluster.
    pub async fn init(&self, peers: Vec<String>) -> Result<bool> {
        self.inner.cluster.init(peers).await
    }

    /// Returns the cluster status as seen from this node, querying the other nodes for their local state.
    pub async fn cluster(&self) -> Result<ClusterView> {
        self.inner.cluster.cluster_view().await
    }

    /// Returns the last hour of metrics history from all nodes.
    pub async fn history(&self) -> Result<HistoryView> {
        self.inner.cluster.history().await
    }

    /// Returns the state of every node.
    pub async fn members(&self) -> Result<Vec<NodeView>> {
        self.inner.cluster.members().await
    }

    /// Adds a node with the given id and addresses to the cluster. The node need not be running yet.
    pub async fn add_member(&self, member: MemberSpec) -> Result<NodeView> {
        self.inner.cluster.add_member(member).await
    }

    /// Removes a node from every group, and then from the cluster.
    pub async fn remove_member(&self, node: NodeId) -> Result<Operation> {
        self.inner.cluster.remove_member(node).await
    }

    /// Returns the state of every group, as its leader sees it.
    pub async fn groups(&self) -> Result<Vec<GroupView>> {
        self.inner.cluster.group_views().await
    }

    /// Returns the state of one group as its leader sees it or, with `local`, as this node's own replica
    /// does.
    pub async fn group(&self, group: GroupId, local: bool, digest: bool) -> Result<GroupView> {
        self.inner.cluster.check_group(group).map_err(Error::without_outcome)?;
        if local {
            return Ok(self.inner.storage.replica(group).map_err(Error::without_outcome)?.view(digest));
        }
        self.inner.cluster.group_view(group, digest).await
    }

    /// Starts a membership change, which the group's leader executes in the background.
    pub async fn change_group(&self, group: GroupId, change: GroupChange) -> Result<Operation> {
        self.inner.cluster.change_group(group, change, None).await
    }

    /// Starts adding groups and migrating a share of the slots to each.
    pub async fn add_groups(&self, count: u32) -> Result<Operation> {
        self.inner.cluster.add_groups(count).await
    }

    /// Starts removing a group. Its slots migrate to the remaining groups.
    pub async fn remove_group(&self, group: GroupId) -> Result<Operation> {
        self.inner.cluster.remove_group(group).await
    }

    /// Starts migrating an inclusive range of slots to a group.
    pub async fn move_slots(&self, slots: SlotSpan, to: GroupId) -> Result<Operation> {
        self.inner.cluster.move_slots(slots, to).await
    }

    /// Cancels a slot migration after its current step.
    pub async fn cancel_operation(&self, id: &str) -> Result<Operation> {
        self.inner.cluster.cancel(id).await
    }

    /// Marks a node as drained, so that all its replicas move away, or clears the mark. Returns before any
    /// replica has moved.
    pub async fn drain_member(&self, node: NodeId, drained: bool) -> Result<()> {
        self.inner.cluster.drain_member(node, drained).await
    }

    /// Returns whether automatic rebalancing is enabled, and the next planned moves.
    pub async fn rebalancing(&self) -> Result<RebalanceView> {
        let response = self.inner.cluster.call_leader(
            META_GROUP,
            &AdminRequest::Rebalance,
            Instant::now() + ADMIN_RPC_TIMEOUT,
        );
        response.await.map_err(Error::without_outcome)
    }

    /// Starts a point-in-time backup of all keys. If `since` is the header of a full backup, the new backup
    /// is incremental.
    pub async fn backup(&self, since: Option<BackupHead>, deadline: Instant) -> Result<BackupStream> {
        self.inner.cluster.backup(since, deadline).await
    }

    /// Returns the backup schedule, from the local copy of the cluster metadata.
    pub fn backup_schedule(&self) -> Option<BackupSchedule> {
        self.inner.requests.metadata()?.backups.clone()
    }

    /// Sets or clears the backup schedule. Returns the schedule, including the time of the last backup.
    pub async fn schedule_backups(&self, schedule: Option<BackupSchedule>) -> Result<Option<BackupSchedule>> {
        self.inner.cluster.schedule_backups(schedule).await
    }

    /// Pauses or resumes automatic rebalancing of replicas and leaders.
    pub async fn pause_rebalancing(&self, paused: bool) -> Result<()> {
        self.inner.cluster.pause_rebalancing(paused).await
    }

    /// Moves a group's leadership to one of its voters and waits until that voter leads.
    pub async fn transfer_leader(&self, group: GroupId, to: NodeId, deadline: Instant) -> Result<()> {
        self.inner.cluster.check_group(group)?;
        let timeout_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        self.inner
            .cluster
            .call_leader(group, &AdminRequest::Transfer { group, to, timeout_ms }, deadline)
            .await
    }

    /// Takes a snapshot of a group at its leader. Returns the last log index that the snapshot covers.
    pub async fn snapshot(&self, group: GroupId, deadline: Instant) -> Result<Option<u64>> {
        self.inner.cluster.check_group(group)?;
        let timeout_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        let request = AdminRequest::Snapshot { group, timeout_ms };
        self.inner.cluster.call_leader(group, &request, deadline).await
    }

    /// Returns the recorded admin operations, newest first.
    pub async fn operations(&self) -> Result<Vec<Operation>> {
        let (metadata, _) = self.inner.cluster.read_metadata().await.map_err(Error::without_outcome)?;
        Ok(metadata.operations)
    }

    /// Returns one operation.
    pub async fn operation(&self, id: &str) -> Result<Operation> {
        self.inner.cluster.operation(id).await
    }

    /// Waits until an operation ends or the deadline passes. Returns the state of the operation at that time.
    pub async fn await_operation(&self, id: &str, deadline: Instant) -> Result<Operation> {
        self.inner.cluster.await_operation(id, deadline).await
    }

    /// Returns the random cluster id, or `None` if the node has not joined a cluster.
    pub fn cluster_id(&self) -> Option<String> {
        self.inner.storage.cluster_id()
    }

    /// Returns the memory used by this node's maps and log, in bytes, as last measured.
    pub fn memory_bytes(&self) -> u64 {
        self.inner.storage.memory_bytes()
    }

    /// Returns the number of keyspace hits and misses for this node's clients.
    pub fn hits_and_misses(&self) -> [u64; 2] {
        self.inner.requests.lookups.counts()
    }

    /// Returns the total number of keys that have expired in this node's groups since they were created.
    pub fn expired_keys(&self) -> u64 {
        self.inner.storage.data_groups().map(|group| group.map().read().stats().expired_total).sum()
    }

    /// Returns the total number of keys evicted from this node's groups.
    pub fn evicted_keys(&self) -> u64 {
        self.inner.storage.data_groups().map(|group| group.map().read().stats().evicted_total).sum()
    }

    /// Returns the smallest voter count among this node's data groups, or 1 if it has none.
    pub fn voters_min(&self) -> usize {
        self.inner
            .storage
            .data_groups()
            .map(|group| group.view(false).summary.voters.len())
            .min()
            .unwrap_or(1)
    }

    /// Returns the authenticator. Adapters must authorise each request with it before calling any other
    /// method.
    pub fn authenticator(&self) -> &Arc<Authenticator> {
        &self.inner.cluster.authenticator
    }

    /// Creates a token. The returned secret cannot be read again later.
    pub async fn create_token(&self, request: TokenRequest) -> Result<(Token, Secret)> {
        self.inner.cluster.create_token(request).await
    }

    /// Returns every token.
    pub async fn tokens(&self) -> Result<Vec<Token>> {
        let (registry, _) = self.inner.cluster.read_tokens().await.map_err(Error::without_outcome)?;
        Ok(registry.tokens().to_vec())
    }

    /// Revokes a token. This node rejects it immediately. Other nodes reject it within
    /// `TOKENS_CONFIRM_INTERVAL` plus a round trip, or within `TOKENS_UNCONFIRMED_MAX` if partitioned.
    pub async fn delete_token(&self, id: &str) -> Result<()> {
        self.inner.cluster.delete_token(id).await
    }

    /// Registers a source of metrics. `collect` is called on every scrape and returns Prometheus text.
    pub fn register_metrics(&self, collect: impl Fn() -> String + Send + Sync + 'static) {
        self.inner.metrics_sources.lock().push(Box::new(collect));
    }

    /// Returns the monitor of the background tasks that readiness depends on.
    pub fn task_monitor(&self) -> &TaskMonitor {
        self.inner.cluster.transport.task_monitor()
    }

    /// Returns whether this node can serve, with the result of each check.
    pub fn ready(&self) -> ReadyView {
        self.inner.cluster.ready()
    }

    /// Returns the metrics of the node, its groups, log and transport in Prometheus text format.
    pub fn metrics(&self) -> String {
        let sources = self.inner.metrics_sources.lock();
        sources
            .iter()
            .fold(self.inner.metrics_text() + &self.inner.cluster.authenticator.metrics(), |text, collect| {
                text + &collect()
            })
    }
}

/// A completed request, as recorded in the metrics and the slow log.
#[derive(Debug)]
pub struct CompletedRequest {
    /// The protocol of the request.
    pub protocol: Protocol,
    /// The name of the operation in that protocol.
    pub operation: &'static str,
    /// How long the request took.
    pub elapsed: Duration,
    /// Statistics collected while the request ran.
    pub stats: RequestStats,
    /// The first key of the request, if keys may be logged.
    pub key: Option<Vec<u8>>,
}

impl Node {
    /// Records a completed request in the metrics and, if it was slow, in the slow log. `request_id` is
    /// called only for slow requests.
    pub fn request(&self, request: CompletedRequest, request_id: impl FnOnce() -> String) {
        let CompletedRequest { protocol, operation, elapsed: took, stats: noted, key } = request;
        // Requests that touch no group, such as cluster status, are not timed.
        let Some(kind) = noted.kind else { return };
        self.inner.requests.operations.record_latency(protocol, kind, took);
        if self.inner.slow_log.is_slow(took) {
            self.inner
                .slow_log
                .record(SlowLogEntry::new(protocol, operation, request_id(), took, &noted).with_key(key));
        }
    }

    /// Returns the log of the slow requests that this node received from clients.
    pub fn slow_log(&self) -> &SlowLog {
        &self.inner.slow_log
    }
}

/// Records the kind, key count and first key in the current request's statistics.
fn trace_request(kind: AccessKind, keys: usize, first: Option<KeyRef<'_>>) {
    let first = first.map(|key| key.user_key()).unwrap_or_default();
    trace::record(|stats| stats.record_access(kind, keys, first.len()));
    trace::record_key(first);
}
