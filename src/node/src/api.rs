//! The node API that the protocol adapters (HTTP and RESP) call: reads, scans and imports, and the
//! accessors of the node's components. The writes are in `write_api.rs`.
//!
//! A call times out at its deadline, unless progress has extended it (see [`Deadline`]). Errors state
//! whether the request may have been applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::error::{Error, Result};
use quorate_auth::Authenticator;
use quorate_config::namespace::ReplicationMode;
use quorate_config::{Config, Consistency};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::client_memory::ClientMemory;
use quorate_runtime::task_supervision::TaskMonitor;
use quorate_state::backup::ImportChunk;
use quorate_state::command::{Condition, Invalidation, Reply};
use quorate_state::map::{CopiedKey, Entry, Lookup, ValuePart};
use quorate_telemetry::trace;
use quorate_telemetry::trace::{AccessKind, Protocol, RequestStats, SlowLog};
use quorate_transport::tls::Security;
use tokio::time::Instant;

use crate::catalog::store::MetadataStore;
use crate::deadline::Deadline;
use crate::errors::nothing_written;
use crate::features::read_through::Loaders;
use crate::requests::Requests;
use crate::storage::Storage;
use crate::{
    BlockedKeys, ClusterClock, Completed, FillLeases, Functions, ImportCounts, KeyCount, Locks, Mirror,
    Namespaces, Node, NodeInner, RangeReader, Read, ReadOk, ReadThrough, RequestContext, Requesters,
    RespBridge, Scan, ScanPage, Scope, Scripts, TransferCharge, UserSettings, Users, Watches,
};

impl Node {
    /// Builds the data plane of a node. The caller serves peers with [`Self::serve_peer`], and runs the
    /// background tasks.
    pub fn new(
        storage: Storage,
        security: Security,
        user_settings: UserSettings,
        client_memory: Arc<ClientMemory>,
    ) -> Self {
        let storage = Arc::new(storage);
        let config = storage.config();
        let requests = Requests::new(storage.clone());

        let metadata_store = Arc::new(MetadataStore::new(storage.clone(), requests.clone()));
        let users = Arc::new(Users::new(config.clone(), metadata_store.clone(), user_settings));
        let authenticator = users.authenticator().clone();
        let functions = Arc::new(Functions::new(metadata_store.clone()));

        let inner = NodeInner {
            namespaces: Namespaces::new(
                requests.clone(),
                metadata_store.clone(),
                users.clone(),
                functions.clone(),
            ),
            cluster_clock: Arc::new(ClusterClock::new(requests.router.clone(), metadata_store.clone())),
            scripts: Scripts::new(storage.clone(), metadata_store.clone()),
            watches: Watches::new(requests.clone()),
            blocked_keys: BlockedKeys::new(storage.clone(), requests.clone()),
            resp_bridge: Arc::new(RespBridge::new(requests.clone())),
            slow_log: SlowLog::new(config.id, config.slow_log, config.log_keys),
            loaders: Loaders::default(),
            metrics_sources: Mutex::default(),
            storage,
            requests,
            metadata_store,
            users,
            functions,
            authenticator,
            security,
            client_memory,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Drops the RESP server and the metrics callbacks that the protocol adapters have registered. They
    /// refer to the node, and would otherwise keep it from being freed.
    pub fn detach_adapters(&self) {
        self.inner.metrics_sources.lock().clear();
        self.inner.resp_bridge.close();
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.inner.storage.id
    }

    /// Returns the configuration in effect on this node.
    pub fn config(&self) -> Arc<Config> {
        self.inner.storage.config()
    }

    /// Returns how long a client's request may take, unless it states its own timeout.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.inner.storage.own_config.request_timeout)
    }

    /// Returns the scheme of the node's HTTP API: `http` or `https`.
    pub fn http_scheme(&self) -> &'static str {
        if self.inner.security.clients().is_some() { "https" } else { "http" }
    }

    /// Resolves a namespace name to its id. The requesters that use the id must have begun an attempt of a
    /// [`NameResolution`](crate::NameResolution), because the name may belong to another namespace by now.
    ///
    /// # Errors
    /// `unknown-namespace`, or `not-ready` if the node is not in a cluster.
    pub fn namespace(&self, name: &str, requesters: &Requesters) -> Result<NamespaceId> {
        self.inner.requests.router.namespace(name, requesters)
    }

    /// Returns the group that owns a key according to the local slot table.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet, or the key's slot has no owner.
    pub fn group_of(&self, key: &Key) -> Result<GroupId> {
        self.inner.requests.router.group_of(key.slot())
    }

    /// Executes one read.
    ///
    /// # Errors
    /// A read changes nothing, so it is always safe to retry. A missing key is no error.
    /// - `no-leader`, `not-ready`, `moving` or `timeout`: no replica could serve the read in time.
    /// - `too-stale`: a local read found no replica that is as recent as it requires.
    /// - `rate-limited`, `queue-full` or `too-large`: a limit was reached.
    pub async fn read(&self, read: Read, context: RequestContext<'_>) -> Result<ReadOk> {
        self.read_many(vec![read], context).await.swap_remove(0)
    }

    /// Executes independent reads, batched by group.
    pub async fn read_many(&self, reads: Vec<Read>, context: RequestContext<'_>) -> Vec<Result<ReadOk>> {
        if let Err(error) = self.admit_reads(&reads) {
            return vec![Err(error); reads.len()];
        }
        let found = self.inner.requests.reader.read_many(&reads, context).await;
        self.count_reads(&reads, found)
    }

    /// Executes the reads of a pipeline. Unless they are `local` or `ordered-pipelines` is off, they appear
    /// to execute in order, even across groups. The first `required` reads always get a result. The others
    /// may be left unexecuted, to limit memory use and time.
    pub async fn read_pipeline(
        &self,
        reads: &[Read],
        required: usize,
        context: RequestContext<'_>,
    ) -> Completed<ReadOk> {
        if let Err(error) = self.admit_reads(reads) {
            return Completed { results: vec![Err(error); reads.len()], stop: None };
        }
        let reader = &self.inner.requests.reader;
        let is_unordered = reads.len() == 1
            || !self.config().ordered_pipelines
            || reads.iter().any(|read| read.consistency == Consistency::Local);
        let found = if is_unordered {
            reader.read_at_least(reads, required, context).await
        } else {
            reader.read_pipeline(reads, required, context).await
        };
        Completed::prefix(self.count_reads(&reads[..found.len()], found), reads.len())
    }

    /// Traces reads, and charges them to the rate limits.
    #[inline(always)]
    pub(crate) fn admit_reads(&self, reads: &[Read]) -> Result<()> {
        let Some(first) = reads.first() else { return Ok(()) };
        trace::record_access(AccessKind::Read, reads.len(), Some(&first.key));
        let namespaces = reads.iter().map(|read| read.key.namespace());
        self.inner.requests.writer.admission.check_rate_limits(namespaces).map_err(Error::without_outcome)
    }

    #[inline]
    pub(crate) fn count_reads(&self, reads: &[Read], found: Vec<Result<ReadOk>>) -> Vec<Result<ReadOk>> {
        assert_eq!(found.len(), reads.len(), "invariant 39: each read gets its own result");
        self.inner.requests.operations.read(reads, &found);
        found
    }

    /// Returns whether the keys belong to more than one group according to the local slot table.
    pub fn spans_groups<'k>(&self, keys: impl IntoIterator<Item = &'k Key>) -> bool {
        matches!(self.inner.requests.router.group_of_keys(keys.into_iter().map(Key::slot)), Ok(None))
    }

    /// Estimates how many bytes of a value a read would return, from the local replica, which may be stale.
    /// Returns 0 for a command on a small collection. Without a local replica, only a range of a collection
    /// counts as large.
    pub fn estimate_read_bytes(&self, key: &Key, part: &ValuePart) -> usize {
        let value_len = || {
            let replica = self.inner.storage.replicas.get(self.group_of(key).ok()?)?;
            let found = replica.map().read().get_part(key, &ValuePart::Metadata);
            if let Lookup::Hit(entry) = found { Some(entry.len as usize) } else { None }
        };
        match part {
            ValuePart::Full | ValuePart::UnlessLarge | ValuePart::Speculative => value_len().unwrap_or(0),
            ValuePart::UpTo(bytes) => value_len().filter(|len| *len as u64 <= *bytes).unwrap_or(0),
            ValuePart::Range(ends) => {
                value_len().and_then(|len| ends.within(len)).map_or(0, |range| range.len())
            }
            ValuePart::Bits(read) => read.result_bytes(),
            ValuePart::Call(call) => self.estimate_call_bytes(key, part, call.command.reads_range()),
            ValuePart::Metadata
            | ValuePart::UnixTime
            | ValuePart::IfLock
            | ValuePart::DryRun(_)
            | ValuePart::Preview => 0,
        }
    }

    /// Estimates the size of the reply to a command on a collection, as `estimate_read_bytes` describes.
    fn estimate_call_bytes(&self, key: &Key, part: &ValuePart, reads_range: bool) -> usize {
        let Some(replica) = self.group_of(key).ok().and_then(|group| self.inner.storage.replicas.get(group))
        else {
            return if reads_range { HEAVY_READ_BYTES } else { 0 };
        };
        let map = replica.map().read();
        let metadata = map.get_part(key, &ValuePart::Metadata);
        if matches!(metadata, Lookup::Hit(entry) if entry.len > HEAVY_READ_BYTES as u64)
            && let Lookup::Hit(entry) = map.get_or_defer(key, part)
        {
            return entry.unshared_bytes();
        }
        0
    }

    /// Reads the keys as of a single point in time, even across groups. This guarantee does not apply to
    /// `local` reads.
    pub async fn read_consistent(&self, reads: &[Read], context: RequestContext<'_>) -> Vec<Result<ReadOk>> {
        if let Err(error) = self.admit_reads(reads) {
            return vec![Err(error); reads.len()];
        }
        let found = self.inner.requests.read_consistent(reads, context).await;
        self.count_reads(reads, found)
    }

    /// Returns a key's entry in this node's replica, if it is a collection of at least this version. It may
    /// be stale. This takes constant time, because the elements are shared.
    pub fn local_collection(&self, key: &Key, version: u64) -> Option<Entry> {
        self.inner.requests.views.local_collection(key, version)
    }

    /// Returns a collection's entry with all its elements, at this version or a later one. Returns `None`
    /// if the key has changed and is no longer a collection. Progress extends the deadline.
    ///
    /// If the collection was copied from another node, the returned `TransferCharge` accounts for the
    /// memory of the copy. The caller keeps it for as long as it keeps the entry.
    ///
    /// # Errors
    /// The collection cannot be read from its group before the deadline.
    pub async fn fetch_collection(
        &self,
        key: &Key,
        version: u64,
        deadline: Instant,
    ) -> Result<(Option<Entry>, TransferCharge)> {
        let requests = &self.inner.requests;
        let mut fetched = None;
        let mut deadline = Deadline::new(deadline, self.request_timeout());
        let entry = requests.views.fetch_collection(key, version, &mut fetched, &mut deadline).await?;
        let mut charge = requests.router.storage.transfer_charge();
        if let Some(fetched) = &mut fetched {
            std::mem::swap(&mut charge, &mut fetched.charge);
        }
        Ok((entry, charge))
    }

    /// If `found` is the result of a range read that is too large to return at once, such as `HGETALL` of a
    /// large hash, returns a reader that produces the reply piece by piece.
    ///
    /// # Errors
    /// If the node has too many frozen views (copy-on-write clones from which such replies are read).
    pub fn range_reader(&self, found: &ReadOk) -> Result<Option<RangeReader>> {
        self.inner.requests.views.range_reader(found)
    }

    /// Returns whether all the conditions are true at a single, current point in time.
    ///
    /// # Errors
    /// `no-leader` or `queue-full` if a group cannot be read before the deadline, or `not-ready` if the node
    /// has no cluster metadata yet.
    pub async fn are_unchanged(
        &self,
        watched: &[(Key, Condition)],
        context: RequestContext<'_>,
    ) -> Result<bool> {
        self.inner.requests.reader.are_unchanged(watched, context).await.map_err(Error::without_outcome)
    }

    /// Returns the next page of a scan of a namespace's keys.
    ///
    /// # Errors
    /// `bad-request` if the cursor is invalid. Otherwise as for [`Self::count`]; the same cursor can be used
    /// again.
    pub async fn scan(&self, scan: Scan, context: RequestContext<'_>) -> Result<ScanPage> {
        self.scan_prefix(scan, &[], context).await
    }

    /// Returns the next page of a scan like [`Self::scan`], but only with keys that begin with `prefix`.
    ///
    /// # Errors
    /// As for [`Self::scan`].
    pub async fn scan_prefix(
        &self,
        scan: Scan,
        prefix: &[u8],
        context: RequestContext<'_>,
    ) -> Result<ScanPage> {
        let consistency = scan.consistency;
        trace::record_access(AccessKind::Scan, 0, None);
        let page = self.inner.requests.reader.scan(scan, prefix, context).await;
        self.inner.requests.operations.scanned(consistency, page.is_err());
        page
    }

    /// Returns the number of keys in each namespace that has any. Expired keys count until they are removed,
    /// moments later.
    ///
    /// # Errors
    /// `no-leader` or `queue-full` if a group cannot be read before the deadline, `moving` if a slot
    /// migration lasts until then, or `not-ready` if the node has no cluster metadata yet.
    pub async fn count(
        &self,
        scope: Scope,
        context: RequestContext<'_>,
    ) -> Result<BTreeMap<NamespaceId, KeyCount>> {
        trace::record_access(AccessKind::Scan, 0, None);
        self.inner.requests.reader.count(scope, context).await
    }

    /// Removes every key of a namespace, or of all of them, except for the distributed locks. This is atomic
    /// in each group, but not across groups.
    ///
    /// # Errors
    /// As for [`Self::write`], from the first group that fails. The outcome is *not applied* only if no slot
    /// was cleared in any group, and unknown otherwise.
    pub async fn flush(
        &self,
        namespace: Option<NamespaceId>,
        scope: Scope,
        context: RequestContext<'_>,
    ) -> Result<()> {
        trace::record_access(AccessKind::Write, 0, None);
        self.inner.requests.flush(namespace, scope, context).await
    }

    /// Imports keys from a backup or another store. Their timestamps are Unix time in ms.
    ///
    /// # Errors
    /// The kinds of [`Self::write`], or `invalid-value` if a group rejects a key. Some keys may have been
    /// stored, so the failure of any group has an unknown outcome. Retrying is safe unless the keys have been
    /// modified since.
    pub async fn import(
        &self,
        keys: Vec<CopiedKey>,
        replaces: bool,
        context: RequestContext<'_>,
    ) -> Result<ImportCounts> {
        trace::record_access(AccessKind::Write, keys.len(), None);
        self.inner.requests.import(keys, replaces, context).await
    }

    /// Makes all future versions greater than `above` and than those of any earlier cluster, whose ETags and
    /// fencing tokens clients may still have. No key changes.
    ///
    /// # Errors
    /// As for [`Self::import`], or `invalid-value` if `above` exceeds 2^52. Retrying is safe.
    pub async fn raise_versions(&self, above: u64, context: RequestContext<'_>) -> Result<()> {
        // The local copy of the metadata could lack a group.
        let metadata = self.metadata_store().refresh().await.map_err(nothing_written)?;
        self.inner.requests.raise_versions(&metadata, above, context).await
    }

    /// Imports one chunk of a large value. The key is written after the last one. If the result counts an
    /// existing key, no further chunks are needed.
    ///
    /// # Errors
    /// `conflict` if the transfer must start again, `invalid-value` for a malformed chunk, or the kinds of
    /// [`Self::write`]. A failure to stage a chunk is not applied. The last chunk can also fail as
    /// [`Self::import`] does, with an unknown outcome.
    pub async fn import_chunk(
        &self,
        chunk: ImportChunk,
        replaces: bool,
        context: RequestContext<'_>,
    ) -> Result<ImportCounts> {
        trace::record_access(AccessKind::Write, 1, None);
        self.inner.requests.import_chunk(chunk, replaces, context).await
    }

    /// Applies invalidations. After this returns, no linearizable read sees the invalidated keys. Not atomic
    /// across groups. Distributed locks stay, unless a prefix begins with `lock:`.
    ///
    /// # Errors
    /// As for [`Self::flush`]: if only some groups fail, the outcome is unknown. `queue-full` if a group has
    /// too many pending invalidations.
    pub async fn invalidate(&self, all: Vec<Invalidation>, context: RequestContext<'_>) -> Result<()> {
        trace::record_access(AccessKind::Write, 0, None);
        self.inner.requests.invalidate(all, context).await
    }

    /// Returns a random key of a namespace, or `None` if there is none.
    ///
    /// # Errors
    /// As for [`Self::count`].
    pub async fn random_key(
        &self,
        namespace: NamespaceId,
        scope: Scope,
        context: RequestContext<'_>,
    ) -> Result<Option<Key>> {
        trace::record_access(AccessKind::Scan, 0, None);
        self.inner.requests.reader.random_key(namespace, scope, context).await
    }

    /// Returns the number of keyspace hits and misses for this node's clients.
    pub fn hits_and_misses(&self) -> [u64; 2] {
        self.inner.requests.operations.hits_and_misses()
    }

    /// Counts the replies to a client's `Get` commands as keyspace hits and misses.
    pub fn count_lookups(&self, replies: &[Reply]) {
        for reply in replies {
            if let Reply::Found(entry) = reply {
                self.inner.requests.operations.logged_read(entry.is_some());
            }
        }
    }

    /// Returns whether writes to a namespace are on the disks of a majority before they are acknowledged.
    /// `None` stands for all namespaces.
    pub fn syncs_writes(&self, namespace: Option<NamespaceId>) -> bool {
        self.inner.requests.router.metadata().is_some_and(|metadata| match namespace {
            Some(namespace) => metadata.replication_of(namespace) == ReplicationMode::Sync,
            None => !metadata.defers_syncs(),
        })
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

    /// Returns the data groups that this node knows.
    pub fn data_groups(&self) -> Vec<GroupId> {
        self.inner
            .requests
            .router
            .metadata()
            .map(|metadata| metadata.groups.keys().copied().collect())
            .unwrap_or_default()
    }

    /// Returns whether another node is down, or has been silent for so long that groups replace it as their
    /// leader.
    pub fn has_failed(&self, node: NodeId) -> bool {
        self.inner.requests.router.has_failed(node)
    }

    /// Returns the leader of a key's group and its HTTP address, for redirects. Returns `None` if no leader
    /// is known, or the leader is unresponsive.
    pub fn leader_of(&self, key: &Key) -> Option<(NodeId, String)> {
        self.inner.requests.router.leader_of(key)
    }

    /// Returns the replicas, the disk and the memory of this node.
    pub fn storage(&self) -> &Arc<Storage> {
        &self.inner.storage
    }

    /// Returns the request path: the router, the reader, the writer and the transaction coordinator.
    pub fn requests(&self) -> &Arc<Requests> {
        &self.inner.requests
    }

    /// Returns the component that reads and writes the cluster metadata.
    pub fn metadata_store(&self) -> &Arc<MetadataStore> {
        &self.inner.metadata_store
    }

    /// Returns the source of the cluster time.
    pub fn cluster_clock(&self) -> &Arc<ClusterClock> {
        &self.inner.cluster_clock
    }

    /// Returns the TLS settings.
    pub fn security(&self) -> &Security {
        &self.inner.security
    }

    /// Returns the accounting of client buffers.
    pub fn client_memory(&self) -> &Arc<ClientMemory> {
        &self.inner.client_memory
    }

    /// Returns the change feeds.
    pub fn watches(&self) -> &Watches {
        &self.inner.watches
    }

    /// Returns the component that makes blocking commands wait.
    pub fn blocked_keys(&self) -> &BlockedKeys {
        &self.inner.blocked_keys
    }

    /// Returns the interface to the RESP servers of this node and its peers.
    pub fn resp_bridge(&self) -> &Arc<RespBridge> {
        &self.inner.resp_bridge
    }

    /// Returns the distributed locks.
    pub fn locks(&self) -> Locks<'_> {
        Locks { node: self }
    }

    /// Returns the fill leases.
    pub fn fill_leases(&self) -> FillLeases<'_> {
        FillLeases { node: self }
    }

    /// Returns the component that fetches missing keys from their origins.
    pub fn read_through(&self) -> ReadThrough<'_> {
        ReadThrough { node: self, loaders: &self.inner.loaders }
    }

    /// Returns the component that exchanges keys with another cluster.
    pub fn mirror(&self) -> Mirror<'_> {
        Mirror { node: self }
    }

    /// Returns the namespaces and their settings.
    pub fn namespaces(&self) -> &Namespaces {
        &self.inner.namespaces
    }

    /// Returns the users.
    pub fn users(&self) -> &Arc<Users> {
        &self.inner.users
    }

    /// Returns the function libraries.
    pub fn functions(&self) -> &Arc<Functions> {
        &self.inner.functions
    }

    /// Returns the Lua script cache.
    pub fn scripts(&self) -> &Scripts {
        &self.inner.scripts
    }

    /// Records the latency of a completed request in the metrics.
    #[inline]
    pub fn record_latency(&self, protocol: Protocol, stats: &RequestStats, elapsed: Duration) {
        // Requests that touch no group, such as cluster status, are not timed.
        if let Some(kind) = stats.kind {
            self.inner.requests.operations.record_latency(protocol, kind, elapsed);
        }
    }

    /// Returns the log of the slow requests that this node received from clients.
    pub fn slow_log(&self) -> &SlowLog {
        &self.inner.slow_log
    }
}
