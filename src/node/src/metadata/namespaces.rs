//! Creating, updating and removing namespaces. Their settings are part of the cluster metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_base::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use quorate_common::api_types::NamespaceView;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::{KeyspaceEventFlags, NamespaceSettings};
use quorate_state::map::TtlPolicies;
use tokio::time::Instant;

use super::ClusterMetadata;
use super::store::MetadataChange;
use crate::Scope;
use crate::limits::{METADATA_APPLY_TIMEOUT, NAMESPACE_NAME_BYTES_MAX, NAMESPACES_MAX};
use crate::metadata::store::MetadataStore;
use crate::routing::router::partly_applied;
use crate::routing::{KeyCount, Requests};

/// The namespaces and their settings.
pub struct Namespaces {
    requests: Arc<Requests>,
    metadata: Arc<MetadataStore>,
}

impl Namespaces {
    pub(crate) fn new(requests: Arc<Requests>, metadata: Arc<MetadataStore>) -> Self {
        Self { requests, metadata }
    }

    /// Returns the namespaces that have a name, settings or keys.
    pub async fn list(&self, deadline: Instant) -> Result<Vec<NamespaceView>> {
        let counts = self.requests.count(Scope::All, deadline).await?;
        let metadata = self.requests.require_metadata().map_err(Error::without_outcome)?;
        let ids = metadata.namespaces.values().chain(metadata.settings.keys()).chain(counts.keys());
        let ids: BTreeSet<NamespaceId> = ids.copied().collect();
        Ok(ids
            .into_iter()
            .map(|id| view(&metadata, id, counts.get(&id).copied().unwrap_or_default()))
            .collect())
    }

    /// Updates a namespace's settings, creating it if the name is new. Returns the settings once they are in
    /// effect on this node.
    pub async fn change(
        &self,
        name: &str,
        change: impl Fn(&mut NamespaceSettings),
    ) -> Result<NamespaceSettings> {
        let changed = self.metadata.update(|metadata| {
            let id = metadata.namespace(name).map_or_else(|| create(metadata, name), Ok)?;
            let settings = metadata.settings.entry(id).or_default();
            change(settings);
            settings.check().map_err(|reason| Error::not_applied(ErrorKind::InvalidValue, reason))?;
            Ok(MetadataChange::Write((id, settings.clone())))
        });
        let (id, settings) = changed.await?;
        let mut seen = self.metadata.subscribe();
        let knows = |metadata: &Option<Arc<ClusterMetadata>>| {
            metadata.as_ref().is_some_and(|metadata| metadata.settings.get(&id) == Some(&settings))
        };
        // A timeout is harmless: the local replica lags, or the settings have already changed again.
        let _ = tokio::time::timeout(METADATA_APPLY_TIMEOUT, seen.wait_for(knows)).await;
        Ok(settings)
    }

    /// Removes a namespace: its keys, its settings, and its name.
    pub async fn remove(&self, name: &str, deadline: Instant) -> Result<()> {
        let id = self.requests.require_metadata()?.namespace(name).ok_or_else(unknown)?;
        if id == DEFAULT_NAMESPACE {
            return Err(Error::not_applied(ErrorKind::InvalidValue, "the namespace `default` always exists"));
        }
        self.requests.flush(Some(id), Scope::All, deadline).await?;
        let removed = self.metadata.modify(|metadata| {
            metadata.settings.remove(&id);
            metadata.namespaces.retain(|_, other| *other != id);
        });
        removed.await.map_err(partly_applied)?;
        // Flush again: keys may have been written before the namespace's name was removed.
        self.requests.flush(Some(id), Scope::All, deadline).await.map_err(partly_applied)
    }

    /// Returns the effective settings of a namespace, from the local copy of the cluster metadata.
    pub fn settings_of(&self, namespace: NamespaceId) -> NamespaceSettings {
        let Some(metadata) = self.metadata.get() else { return NamespaceSettings::default() };
        let own = metadata.settings.get(&namespace).cloned().unwrap_or_default();
        NamespaceSettings { eviction: Some(metadata.eviction_of(namespace)), ..own }
    }

    /// Returns the keyspace event classes enabled for a namespace, from the local copy of the cluster
    /// metadata.
    pub fn key_events_of(&self, namespace: NamespaceId) -> KeyspaceEventFlags {
        self.metadata.get().map(|metadata| metadata.key_events_of(namespace)).unwrap_or_default()
    }

    /// Returns the TTL policy of each namespace, from the local copy of the cluster metadata.
    pub fn ttl_policies(&self) -> TtlPolicies {
        self.metadata.get().map(|metadata| metadata.ttl_policies()).unwrap_or_default()
    }
}

fn create(metadata: &mut ClusterMetadata, name: &str) -> Result<NamespaceId> {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let fits = (1..=NAMESPACE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(known);
    if !fits || name.bytes().all(|byte| byte.is_ascii_digit()) {
        let detail = format!(
            "a namespace name must be 1 to {NAMESPACE_NAME_BYTES_MAX} letters, digits or -_. and must not \
             be a number"
        );
        return Err(Error::not_applied(ErrorKind::InvalidValue, detail));
    }
    let id = NUMBERED_NAMESPACES + metadata.namespaces_created;
    if usize::from(metadata.namespaces_created) >= NAMESPACES_MAX {
        let detail = format!(
            "the limit of {NAMESPACES_MAX} namespaces has been reached; the ids of removed namespaces are \
             not reused"
        );
        return Err(Error::not_applied(ErrorKind::Conflict, detail));
    }
    metadata.namespaces_created += 1;
    metadata.namespaces.insert(name.to_owned(), id);
    Ok(id)
}

fn unknown() -> Error {
    Error::not_applied(ErrorKind::UnknownNamespace, "no namespace has this name")
}

fn view(metadata: &ClusterMetadata, id: NamespaceId, count: KeyCount) -> NamespaceView {
    let name = metadata.namespaces.iter().find(|(_, known)| **known == id);
    NamespaceView {
        name: name.map_or_else(|| id.to_string(), |(name, _)| name.clone()),
        settings: metadata.settings.get(&id).cloned().unwrap_or_default(),
        eviction: metadata.eviction_of(id),
        keys: count.keys,
        bytes: count.bytes,
        expiring: count.expiring,
    }
}

#[cfg(test)]
mod tests {
    use quorate_common::namespace::EvictionPolicy;

    use super::super::tests::bootstrap;
    use super::*;

    #[test]
    fn ids_are_not_reused_and_invalid_names_are_rejected() {
        let mut metadata = bootstrap(1, 1).initial_metadata();
        assert_eq!(create(&mut metadata, "sessions"), Ok(NUMBERED_NAMESPACES));
        metadata.namespaces.remove("sessions");
        assert_eq!(create(&mut metadata, "sessions"), Ok(NUMBERED_NAMESPACES + 1));
        for bad in ["", "7", "a/b", "ä", &"x".repeat(NAMESPACE_NAME_BYTES_MAX + 1)] {
            assert_eq!(
                create(&mut metadata, bad).map_err(|error| error.kind),
                Err(ErrorKind::InvalidValue),
                "{bad}"
            );
        }
        assert_eq!(metadata.namespaces_created, 2);
    }

    #[test]
    fn namespace_without_settings_shows_inherited_values() {
        let metadata = bootstrap(1, 1).initial_metadata();
        let shown = view(&metadata, 3, KeyCount::default());
        assert_eq!(
            (shown.name.as_str(), shown.settings.eviction, shown.eviction),
            ("3", None, EvictionPolicy::S3Fifo)
        );
        assert_eq!(view(&metadata, 0, KeyCount::default()).name, "default");
    }
}
