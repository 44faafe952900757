//! Creating, updating and removing namespaces. A change is committed to the cluster metadata, and then sent
//! to every data group (`docs/design/membership.md#cluster-metadata`).
//!
//! A namespace's id is its Redis database number, and the ACL rules of users store that number. The numbers
//! below [`NUMBERED_NAMESPACES`] always exist and can be given a name. Each higher number comes into
//! existence with a new namespace, ceases to exist with it, and is assigned only once. The *namespace
//! epoch* is a counter that increases with every change of a namespace.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{NamespaceConfig, NamespaceView};
use quorate_auth::{Selector, User};
use quorate_config::namespace::{KeyspaceEventFlags, NamespaceSettings};
use quorate_primitives::GroupId;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key, NUMBERED_NAMESPACES, NamespaceId};
use quorate_primitives::limits::NAMESPACE_CATALOG_BYTES_MAX;
use quorate_state::map::ValuePart;
use tokio::time::{Instant, timeout_at};

use crate::catalog::functions::Functions;
use crate::catalog::name_resolution::NameResolution;
use crate::catalog::store::{MetadataChange, MetadataStore};
use crate::catalog::users::Users;
use crate::errors::{conflict, invalid_value, nothing_written, partly_applied};
use crate::limits::{NAMESPACE_NAME_BYTES_MAX, NAMESPACES_MAX};
use crate::metadata::ClusterMetadata;
use crate::reads::KeyCount;
use crate::requests::Requests;
use crate::routing::wait_deadline;
use crate::{Consistency, Read, RequestContext, Requesters, Scope};

/// One more than the highest database number that can be assigned.
const DATABASES_MAX: NamespaceId = NUMBERED_NAMESPACES + NAMESPACES_MAX as NamespaceId;

/// The namespaces and their settings.
pub struct Namespaces {
    requests: Arc<Requests>,
    metadata: Arc<MetadataStore>,
    users: Arc<Users>,
    functions: Arc<Functions>,
}

impl Namespaces {
    pub(crate) fn new(
        requests: Arc<Requests>,
        metadata: Arc<MetadataStore>,
        users: Arc<Users>,
        functions: Arc<Functions>,
    ) -> Self {
        Self { requests, metadata, users, functions }
    }

    /// Returns the namespaces that have a name, settings or keys.
    ///
    /// # Errors
    /// As for [`Node::count`](crate::Node::count), because the keys of all groups are counted.
    pub async fn list(&self, context: RequestContext<'_>) -> Result<Vec<NamespaceView>> {
        let counts = self.requests.reader.count(Scope::All, context).await?;
        let metadata = self.catch_up_with_groups(context.deadline).await?;
        let ids = metadata.namespaces.values().chain(metadata.settings.keys()).chain(counts.keys());
        let ids: BTreeSet<NamespaceId> = ids.copied().collect();
        Ok(ids
            .into_iter()
            .map(|id| view(&metadata, id, counts.get(&id).copied().unwrap_or_default()))
            .collect())
    }

    /// Waits until the local copy of the metadata has every namespace change that a group has reported to
    /// this node, and returns the copy.
    ///
    /// # Errors
    /// If no peer provides those changes by the deadline.
    pub async fn catch_up_with_groups(&self, deadline: Instant) -> Result<Arc<ClusterMetadata>> {
        let router = &self.requests.router;
        let caught_up = router.await_namespace_epoch(router.metadata.reported_epoch(), deadline).await;
        caught_up.and_then(|()| router.require_metadata()).map_err(Error::without_outcome)
    }

    /// Updates a namespace's settings, creating it if the name is new. Returns once every group has them.
    ///
    /// # Errors
    /// As for [`Self::configure`].
    pub async fn change(
        &self,
        requesters: &Requesters,
        name: &str,
        change: impl Fn(&mut NamespaceSettings),
    ) -> Result<NamespaceConfig> {
        let change = |current: &NamespaceSettings| {
            let mut settings = current.clone();
            change(&mut settings);
            Ok(settings)
        };
        let context = requesters.until(Instant::now() + self.requests.router.request_timeout());
        self.configure(name, None, change, context).await
    }

    /// Like [`Self::change`], but `change` may fail. If the name is new and `db` is given, the namespace
    /// gets that database number.
    ///
    /// # Errors
    /// The error of `change`; `invalid-value` if the name, the database number or the new settings are
    /// invalid; `conflict` if the name cannot be given to that database, or no database is free. Nothing
    /// changes in these cases. Otherwise as for [`MetadataStore::update`] and [`Self::complete_changes`].
    pub async fn configure(
        &self,
        name: &str,
        db: Option<NamespaceId>,
        change: impl Fn(&NamespaceSettings) -> Result<NamespaceSettings>,
        context: RequestContext<'_>,
    ) -> Result<NamespaceConfig> {
        let changed = self.metadata.update(context.requesters, |metadata| {
            let db = resolve(metadata, name, db)?;
            let settings = change(metadata.settings.entry(db).or_default())?;
            settings.check().map_err(|error| invalid_value(error.to_string()))?;
            metadata.settings.insert(db, settings.clone());
            check_catalog_size(metadata)?;
            Ok(MetadataChange::Write(NamespaceConfig { name: display_name(metadata, db), db, settings }))
        });
        let config = changed.await?;
        self.complete_changes(context.deadline).await?;
        Ok(config)
    }

    /// Removes a namespace: its keys, its settings and its name. Its function libraries are removed too,
    /// unless its number is below `NUMBERED_NAMESPACES`.
    ///
    /// # Errors
    /// `unknown-namespace`, `invalid-value` for `default`, or `conflict` if a user's rules refer to a
    /// database that can be used again. None of these is applied. Otherwise as for [`MetadataStore::update`]
    /// and [`Self::complete_changes`].
    pub async fn remove(&self, name: &str, context: RequestContext<'_>) -> Result<()> {
        let before = self.metadata.read_for_update().await?;

        // The number of a deleted namespace is accepted too, so that a client can repeat an interrupted
        // removal and wait for it to complete.
        let deleted =
            || name.parse().ok().filter(|id| (NUMBERED_NAMESPACES..before.databases()).contains(id));
        let id = before.namespace(name).or_else(deleted).ok_or_else(unknown)?;
        if id == DEFAULT_NAMESPACE {
            return Err(invalid_value("the namespace `default` always exists"));
        }
        if id < NUMBERED_NAMESPACES && before.namespace_name(id).is_some() {
            self.check_no_user_refers_to(id).await?;
        }

        let removed = self.metadata.update(context.requesters, |metadata| {
            // After a concurrent removal, the database may belong to another namespace.
            let is_same = metadata.namespace_epochs.deleted_at(id) == before.namespace_epochs.deleted_at(id);
            let exists = is_same && metadata.has_database(id);
            metadata.delete_namespace(id);
            Ok(MetadataChange::write_if(exists, ()))
        });
        removed.await?;

        if id >= NUMBERED_NAMESPACES {
            let cleared = self.functions.update(Requesters::NONE, |libraries| {
                libraries.clear(id);
                Ok::<(), Error>(())
            });
            cleared.await.map_err(partly_applied)??;
        }

        self.complete_changes(context.deadline).await
    }

    /// Returns once this node and every data group have the changes that the meta group has committed.
    ///
    /// # Errors
    /// With an unknown outcome, if the meta group cannot be read or some groups are unavailable. The error
    /// names those groups. Their leaders complete the changes later.
    pub async fn complete_changes(&self, deadline: Instant) -> Result<()> {
        let metadata = self.metadata.refresh().await.map_err(partly_applied)?;
        let groups: Vec<GroupId> = metadata.groups.keys().copied().collect();
        // Stop waiting shortly before the deadline. At the deadline itself, the caller would replace this
        // error with a generic timeout.
        self.requests
            .send_namespaces(&metadata, &groups, RequestContext::internal(wait_deadline(deadline)))
            .await
            .map_err(|error| Error {
                detail: format!(
                    "the change is recorded and will complete automatically, but {}",
                    error.detail
                ),
                ..partly_applied(error)
            })
    }

    /// Fails if a user's rules refer to database `id`. The database outlives its name and can be used
    /// again, so a remaining rule would grant access to the keys that are stored there next.
    async fn check_no_user_refers_to(&self, id: NamespaceId) -> Result<()> {
        let registry = self.users.list().await.map_err(nothing_written)?;
        let refers =
            |selector: &Selector| selector.namespaces().is_some_and(|mut all| all.any(|other| other == id));
        let names: Vec<&str> =
            registry.stored().filter(|user| user.any_selector(refers)).map(User::name).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(conflict(format!(
            "database {id} can be used again after the namespace is deleted, and these users would keep \
             access to it: {}; delete or change them first",
            names.join(", ")
        )))
    }

    /// Begins a request that refers to namespaces by name.
    pub fn resolution(&self) -> NameResolution<'_> {
        NameResolution::new(&self.metadata)
    }

    /// Confirms with a key's group that the key's namespace has not been deleted. An ordinary read does
    /// that implicitly, so this is for requests that make none. Returns a namespace epoch for
    /// [`Self::is_deleted_since`].
    ///
    /// # Errors
    /// As for [`Node::read`](crate::Node::read).
    pub async fn confirm(&self, key: &Key, context: RequestContext<'_>) -> Result<u64> {
        let epoch = self.requests.router.metadata.namespace_epoch();
        if key.namespace() != DEFAULT_NAMESPACE {
            // Only the success of the read matters, so it requests no value.
            let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::UnixTime);
            self.requests.reader.read_many(&[read], context).await.swap_remove(0)?;
        }
        Ok(epoch)
    }

    /// Returns whether a namespace was deleted after an epoch, in any state that this node has read so far.
    ///
    /// # Errors
    /// `timeout` if a group is ahead of this node's metadata, and no peer sends newer metadata in time.
    pub async fn is_deleted_since(&self, id: NamespaceId, epoch: u64, deadline: Instant) -> Result<bool> {
        Ok(id != DEFAULT_NAMESPACE
            && self.catch_up_with_groups(deadline).await?.namespace_epochs.deleted_at(id) > epoch)
    }

    /// Waits until this node knows database `id`, if the meta group has assigned that number through another
    /// node. Returns immediately for a number that this node knows or that cannot be assigned.
    ///
    /// Without a quorum the wait ends by `deadline`, and the local copy of the cluster metadata may still be
    /// stale.
    pub async fn catch_up_to_database(&self, id: NamespaceId, deadline: Instant) {
        if (self.databases()..DATABASES_MAX).contains(&id) {
            let _ = timeout_at(deadline, self.metadata.refresh()).await;
        }
    }

    /// Returns the number of databases, from the local copy of the cluster metadata.
    #[inline]
    pub fn databases(&self) -> NamespaceId {
        NUMBERED_NAMESPACES + self.requests.router.metadata.namespaces_created()
    }

    /// Returns whether a database can be used. Only the numbers of named namespaces need the local copy of
    /// the cluster metadata.
    #[inline]
    pub fn exists(&self, id: NamespaceId) -> bool {
        id < NUMBERED_NAMESPACES
            || self.requests.router.metadata.with(|metadata| metadata.has_database(id)) == Some(true)
    }

    /// Appends the [dead bindings](User::dead_bindings) of `user`, if it has any, to the text of a refusal.
    pub fn explain_dead_bindings(&self, user: &User, refusal: &mut String) {
        // The local copy of the metadata may not have a number yet that was assigned a moment ago.
        let names =
            user.dead_bindings(|id| !self.exists(id) && !(self.databases()..DATABASES_MAX).contains(&id));
        if !names.is_empty() {
            *refusal += &format!(
                "; the user's rule db={} is bound to a namespace that was deleted or did not exist, and not to a new \
                 one of that name; set the rules again with `quorate token update`",
                names.join(",")
            );
        }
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

    /// Returns whether any namespace publishes keyspace events.
    pub fn has_keyspace_events(&self) -> bool {
        self.metadata.get().is_some_and(|metadata| metadata.has_keyspace_events())
    }
}

/// Returns the database of a namespace, which is created if the name is new.
fn resolve(metadata: &mut ClusterMetadata, name: &str, db: Option<NamespaceId>) -> Result<NamespaceId> {
    match (metadata.namespace(name), db) {
        (Some(id), Some(db)) if id != db => Err(conflict(format!(
            "the namespace {name} is database {id} and cannot become database {db}; omit the database number, \
             or choose a new name"
        ))),
        (Some(id), _) => Ok(id),
        (None, _) => create(metadata, name, db),
    }
}

fn create(metadata: &mut ClusterMetadata, name: &str, db: Option<NamespaceId>) -> Result<NamespaceId> {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let fits = (1..=NAMESPACE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(known);
    if !fits || name.bytes().all(|byte| byte.is_ascii_digit()) {
        let detail = format!(
            "a namespace name must be 1 to {NAMESPACE_NAME_BYTES_MAX} letters, digits or -_. and must not \
             be a number"
        );
        return Err(invalid_value(detail));
    }

    let next = metadata.databases();
    let id = db.unwrap_or(next);
    if let Some(other) = metadata.namespace_name(id) {
        return Err(conflict(format!(
            "database {id} already has the name {other}; use that name, or choose another database"
        )));
    }
    if (NUMBERED_NAMESPACES..next).contains(&id) {
        return Err(conflict(format!(
            "database {id} cannot be named: numbers from {NUMBERED_NAMESPACES} up are assigned once, in \
             ascending order; choose a number below {NUMBERED_NAMESPACES}, or omit it"
        )));
    }
    if id >= DATABASES_MAX {
        return Err(match db {
            Some(_) => {
                invalid_value(format!("database {id} is out of range: expected 0 to {}", DATABASES_MAX - 1))
            }
            None => conflict(format!(
                "all {NAMESPACES_MAX} automatic database numbers have been assigned, and they are not reused; \
                 name a database below {NUMBERED_NAMESPACES} instead"
            )),
        });
    }

    metadata.namespaces_created = next.max(id + 1) - NUMBERED_NAMESPACES;
    metadata.namespaces.insert(name.to_owned(), id);
    metadata.settings.entry(id).or_default();
    Ok(id)
}

/// Limits the encoded size of all names and settings, which every data group stores.
fn check_catalog_size(metadata: &ClusterMetadata) -> Result<()> {
    let bytes = metadata.namespace_table().catalog.len();
    if bytes <= NAMESPACE_CATALOG_BYTES_MAX {
        return Ok(());
    }
    Err(conflict(format!(
        "the names and settings of all namespaces would take {bytes} bytes, and the limit is \
         {NAMESPACE_CATALOG_BYTES_MAX}; delete namespaces, or shorten the URLs of their loaders"
    )))
}

fn unknown() -> Error {
    Error::not_applied(ErrorKind::UnknownNamespace, "no namespace has this name")
}

/// Returns a namespace's name, or its database number if it has none.
pub fn display_name(metadata: &ClusterMetadata, id: NamespaceId) -> String {
    metadata.namespace_name(id).map_or_else(|| id.to_string(), str::to_owned)
}

fn view(metadata: &ClusterMetadata, id: NamespaceId, count: KeyCount) -> NamespaceView {
    NamespaceView {
        name: display_name(metadata, id),
        db: id,
        settings: metadata.settings.get(&id).cloned().unwrap_or_default(),
        eviction: metadata.eviction_of(id),
        keys: count.keys,
        bytes: count.bytes,
        expiring: count.expiring,
    }
}

#[cfg(test)]
mod tests {
    use quorate_config::namespace::EvictionPolicy;

    use super::*;
    use crate::metadata::testing::bootstrap;

    #[test]
    fn ids_are_not_reused_and_invalid_names_are_rejected() {
        let mut metadata = bootstrap(1, 1).initial_metadata();
        assert_eq!(create(&mut metadata, "sessions", None), Ok(NUMBERED_NAMESPACES));
        metadata.namespaces.remove("sessions");
        assert_eq!(create(&mut metadata, "sessions", None), Ok(NUMBERED_NAMESPACES + 1));
        for bad in ["", "7", "a/b", "ä", &"x".repeat(NAMESPACE_NAME_BYTES_MAX + 1)] {
            assert_eq!(
                create(&mut metadata, bad, None).map_err(|error| error.kind),
                Err(ErrorKind::InvalidValue),
                "{bad}"
            );
        }
        assert_eq!(metadata.namespaces_created, 2);
    }

    #[test]
    fn database_numbers_exist_only_once_assigned() {
        let mut metadata = bootstrap(1, 1).initial_metadata();

        // The numbers below 1024 (`NUMBERED_NAMESPACES`) always exist, and new namespaces get those from
        // 1024 on. `resolve` finds or creates a namespace, optionally with a given number.
        assert_eq!(metadata.namespace("1024"), None);
        assert_eq!(resolve(&mut metadata, "a", None), Ok(1024));
        assert_eq!((metadata.namespace("1024"), metadata.namespace("1025")), (Some(1024), None));
        assert_eq!(resolve(&mut metadata, "restored", Some(1030)), Ok(1030));
        assert_eq!(metadata.namespace("1029"), None, "a skipped number");
        assert_eq!(resolve(&mut metadata, "b", None), Ok(1031));
    }

    #[test]
    fn a_database_has_one_name_and_a_name_has_one_database() {
        let mut metadata = bootstrap(1, 1).initial_metadata();
        assert_eq!(resolve(&mut metadata, "a", Some(3)), Ok(3));
        assert_eq!(resolve(&mut metadata, "a", Some(3)), Ok(3));
        assert_eq!(resolve(&mut metadata, "deleted", None), Ok(1024));
        metadata.namespaces.remove("deleted");

        // In order: the name has another number, the number has another name, 0 is `default`, the name is
        // itself another number, and the number belonged to a deleted namespace.
        for (name, db) in [("a", 4), ("b", 3), ("b", 0), ("5", 6), ("b", 1024)] {
            let refused = resolve(&mut metadata, name, Some(db)).map_err(|error| error.kind);
            assert_eq!(refused, Err(ErrorKind::Conflict), "{name} {db}");
        }
        let too_high = resolve(&mut metadata, "b", Some(DATABASES_MAX)).map_err(|error| error.kind);
        assert_eq!(too_high, Err(ErrorKind::InvalidValue));
    }

    #[test]
    fn namespace_without_settings_shows_inherited_values() {
        let mut metadata = bootstrap(1, 1).initial_metadata();
        assert_eq!(view(&metadata, 3, KeyCount::default()).eviction, EvictionPolicy::None);

        metadata.settings.entry(DEFAULT_NAMESPACE).or_default().eviction =
            Some(EvictionPolicy::VolatileS3Fifo);
        let shown = view(&metadata, 3, KeyCount::default());
        assert_eq!(
            (shown.name.as_str(), shown.settings.eviction, shown.eviction),
            ("3", None, EvictionPolicy::VolatileS3Fifo)
        );
        assert_eq!(view(&metadata, 0, KeyCount::default()).name, "default");
    }
}
