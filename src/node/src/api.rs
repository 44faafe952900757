//! The node API used by the protocol adapters. Every call completes by its deadline, and errors state whether
//! the request may have been applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::key::{Key, NamespaceId};
use quorate_base::{GroupId, NodeId};
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_common::task_supervision::TaskMonitor;
use quorate_common::trace;
use quorate_common::trace::{AccessKind, Protocol, RequestStats, SlowLog, SlowRequest};
use quorate_group::WaitingTime;
use quorate_net::auth::Authenticator;
use quorate_net::limits::REQUEST_TIMEOUT_MAX;
use quorate_state::backup::ImportChunk;
use quorate_state::command::{Command, Condition, Encode, Invalidation, Reply};
use quorate_state::map::{CopiedKey, KeyRef};
use tokio::time::Instant;

use crate::admin_requests::AdminRequest;
use crate::deadline::millis_until;
use crate::limits::SLOW_LOG_TIMEOUT;
use crate::{
    Backups, Bootstrap, Functions, ImportCounts, KeyCount, Membership, MemoryUsage, MetricsHistory,
    Migration, Namespaces, Node, Operations, Read, ReadOk, Rebalancer, Scan, ScanPage, Scope, Scripts,
    Sentinel, Status, StopError, Tokens, WatchCursor, WatchSpec, Watcher, WriteOk,
};

impl Node {
    /// Makes readiness checks fail from now on, in preparation for shutdown.
    pub fn drain(&self) {
        self.inner.storage.drain();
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
        &self.inner.storage.config
    }

    /// Returns the scheme of the node's HTTP API: `http` or `https`.
    pub fn http_scheme(&self) -> &'static str {
        if self.inner.security.clients().is_some() { "https" } else { "http" }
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
    /// is known, or the leader is unresponsive.
    pub fn leader_of(&self, key: &Key) -> Option<(NodeId, String)> {
        let group = self.inner.requests.group_of(key.slot()).ok()?;
        let own = self.inner.storage.replicas.get(group).and_then(|replica| replica.status().leader());
        let leader = own.or_else(|| self.inner.requests.known_leader(group))?;
        if self.inner.requests.is_unresponsive(leader) {
            return None;
        }
        let http = self.inner.requests.metadata()?.nodes.get(&leader)?.http.clone();
        Some((leader, http))
    }

    /// Executes one write on the leader of the key's group.
    pub async fn write(&self, command: Command, deadline: Instant) -> Result<WriteOk> {
        let written = self.write_many(&[command], deadline).await;
        written.into_iter().next().unwrap_or_else(|| {
            Err(Error::not_applied(
                ErrorKind::Internal,
                "internal error: the write \
                returned no result",
            ))
        })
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
        if writes.is_empty() {
            return Vec::new();
        }
        if let Err(error) = self.admit_writes(writes) {
            return vec![Err(error); writes.len()];
        }
        let results = self.inner.requests.write_many(writes, weakest, deadline).await;
        self.inner.requests.operations.written(writes, &results);
        results
    }

    /// Like [`Self::write_replicated`], but the commands take effect in order for every observer, in any number of groups.
    /// They may include reads and transactions, and each fails individually.
    ///
    /// If a command other than the first fails with `too-large`, so do all later ones. None of them has taken effect, and
    /// the caller should resubmit them.
    ///
    /// If no command returns stored data, writes to different groups are unordered when none is in a `sync` namespace
    /// or `ordered-pipelines` is off.
    pub async fn write_pipeline<W: Encode + Sync>(
        &self,
        writes: &[W],
        weakest: ReplicationMode,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        if writes.is_empty() {
            return Vec::new();
        }
        if let Err(error) = self.admit_writes(writes) {
            return vec![Err(error); writes.len()];
        }
        let results = self.inner.requests.write_pipeline(writes, weakest, deadline).await;
        self.inner.requests.operations.written(writes, &results);
        results
    }

    /// Traces writes, and charges them to the rate limits of their namespaces.
    fn admit_writes<W: Encode>(&self, writes: &[W]) -> Result<()> {
        let Some(first) = writes.first() else { return Ok(()) };
        trace_request(AccessKind::Write, writes.len(), first.keys().next());
        let namespaces = writes.iter().filter_map(|write| Some(write.keys().next()?.namespace()));
        self.inner.requests.check_rate_limits(namespaces)
    }

    /// Executes one read.
    pub async fn read(&self, read: Read, deadline: Instant) -> Result<ReadOk> {
        let found = self.read_many(vec![read], deadline).await;
        found.into_iter().next().unwrap_or_else(|| {
            Err(Error::of_read(
                ErrorKind::Internal,
                "internal error: the read returned no \
                result",
            ))
        })
    }

    /// Executes independent reads, batched by group.
    pub async fn read_many(&self, reads: Vec<Read>, deadline: Instant) -> Vec<Result<ReadOk>> {
        if let Err(error) = self.admit_reads(&reads) {
            return vec![Err(error); reads.len()];
        }
        let found = self.inner.requests.read_many(&reads, deadline).await;
        self.count_reads(&reads, found)
    }

    /// Executes the reads of a pipeline. Unless they are `local`, they appear to execute in order, even across groups.
    /// To limit memory use and time, reads after the first `required` may fail with `too-large`.
    pub async fn read_pipeline(
        &self,
        reads: Vec<Read>,
        required: usize,
        deadline: Instant,
    ) -> Vec<Result<ReadOk>> {
        if let Err(error) = self.admit_reads(&reads) {
            return vec![Err(error); reads.len()];
        }
        let found = self.inner.requests.read_pipeline(&reads, required, deadline).await;
        self.count_reads(&reads, found)
    }

    /// Traces reads, and charges them to the rate limits.
    fn admit_reads(&self, reads: &[Read]) -> Result<()> {
        let Some(first) = reads.first() else { return Ok(()) };
        trace_request(AccessKind::Read, reads.len(), Some((&first.key).into()));
        let namespaces = reads.iter().map(|read| read.key.namespace());
        self.inner.requests.check_rate_limits(namespaces).map_err(Error::without_outcome)
    }

    fn count_reads(&self, reads: &[Read], found: Vec<Result<ReadOk>>) -> Vec<Result<ReadOk>> {
        self.inner.requests.lookups.count(&found);
        self.inner.requests.operations.read(reads, &found);
        found
    }

    /// Waits until one of the keys probably has an element to pop. The client has been blocked since `since`
    /// and last tried at `tried`. Wakeups can be spurious, so the caller must retry in a loop.
    pub async fn await_elements(&self, keys: &[Key], since: Instant, tried: Instant) {
        self.inner
            .cluster
            .blocked_keys
            .await_elements(keys, WaitingTime { since, last_attempt: tried })
            .await;
    }

    /// Returns whether the keys belong to more than one group according to the local slot table.
    pub fn spans_groups(&self, keys: &[Key]) -> bool {
        let group_of = |key: &Key| self.inner.requests.group_of(key.slot()).ok();
        keys.len() > 1 && keys.iter().any(|key| group_of(key) != group_of(&keys[0]))
    }

    /// Reads the keys as of a single point in time, even across groups. This guarantee does not apply to
    /// `local` reads.
    pub async fn read_consistent(&self, reads: Vec<Read>, deadline: Instant) -> Vec<Result<ReadOk>> {
        if let Err(error) = self.admit_reads(&reads) {
            return vec![Err(error); reads.len()];
        }
        let found = self.inner.requests.read_consistent(&reads, deadline).await;
        self.count_reads(&reads, found)
    }

    /// Returns whether all the conditions are true at a single, current point in time.
    pub async fn are_unchanged(&self, watched: &[(Key, Condition)], deadline: Instant) -> Result<bool> {
        self.inner.requests.are_unchanged(watched, deadline).await.map_err(Error::without_outcome)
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
        self.inner.storage.is_draining()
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

    /// Imports one chunk of a large value. The key is written after the last one. Fails with `conflict` if the transfer
    /// must start again. If the result counts an existing key, no further chunks are needed.
    pub async fn import_chunk(
        &self,
        chunk: ImportChunk,
        replaces: bool,
        deadline: Instant,
    ) -> Result<ImportCounts> {
        trace_request(AccessKind::Write, 1, None);
        self.inner.requests.import_chunk(chunk, replaces, deadline).await
    }

    /// Applies invalidations. After this returns, no linearizable read sees the invalidated keys. Not atomic
    /// across groups: if only some groups fail, the outcome is unknown.
    pub async fn invalidate(&self, all: Vec<Invalidation>, deadline: Instant) -> Result<()> {
        trace_request(AccessKind::Write, 0, None);
        self.inner.requests.invalidate(all, deadline).await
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

    /// Returns the group time now, in ms, as this node estimates it, or 0 if it has no replica of the group.
    pub fn time_of(&self, group: GroupId) -> u64 {
        self.inner.storage.replicas.get(group).map_or(0, |replica| replica.now_ms())
    }

    /// Returns whether this node has a replica of a group.
    pub fn has_replica(&self, group: GroupId) -> bool {
        self.inner.storage.replicas.get(group).is_some()
    }

    /// Returns whether this node leads a group, as far as it knows.
    pub fn leads(&self, group: GroupId) -> bool {
        self.inner.storage.leads(group)
    }

    /// Takes a snapshot of a group at its leader. Returns the last log index that the snapshot covers.
    pub async fn snapshot(&self, group: GroupId, deadline: Instant) -> Result<Option<u64>> {
        self.inner.cluster.metadata.check_group(group)?;
        let timeout_ms = millis_until(deadline);
        let request = AdminRequest::Snapshot { group, timeout_ms };
        self.inner.cluster.admin.call_leader(group, &request, deadline).await
    }

    /// Returns the random cluster id, or `None` if the node has not joined a cluster.
    pub fn cluster_id(&self) -> Option<String> {
        self.inner.storage.cluster_id()
    }

    /// Returns the memory used by this node's maps and log, in bytes, as last measured.
    pub fn memory_bytes(&self) -> u64 {
        self.inner.storage.memory_bytes()
    }

    /// Returns a breakdown of this node's memory.
    pub fn memory_usage(&self) -> MemoryUsage {
        self.inner.storage.memory_usage()
    }

    /// Returns whether this node's disk is too full for client writes.
    pub fn is_disk_full(&self) -> bool {
        self.inner.storage.disk.state().full.is_some()
    }

    /// Returns whether this node has been able to serve none of the data groups for the request timeout.
    pub fn is_unavailable(&self) -> bool {
        self.inner.cluster.availability.is_unavailable()
    }

    /// Returns the number of data groups that have a replica on this node, and how many of them it leads.
    pub fn replicas_and_leaderships(&self) -> [usize; 2] {
        let storage = &self.inner.storage;
        [storage.data_groups().count(), storage.data_groups().filter(|group| group.leads()).count()]
    }

    /// Returns whether this node is at its memory limit, leads data groups, and can evict from none of them.
    pub fn is_out_of_memory(&self) -> bool {
        if self.memory_bytes() < self.config().memory_max {
            return false;
        }
        let mut led = self.inner.storage.data_groups().filter(|group| group.leads()).peekable();
        led.peek().is_some() && led.all(|group| group.quotas().are_known() && !group.quotas().can_evict())
    }

    /// Returns the number of keyspace hits and misses for this node's clients.
    pub fn hits_and_misses(&self) -> [u64; 2] {
        self.inner.requests.lookups.counts()
    }

    /// Counts the replies to a client's `Get` commands as keyspace hits and misses.
    pub fn count_lookups(&self, replies: &[Reply]) {
        let hits = replies.iter().filter(|reply| matches!(reply, Reply::Found(Some(_)))).count();
        let misses = replies.iter().filter(|reply| matches!(reply, Reply::Found(None))).count();
        self.inner.requests.lookups.add(hits as u64, misses as u64);
    }

    /// Returns the total number of keys that have expired in this node's groups since they were created.
    pub fn expired_keys(&self) -> u64 {
        self.inner.storage.data_groups().map(|group| group.map().read().stats().expired_total).sum()
    }

    /// Returns the total number of keys evicted from this node's groups.
    pub fn evicted_keys(&self) -> u64 {
        self.inner.storage.data_groups().map(|group| group.map().read().stats().evicted_total).sum()
    }

    /// Returns whether writes to a namespace are on the disks of a majority before they are acknowledged. `None` stands
    /// for all namespaces.
    pub fn syncs_writes(&self, namespace: Option<NamespaceId>) -> bool {
        self.inner.requests.metadata().is_some_and(|metadata| match namespace {
            Some(namespace) => metadata.replication_of(namespace) == ReplicationMode::Sync,
            None => !metadata.defers_syncs(),
        })
    }

    /// Returns the smallest voter count among this node's data groups, or 1 if it has none.
    pub fn voters_min(&self) -> usize {
        self.inner
            .storage
            .data_groups()
            .map(|group| group.status().view(false).summary.voters.len())
            .min()
            .unwrap_or(1)
    }

    /// Returns the authenticator. Adapters must authorise each request with it before calling any other
    /// method.
    pub fn authenticator(&self) -> &Arc<Authenticator> {
        &self.inner.authenticator
    }

    /// Registers a source of metrics. `collect` is called on every scrape and returns Prometheus text.
    pub fn register_metrics(&self, collect: impl Fn() -> String + Send + Sync + 'static) {
        self.inner.metrics_sources.lock().push(Box::new(collect));
    }

    /// Returns the monitor of the background tasks that readiness depends on.
    pub fn task_monitor(&self) -> &TaskMonitor {
        self.inner.storage.transport.task_monitor()
    }

    /// Returns the metrics of the node, its groups, log and transport in Prometheus text format.
    pub fn metrics(&self) -> String {
        let sources = self.inner.metrics_sources.lock();
        let own = self.inner.metrics_text() + &self.inner.authenticator.metrics();
        sources.iter().fold(own, |text, collect| text + &collect())
    }

    /// Returns the component that reports the state of this node and of the cluster.
    pub fn status(&self) -> &Status {
        &self.inner.cluster.status
    }

    /// Returns the component that chooses and reports the Sentinel master.
    pub fn sentinel(&self) -> &Sentinel {
        &self.inner.cluster.sentinel
    }

    /// Returns the namespaces and their settings.
    pub fn namespaces(&self) -> &Namespaces {
        &self.inner.cluster.namespaces
    }

    /// Returns the access tokens.
    pub fn tokens(&self) -> &Tokens {
        &self.inner.cluster.tokens
    }

    /// Returns the function libraries.
    pub fn functions(&self) -> &Functions {
        &self.inner.cluster.functions
    }

    /// Returns the Lua script cache.
    pub fn scripts(&self) -> &Scripts {
        &self.inner.cluster.scripts
    }

    /// Returns the component that bootstraps or joins a cluster.
    pub fn bootstrap(&self) -> &Arc<Bootstrap> {
        &self.inner.cluster.bootstrap
    }

    /// Returns the component that changes cluster nodes, replicas and leaders.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.inner.cluster.membership
    }

    /// Returns the component that migrates slots, and adds and removes groups.
    pub fn migration(&self) -> &Arc<Migration> {
        &self.inner.cluster.migration
    }

    /// Returns the automatic rebalancer.
    pub fn rebalancer(&self) -> &Rebalancer {
        &self.inner.cluster.rebalancer
    }

    /// Returns the records of admin operations.
    pub fn operations(&self) -> &Operations {
        &self.inner.cluster.operations
    }

    /// Returns the component that takes and schedules backups.
    pub fn backups(&self) -> &Arc<Backups> {
        &self.inner.cluster.backups
    }

    /// Returns the metrics history.
    pub fn history(&self) -> &MetricsHistory {
        &self.inner.cluster.history
    }

    /// Returns the reports of hot and big keys.
    pub fn key_reports(&self) -> &crate::KeyReports {
        &self.inner.cluster.key_reports
    }

    /// Records the latency of a completed request in the metrics.
    pub fn record_latency(&self, protocol: Protocol, stats: &RequestStats, elapsed: Duration) {
        // Requests that touch no group, such as cluster status, are not timed.
        if let Some(kind) = stats.kind {
            self.inner.requests.operations.record_latency(protocol, kind, elapsed);
        }
    }

    /// Returns the log of the slow requests that this node received from clients.
    pub fn slow_log(&self) -> &SlowLog {
        &self.inner.cluster.slow_log
    }

    /// Returns the latest slow requests of all nodes, newest first, and the nodes that did not respond.
    ///
    /// # Errors
    /// Fails if this node has not joined a cluster.
    pub async fn cluster_slow_log(&self) -> Result<(Vec<SlowRequest>, Vec<NodeId>)> {
        let metadata = self.inner.requests.require_metadata()?;
        let admin = &self.inner.cluster.admin;
        let request = AdminRequest::SlowLog;
        let nodes: Vec<NodeId> = metadata.nodes.keys().copied().collect();
        let mut calls = Vec::with_capacity(nodes.len());
        for &node in &nodes {
            calls.push(admin.call_node::<Vec<SlowRequest>>(node, &request, SLOW_LOG_TIMEOUT));
        }
        let responses = join_all(calls).await;
        let mut requests = Vec::new();
        let mut unreachable = Vec::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            match response {
                Ok(of_node) => requests.extend(of_node),
                Err(_) => unreachable.push(node),
            }
        }
        requests.sort_by_key(|request| std::cmp::Reverse(request.entry.at_ms));
        Ok((requests, unreachable))
    }
}

fn trace_request(kind: AccessKind, keys: usize, first: Option<KeyRef<'_>>) {
    let first_bytes = first.map_or(0, |key| key.user_key().len());
    trace::record(|stats| stats.record_access(kind, keys, first_bytes));
    if let Some(key) = first {
        trace::record_key(key.namespace(), key.user_key());
    }
}
