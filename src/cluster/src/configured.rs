//! Applies the values that have changed in a node's configuration since its last start. This concerns the
//! users and settings that the cluster stores too, because they can be changed online
//! (`docs/design/membership.md`).
//!
//! A single node applies every change, as a restarted Redis would. In a cluster, a node with an outdated
//! configuration must not undo a newer change, so it replaces the cluster's value only if that still equals
//! the node's previously configured value.

use std::collections::BTreeMap;

use quorate_api::error::Result;
use quorate_config::Config;
use quorate_config::load::Origin;
use quorate_config::namespace::EvictionPolicy;
use quorate_config::online::{EVICTION_POLICY, KEYSPACE_EVENTS};
use quorate_config::settings::Setting;
use quorate_node::catalog::store::MetadataChange;
use quorate_node::metadata::ClusterMetadata;
use quorate_node::storage::Configured;
use quorate_node::{Node, Requesters};
use quorate_primitives::key::DEFAULT_NAMESPACE;
use tokio::time::sleep;

use crate::limits::CONFIGURED_RETRY_PAUSE;

/// The text of each setting, by name.
type Texts = BTreeMap<String, String>;

/// Applies the changes, and retries until it succeeds. If there are any changes, this requires the meta group
/// to be available.
pub(crate) async fn apply_changes(node: &Node) {
    let previous = node.storage().identity.lock().identity.configured.clone();
    let configured = loop {
        match try_apply(node, previous.as_ref()).await {
            Ok(configured) => break configured,
            Err(error) => tracing::debug!(%error, "the configuration is not applied yet"),
        }
        sleep(CONFIGURED_RETRY_PAUSE).await;
    };
    if previous.as_ref() != Some(&configured)
        && let Err(error) = node.storage().identity.lock().set_configured(configured)
    {
        tracing::warn!(%error, "the configuration was applied but not recorded, so the next start applies it again");
    }
}

async fn try_apply(node: &Node, previous: Option<&Configured>) -> Result<Configured> {
    let users = node.users().apply_configured(previous.map(|previous| &previous.users)).await?;

    let config = &node.storage().own_config;
    let mut settings = inherited_values(config);

    // Without a record from an earlier start, no setting counts as changed, so the values are only
    // recorded.
    let Some(previous) = previous.map(|previous| &previous.settings) else {
        // The cluster may be older than this build's default policy. If that default were recorded,
        // configuring it later would not count as a change.
        settings.remove(EVICTION_POLICY);
        settings.extend(given_values(config));
        return Ok(Configured { settings, users });
    };

    let mut changed = given_values(config);
    changed.retain(|name, text| previous.get(name) != Some(text));
    if !changed.is_empty() {
        let change = |metadata: &mut ClusterMetadata| {
            let before = metadata.clone();
            let kept = apply(metadata, config, &changed, previous);
            Ok(MetadataChange::write_if(*metadata != before, kept))
        };
        for setting in node.metadata_store().update(Requesters::NONE, change).await? {
            tracing::warn!(
                setting,
                "this setting has changed in the configuration, but the cluster has another value, which stays; change \
                 that with CONFIG SET or `quorate config set`"
            );
        }
    }

    settings.clone_from(previous);
    settings.extend(changed);
    Ok(Configured { settings, users })
}

/// Returns the settings that the namespace `default` gets from the first node.
fn inherited_values(config: &Config) -> Texts {
    Texts::from([
        (EVICTION_POLICY.to_owned(), config.maxmemory_policy.name().to_owned()),
        (KEYSPACE_EVENTS.to_owned(), config.notify_keyspace_events.to_string()),
    ])
}

/// Returns the normal form of each setting that the configuration gives and that can also be changed online.
/// A default is left out: a missing variable must not change the cluster's eviction policy.
fn given_values(config: &Config) -> Texts {
    let inherited = inherited_values(config);
    let mut given = Texts::new();
    for raw in config.sources.iter().filter(|raw| raw.origin != Origin::Default) {
        let online = || Some(Setting::online(raw.name).ok()?.parse_online(raw.text.as_ref()?).ok()?.1);
        given
            .extend(inherited.get(raw.name).cloned().or_else(online).map(|text| (raw.name.to_owned(), text)));
    }
    given
}

/// Returns whether the cluster's `current` value is the one that this node was configured with before. A node
/// without an eviction policy was configured with the default of whichever release created the cluster.
fn was_configured(previous: &Texts, name: &str, current: &str) -> bool {
    const DEFAULT_POLICIES: [EvictionPolicy; 2] = [EvictionPolicy::INITIAL, EvictionPolicy::VolatileS3Fifo];

    match previous.get(name) {
        Some(text) => text == current,
        None => name == EVICTION_POLICY && DEFAULT_POLICIES.iter().any(|policy| policy.name() == current),
    }
}

/// Applies the `changed` settings to the cluster metadata. Returns the names of the settings for which the
/// cluster keeps a different value.
fn apply(metadata: &mut ClusterMetadata, config: &Config, changed: &Texts, previous: &Texts) -> Vec<String> {
    let mut kept = Vec::new();
    for (name, text) in changed {
        let current = match name.as_str() {
            EVICTION_POLICY => Some(metadata.eviction_of(DEFAULT_NAMESPACE).name().to_owned()),
            KEYSPACE_EVENTS => Some(metadata.key_events_of(DEFAULT_NAMESPACE).to_string()),
            _ => metadata.config.get(name).cloned(),
        };
        let Some(current) = current.filter(|current| current != text) else { continue };
        if metadata.nodes.len() > 1 && !was_configured(previous, name, &current) {
            kept.push(name.clone());
            continue;
        }
        let inherited = metadata.settings.entry(DEFAULT_NAMESPACE).or_default();
        match name.as_str() {
            EVICTION_POLICY => inherited.eviction = Some(config.maxmemory_policy),
            KEYSPACE_EVENTS => inherited.key_events = Some(config.notify_keyspace_events.clone()),
            // Remove the cluster-wide value, so that each node uses its own configuration again. The other
            // nodes might be unable to honour this node's value.
            _ => drop(metadata.config.remove(name)),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use quorate_node::metadata::testing::bootstrap;

    use super::*;

    #[test]
    fn first_configured_policy_replaces_the_default_of_any_release_but_no_chosen_policy() {
        use EvictionPolicy::{Lfu, Lru, VolatileS3Fifo};

        for (current, configured, expected) in [
            (VolatileS3Fifo, EvictionPolicy::None, EvictionPolicy::None),
            (EvictionPolicy::None, Lru, Lru),
            (Lfu, Lru, Lfu),
        ] {
            let mut metadata = bootstrap(3, 1).initial_metadata();
            metadata.settings.entry(DEFAULT_NAMESPACE).or_default().eviction = Some(current);
            let config = Config { maxmemory_policy: configured, ..Config::default() };
            let changed = Texts::from([(EVICTION_POLICY.to_owned(), configured.name().to_owned())]);

            apply(&mut metadata, &config, &changed, &Texts::new());
            assert_eq!(metadata.eviction_of(DEFAULT_NAMESPACE), expected, "{current} to {configured}");
        }
    }
}
