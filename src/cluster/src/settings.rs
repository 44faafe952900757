//! Shows and changes the settings of the whole cluster while it runs (`docs/design/membership.md`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use quorate_api::error::{Error, Result};
use quorate_api::types::{ForeignSeed, SettingView, SettingsView};
use quorate_config::namespace::{EvictionPolicy, KeyspaceEventFlags};
use quorate_config::online::{
    self, EVICTION_POLICY, IDEMPOTENCY_MEMORY, KEYSPACE_EVENTS, MEMORY_MAX, Overrides, check_ranges,
};
use quorate_config::settings::Setting;
use quorate_node::catalog::store::MetadataChange;
use quorate_node::errors::{conflict, invalid_value, partly_applied};
use quorate_node::metadata::ClusterMetadata;
use quorate_node::{Node, RequestContext};
use quorate_primitives::NodeId;
use quorate_primitives::key::DEFAULT_NAMESPACE;
use tokio::time::Instant;

use crate::admin::AdminClient;
use crate::admin_requests::{AdminRequest, NodeReport};
use crate::limits::VIEW_TIMEOUT;

/// New values by the names of their settings. `None` returns a setting to the value that each node was
/// started with.
pub type SettingChanges = BTreeMap<String, Option<String>>;

/// Whether a memory limit below the minimum of the flag is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TinyMemory {
    /// Refused, because such a value is probably a size whose unit was forgotten.
    Refused,
    /// Accepted as in Redis, where tools set `maxmemory 1` to make the server full.
    Accepted,
}

/// One validated change.
enum Change {
    /// A setting that overrides each node's own configuration, with its new text, or `None` to end the
    /// override.
    Node(&'static str, Option<String>),
    /// The eviction policy of the default namespace.
    Eviction(EvictionPolicy),
    /// The keyspace events of the default namespace, or `None` to reset them.
    Events(Option<KeyspaceEventFlags>),
}

/// Changes that every running node can honour.
pub struct ValidatedChanges(Vec<Change>);

/// The settings of the cluster.
pub struct Settings {
    node: Node,
    admin: Arc<AdminClient>,
    /// The values that are in effect on this node.
    applied: Mutex<Overrides>,
}

impl Settings {
    pub(crate) fn new(node: Node, admin: Arc<AdminClient>) -> Self {
        Self { node, admin, applied: Mutex::default() }
    }

    /// Puts the settings of the cluster into effect on this node.
    pub(crate) fn apply(&self, overrides: &Overrides) {
        let mut applied = self.applied.lock();
        if *applied == *overrides {
            return;
        }
        let before = self.node.config();
        self.node.storage().configure(overrides);
        let config = self.node.config();
        self.node.client_memory().set_limit(config.client_bytes());
        // Set the threshold only if it has changed, so that a threshold which `CONFIG SET` has chosen for
        // this node stays.
        if config.slow_log != before.slow_log {
            self.node
                .slow_log()
                .set_threshold((config.slow_log > 0).then(|| Duration::from_millis(config.slow_log)));
        }
        tracing::info!(settings = ?overrides, "applied the settings of the cluster");
        applied.clone_from(overrides);
    }

    pub(crate) fn own_views(&self) -> Vec<SettingView> {
        let applied = self.applied.lock();
        online::describe(&self.node.config(), &applied)
    }

    /// Returns this node's seeds at which a node of another cluster responds now.
    pub(crate) async fn own_foreign_seeds(&self) -> Vec<ForeignSeed> {
        let storage = self.node.storage();
        let deadline = Instant::now() + VIEW_TIMEOUT;
        let probes = storage.own_config.seeds.iter().map(async |name| {
            let seeds = storage.transport.resolve(name, VIEW_TIMEOUT).await.unwrap_or_default();
            join_all(seeds.into_iter().map(|seed| self.as_foreign(seed, deadline))).await
        });
        join_all(probes).await.into_iter().flatten().flatten().collect()
    }

    /// Describes a seed if a node of another cluster responds there by `deadline`.
    async fn as_foreign(&self, seed: String, deadline: Instant) -> Option<ForeignSeed> {
        let storage = self.node.storage();
        let timeout = deadline.saturating_duration_since(Instant::now());
        let cluster = storage.transport.occupant(&seed, timeout).await?.other_cluster?;
        Some(ForeignSeed { node: storage.id, seed, cluster_id: format!("{cluster:032x}") })
    }

    /// Returns the value of every setting on every node and its source, and the seeds that belong to another
    /// cluster.
    ///
    /// # Errors
    /// `not-ready` if this node has no cluster metadata yet. Nodes that do not respond are listed in the
    /// result.
    pub async fn show(&self) -> Result<SettingsView> {
        let metadata = self.node.requests().router.require_metadata().map_err(Error::without_outcome)?;
        let nodes: Vec<NodeId> = metadata.nodes.keys().copied().collect();
        let (reports, foreign_seeds) = join(
            self.admin.call_nodes::<Vec<SettingView>>(nodes.clone(), &AdminRequest::Settings, VIEW_TIMEOUT),
            // Each node waits one timeout for its seeds.
            self.admin.call_nodes::<Vec<_>>(nodes.clone(), &AdminRequest::ForeignSeeds, 2 * VIEW_TIMEOUT),
        )
        .await;
        let foreign_seeds = foreign_seeds.into_values().flatten().collect();

        let (reached, unreachable): (Vec<NodeId>, _) =
            nodes.into_iter().partition(|node| reports.contains_key(node));
        let mut settings: Vec<SettingView> = Vec::new();
        for view in reports.into_values().flatten() {
            let is_same = |known: &&mut SettingView| {
                (&known.name, &known.value, &known.source) == (&view.name, &view.value, &view.source)
            };
            if let Some(known) = settings.iter_mut().find(is_same) {
                known.nodes.extend(view.nodes);
            } else {
                let after = settings.iter().rposition(|known| known.name == view.name);
                settings.insert(after.map_or(settings.len(), |at| at + 1), view);
            }
        }

        let eviction = metadata.eviction_of(DEFAULT_NAMESPACE);
        let events = metadata.key_events_of(DEFAULT_NAMESPACE);
        for (name, value, is_default) in [
            (EVICTION_POLICY, eviction.redis_name().to_owned(), eviction == EvictionPolicy::INITIAL),
            (KEYSPACE_EVENTS, events.to_string(), events == KeyspaceEventFlags::default()),
        ] {
            let source = if is_default { "default" } else { "cluster" }.to_owned();
            settings.push(SettingView {
                name: name.to_owned(),
                value: Some(value),
                source,
                online: true,
                nodes: reached.clone(),
            });
        }
        Ok(SettingsView { settings, unreachable, foreign_seeds })
    }

    /// Makes all changes atomically, and returns once they are in effect on this node.
    ///
    /// # Errors
    /// Changes nothing if a setting needs a restart, a value is invalid, or a running node cannot honour it.
    pub async fn change(
        &self,
        changes: &SettingChanges,
        tiny_memory: TinyMemory,
        context: RequestContext<'_>,
    ) -> Result<()> {
        self.commit(self.validate(changes, tiny_memory).await?, context).await
    }

    /// Checks changes without making them, for a caller that has other changes to make first.
    ///
    /// # Errors
    /// As for [`Self::change`].
    pub async fn validate(
        &self,
        changes: &SettingChanges,
        tiny_memory: TinyMemory,
    ) -> Result<ValidatedChanges> {
        let mut metadata = self.node.metadata_store().read_for_update().await?;
        let nodes = metadata.nodes.keys().copied().filter(|&node| self.node.storage().is_alive(node));
        let resources = self.admin.query_reports(nodes.collect()).await;

        let mut validated = Vec::new();
        for (name, text) in changes {
            validated.push(validate(name, text.as_deref(), tiny_memory, &resources)?);
        }

        // The same request may change the memory limit, so the comparison needs the result of all changes.
        if changes.contains_key(IDEMPOTENCY_MEMORY) {
            for change in &validated {
                change.apply(&mut metadata);
            }
            for (&node, report) in &resources {
                report.capacity.check_idempotency_memory(node, &metadata.config).map_err(conflict)?;
            }
        }
        Ok(ValidatedChanges(validated))
    }

    /// Makes validated changes atomically, and returns once they are in effect on this node. The settings of
    /// the namespace `default` are then in effect in every group too.
    ///
    /// # Errors
    /// If the meta group cannot record the changes or a group lacks them, possibly with an unknown outcome.
    pub async fn commit(&self, validated: ValidatedChanges, context: RequestContext<'_>) -> Result<()> {
        let store = self.node.metadata_store();
        let changes_anything = |metadata: &mut ClusterMetadata| {
            let before = metadata.clone();
            for change in &validated.0 {
                change.apply(metadata);
            }
            *metadata != before
        };
        store
            .update(context.requesters, |metadata| {
                Ok(MetadataChange::write_if(changes_anything(metadata), ()))
            })
            .await?;
        if validated.0.iter().any(|change| matches!(change, Change::Eviction(_) | Change::Events(_))) {
            return self.node.namespaces().complete_changes(context.deadline).await;
        }
        store.refresh().await.map_err(partly_applied)?;
        Ok(())
    }
}

fn validate(
    name: &str,
    text: Option<&str>,
    tiny_memory: TinyMemory,
    nodes: &BTreeMap<NodeId, NodeReport>,
) -> Result<Change> {
    let invalid = |error: &dyn std::fmt::Display| {
        invalid_value(format!("{name} {:?}: {error}", text.unwrap_or_default()))
    };
    match name {
        EVICTION_POLICY => {
            let policy = text.map_or(Ok(EvictionPolicy::INITIAL), str::parse);
            return policy.map(Change::Eviction).map_err(|error| invalid(&error));
        }
        KEYSPACE_EVENTS => {
            return text.map(str::parse).transpose().map(Change::Events).map_err(|error| invalid(&error));
        }
        _ => {}
    }
    let setting = Setting::online(name).map_err(invalid_value)?;
    let Some(text) = text else { return Ok(Change::Node(setting.name, None)) };
    let (config, text) = setting.parse_online(text).map_err(invalid_value)?;
    if setting.name != MEMORY_MAX || tiny_memory == TinyMemory::Refused {
        check_ranges(&config).map_err(invalid_value)?;
    }
    for (&node, resources) in nodes {
        resources.capacity.check(node, setting.name, &config).map_err(conflict)?;
    }
    Ok(Change::Node(setting.name, Some(text)))
}

impl Change {
    fn apply(&self, metadata: &mut ClusterMetadata) {
        // The other namespaces inherit these settings unless they have their own.
        let inherited = metadata.settings.entry(DEFAULT_NAMESPACE).or_default();
        match self {
            Self::Node(name, Some(text)) => drop(metadata.config.insert((*name).to_owned(), text.clone())),
            Self::Node(name, None) => drop(metadata.config.remove(*name)),
            Self::Eviction(policy) => inherited.eviction = Some(*policy),
            Self::Events(flags) => inherited.key_events.clone_from(flags),
        }
    }
}
