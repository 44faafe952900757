//! `quorate backup restore --exact`: deletes the keys and function libraries that the backup does not
//! contain.
//!
//! Keys are deleted one by one instead of by a flush. A key that is in both the backup and the cluster is
//! therefore never missing, and distributed locks keep their owners.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_api::functions::owner_of;
use quorate_api::types::NamespaceView;
use quorate_cli_io::api_client::write_failed;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::Format;
use quorate_cli_io::progress::{Progress, Unit};
use quorate_cli_io::text_format::{Table, plural};
use quorate_cluster::backup_repository::BackupHead;
use quorate_primitives::key::LOCK_PREFIX;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::LockValue;
use quorate_state::map::CopiedKey;
use quorate_state::rdb::dump_libraries;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::stored::library_code;
use crate::bulk_writer::KeySender;
use crate::functions::function_command;
use crate::limits::RESTORE_LOCK_BATCH_KEYS;
use crate::target_reader::ImportTarget;

/// A hash of a key's name. It is wide enough that a collision, which would keep a key from being deleted,
/// does not occur in practice.
type KeyHash = [u8; 16];

fn key_hash(name: &[u8]) -> KeyHash {
    let mut hash = KeyHash::default();
    hash.copy_from_slice(&Sha256::digest(name)[..size_of::<KeyHash>()]);
    hash
}

/// The names of a backup's keys, by the backup's namespace ids.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex(BTreeMap<NamespaceId, BTreeSet<KeyHash>>);

impl KeyIndex {
    pub(crate) fn insert(&mut self, key: &Key) {
        self.0.entry(key.namespace()).or_default().insert(key_hash(key.user_key()));
    }

    fn count(&self, namespace: NamespaceId) -> u64 {
        self.0.get(&namespace).map_or(0, |hashes| hashes.len() as u64)
    }

    fn contains(&self, namespaces: &[NamespaceId], name: &[u8]) -> bool {
        let hash = key_hash(name);
        namespaces.iter().any(|id| self.0.get(id).is_some_and(|hashes| hashes.contains(&hash)))
    }
}

/// The changes that an exact restore would make to one namespace.
#[derive(Debug, Default, Serialize)]
pub(crate) struct NamespacePlan {
    namespace: String,
    /// The number of keys in the backup, including those that have expired since. Distributed locks are not
    /// counted.
    backup_keys: u64,
    deleted_keys: u64,
    /// The number of libraries that would be deleted, or replaced by different code.
    discarded_libraries: usize,
}

/// Describes the changes of an exact restore of the backup called `name`.
pub(crate) fn describe(name: &str, plans: &[NamespacePlan]) -> String {
    let mut table = Table::new(&["NAMESPACE", "BACKUP-KEYS", "DELETED-KEYS", "DISCARDED-LIBRARIES"]);
    for plan in plans {
        table.row(vec![
            plan.namespace.clone(),
            plan.backup_keys.to_string(),
            plan.deleted_keys.to_string(),
            plan.discarded_libraries.to_string(),
        ]);
    }
    let deleted: u64 = plans.iter().map(|plan| plan.deleted_keys).sum();
    format!(
        "{}Restoring {name} deletes {} and reverts all later writes to these namespaces.",
        table.render(),
        plural(deleted, "key")
    )
}

/// Compares a verified backup with a cluster.
pub(crate) struct ExactRestore<'a> {
    pub(crate) target: ImportTarget,
    pub(crate) head: &'a BackupHead,
    /// The selected namespaces of the backup.
    pub(crate) names: &'a BTreeMap<NamespaceId, String>,
    /// Whether the user selected the namespace with `--namespace`.
    pub(crate) is_explicit: bool,
    pub(crate) index: KeyIndex,
    pub(crate) format: Format,
}

impl ExactRestore<'_> {
    /// Returns the changes to each namespace, without making them.
    pub(crate) async fn plan(&self) -> Result<Vec<NamespacePlan>, Failure> {
        let mut plans = Vec::new();
        let mut planned = BTreeSet::new();
        for (view, sources) in self.namespaces().await? {
            plans.push(NamespacePlan {
                namespace: view.name.clone(),
                backup_keys: sources.iter().map(|id| self.index.count(*id)).sum(),
                deleted_keys: self.delete_keys(&view, &sources, None).await?,
                discarded_libraries: self.count_extra_libraries(&view, &sources).await?,
            });
            planned.extend(sources);
        }
        // The cluster does not list these namespaces, so they have nothing to delete.
        for (id, name) in self.names {
            let backup_keys = self.index.count(*id);
            if backup_keys > 0 && !planned.contains(id) {
                plans.push(NamespacePlan { namespace: name.clone(), backup_keys, ..Default::default() });
            }
        }
        Ok(plans)
    }

    /// Deletes the keys and libraries that the backup does not contain. `sender` must have been created
    /// with `replaces` set.
    pub(crate) async fn delete_extra(&self, sender: &mut KeySender) -> Result<(), Failure> {
        for (view, sources) in self.namespaces().await? {
            self.delete_keys(&view, &sources, Some(&mut *sender)).await?;
            if self.count_extra_libraries(&view, &sources).await? > 0 {
                let libraries = self.saved_libraries(&sources)?;
                let dump = dump_libraries(libraries.iter().map(Vec::as_slice));
                let arguments = [b"RESTORE".as_slice(), dump.as_slice(), b"FLUSH".as_slice()];
                function_command(&self.target.client, &view.name, &arguments).await.map_err(write_failed)?;
                sender.record_other_change();
            }
        }
        Ok(())
    }

    /// Returns each affected namespace of the cluster, with the backup's namespaces that are restored into
    /// it.
    async fn namespaces(&self) -> Result<Vec<(NamespaceView, Vec<NamespaceId>)>, Failure> {
        let mut affected = Vec::new();
        for (listed_as, view) in self.target.namespaces().await? {
            // A namespace may be listed under its database number as well as its name. Take it only once.
            if listed_as != view.name {
                continue;
            }

            let number = view.db.to_string();
            let mut sources = Vec::new();
            for (&id, name) in self.names {
                if *name == view.name || (*name == number && self.is_explicit) {
                    sources.push(id);
                } else if *name == number && self.index.count(id) > 0 {
                    // The namespace that has this number now may be unrelated to the backup's database.
                    let detail = format!(
                        "database {number} of the backup is now the namespace `{}`; restore the namespaces one at a \
                         time with -n, and use -n {number} only to replace the keys of that namespace",
                        view.name
                    );
                    return Err(Failure::error("The backup was not restored", detail));
                }
            }

            if !sources.is_empty() {
                affected.push((view, sources));
            }
        }

        Ok(affected)
    }

    /// Returns the number of keys that the backup does not contain, and deletes them if there is a `sender`.
    async fn delete_keys(
        &self,
        view: &NamespaceView,
        sources: &[NamespaceId],
        mut sender: Option<&mut KeySender>,
    ) -> Result<u64, Failure> {
        let phase = if sender.is_some() { "deleting" } else { "comparing" };
        let progress = Progress::start(self.format, phase, Unit::Keys).with_total(view.keys);
        let mut scan = self.target.scan(&view.name);
        let mut count = 0;
        while let Some(mut names) = scan.next_page().await? {
            progress.counter.add(names.len() as u64);
            names.retain(|name| !self.index.contains(sources, name));
            let names = self.without_locks(&view.name, names).await?;
            count += names.len() as u64;
            if let Some(sender) = &mut sender {
                for name in names {
                    let key = Key::new(view.db, &name).map_err(Failure::invalid_response)?;
                    sender.put(&view.name, CopiedKey { key, entry: None, is_probable_lock: false }).await?;
                }
                sender.flush().await?;
            }
        }
        Ok(count)
    }

    /// Returns `names` without the distributed locks. A possible lock that no longer exists is left out
    /// too, because it may be changing its owner.
    async fn without_locks(&self, namespace: &str, names: Vec<Bytes>) -> Result<Vec<Bytes>, Failure> {
        let (candidates, mut others): (Vec<Bytes>, Vec<Bytes>) =
            names.into_iter().partition(|name| name.starts_with(LOCK_PREFIX));
        for batch in candidates.chunks(RESTORE_LOCK_BATCH_KEYS) {
            // A lock is a JSON value. Only JSON values are fetched, because a collection may be too large
            // for a response.
            let mut documents = Vec::new();
            for (name, entry) in batch.iter().zip(self.target.entries(namespace, batch, false).await?) {
                match entry {
                    Some(entry) if entry["content_type"] == "application/json" => {
                        documents.push(name.clone())
                    }
                    Some(_) => others.push(name.clone()),
                    None => {}
                }
            }
            let entries = self.target.entries(namespace, &documents, true).await?;
            for (name, entry) in documents.into_iter().zip(entries) {
                if entry.is_some_and(|entry| LockValue::parse(entry["value"].to_string().as_bytes()).is_err())
                {
                    others.push(name);
                }
            }
        }
        Ok(others)
    }

    /// Counts the libraries that the namespace owns and whose code is not in the backup.
    async fn count_extra_libraries(
        &self,
        view: &NamespaceView,
        sources: &[NamespaceId],
    ) -> Result<usize, Failure> {
        // The numbered databases share the libraries of the default namespace, and own none.
        if owner_of(view.db) != view.db {
            return Ok(0);
        }
        let saved = self.saved_libraries(sources)?;
        let existing = self.target.libraries(&view.name).await?;
        Ok(existing.iter().filter(|code| !saved.contains(&code[..])).count())
    }

    fn saved_libraries(&self, sources: &[NamespaceId]) -> Result<BTreeSet<Vec<u8>>, Failure> {
        let saved = self.head.libraries.iter().filter(|library| sources.contains(&library.namespace));
        saved.map(library_code).collect()
    }
}

/// Returns whether a key of a backup is a distributed lock.
pub(crate) fn is_lock(copied: &CopiedKey) -> bool {
    if !copied.key.user_key().starts_with(LOCK_PREFIX) {
        return false;
    }
    let entry = copied.entry.clone().and_then(|entry| entry.decompressed().ok());
    entry.is_some_and(|entry| LockValue::parse(&entry.value).is_ok())
}
