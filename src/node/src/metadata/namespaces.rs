//! Creates, changes and removes namespaces. Their settings are part of the cluster's document.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_base::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use tokio::time::Instant;

use super::ClusterDoc;
use super::store::DocChange;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_common::limits::{DOC_SEEN_TIMEOUT, NAMESPACE_NAME_BYTES_MAX, NAMESPACES_MAX};
use quorate_common::namespace::NamespaceSettings;
use crate::routing::KeyCount;
use crate::{Cluster, Scope};
use quorate_common::api_types::NamespaceView;

impl Cluster {
    /// Returns the namespaces that have a name, settings or keys.
    pub(crate) async fn namespaces(&self, deadline: Instant) -> Result<Vec<NamespaceView>> {
        let counts = self.requests.count(Scope::All, deadline).await?;
        let doc = self.requests.member_doc().map_err(Error::without_outcome)?;
        let ids = doc.namespaces.values().chain(doc.settings.keys()).chain(counts.keys());
        let ids: BTreeSet<NamespaceId> = ids.copied().collect();
        Ok(ids.into_iter().map(|id| view(&doc, id, counts.get(&id).copied().unwrap_or_default())).collect())
    }

    /// Changes the settings of a namespace, and returns them once this node goes by them. A name that is new creates a
    /// namespace.
    pub(crate) async fn change_namespace(
        &self,
        name: &str,
        change: impl Fn(&mut NamespaceSettings),
    ) -> Result<NamespaceSettings> {
        let changed = self.change_doc(|doc| {
            let id = doc.namespace(name).map_or_else(|| create(doc, name), Ok)?;
            let settings = doc.settings.entry(id).or_default();
            change(settings);
            settings.check().map_err(|wrong| Error::not_applied(ErrorKind::InvalidValue, wrong))?;
            Ok(DocChange::Write((id, settings.clone())))
        });
        let (id, settings) = changed.await?;
        let mut seen = self.doc.subscribe();
        let knows = |doc: &Option<Arc<ClusterDoc>>| {
            doc.as_ref().is_some_and(|doc| doc.settings.get(&id) == Some(&settings))
        };
        // It learns of them later if this takes too long, or if somebody changes them again.
        let _ = tokio::time::timeout(DOC_SEEN_TIMEOUT, seen.wait_for(knows)).await;
        Ok(settings)
    }

    /// Removes a namespace: its keys, its settings, and its name.
    pub(crate) async fn remove_namespace(&self, name: &str, deadline: Instant) -> Result<()> {
        let id = self.requests.member_doc()?.namespace(name).ok_or_else(unknown)?;
        if id == DEFAULT_NAMESPACE {
            return Err(Error::not_applied(ErrorKind::InvalidValue, "the namespace `default` always exists"));
        }
        self.requests.flush(Some(id), Scope::All, deadline).await?;
        let removed = self.change_doc(|doc| {
            doc.settings.remove(&id);
            doc.namespaces.retain(|_, other| *other != id);
            Ok(DocChange::Write(()))
        });
        removed.await.map_err(in_part)?;
        // Some keys may have been written before the name was gone.
        self.requests.flush(Some(id), Scope::All, deadline).await.map_err(in_part)
    }
}

/// Gives a new namespace the next number, which none had before.
fn create(doc: &mut ClusterDoc, name: &str) -> Result<NamespaceId> {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let fits = (1..=NAMESPACE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(known);
    if !fits || name.bytes().all(|byte| byte.is_ascii_digit()) {
        let detail = format!(
            "a namespace's name has 1 to {NAMESPACE_NAME_BYTES_MAX} letters, digits and -_., and is no number"
        );
        return Err(Error::not_applied(ErrorKind::InvalidValue, detail));
    }
    let id = NUMBERED_NAMESPACES + doc.namespaces_made;
    if usize::from(doc.namespaces_made) >= NAMESPACES_MAX {
        let detail = format!("{NAMESPACES_MAX} namespaces were made, and no number is used again");
        return Err(Error::not_applied(ErrorKind::Conflict, detail));
    }
    doc.namespaces_made += 1;
    doc.namespaces.insert(name.to_owned(), id);
    Ok(id)
}

/// Returns the error of a removal that has begun.
fn in_part(error: Error) -> Error {
    Error { outcome: Some(Outcome::Unknown), ..error }
}

fn unknown() -> Error {
    Error::not_applied(ErrorKind::UnknownNamespace, "no namespace has this name")
}

fn view(doc: &ClusterDoc, id: NamespaceId, count: KeyCount) -> NamespaceView {
    let name = doc.namespaces.iter().find(|(_, known)| **known == id);
    NamespaceView {
        name: name.map_or_else(|| id.to_string(), |(name, _)| name.clone()),
        settings: doc.settings.get(&id).cloned().unwrap_or_default(),
        eviction: doc.eviction_of(id),
        keys: count.keys,
        bytes: count.bytes,
        expiring: count.expiring,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::founding;
    use super::*;
    use quorate_common::namespace::Eviction;

    #[test]
    fn no_number_is_used_twice_and_bad_names_are_refused() {
        let mut doc = founding(1, 1).document();
        assert_eq!(create(&mut doc, "sessions"), Ok(NUMBERED_NAMESPACES));
        doc.namespaces.remove("sessions");
        assert_eq!(create(&mut doc, "sessions"), Ok(NUMBERED_NAMESPACES + 1));
        for bad in ["", "7", "a/b", "ä", &"x".repeat(NAMESPACE_NAME_BYTES_MAX + 1)] {
            assert_eq!(
                create(&mut doc, bad).map_err(|error| error.kind),
                Err(ErrorKind::InvalidValue),
                "{bad}"
            );
        }
        assert_eq!(doc.namespaces_made, 2);
    }

    #[test]
    fn a_namespace_without_settings_shows_what_holds_for_it() {
        let doc = founding(1, 1).document();
        let shown = view(&doc, 3, KeyCount::default());
        assert_eq!(
            (shown.name.as_str(), shown.settings.eviction, shown.eviction),
            ("3", None, Eviction::S3Fifo)
        );
        assert_eq!(view(&doc, 0, KeyCount::default()).name, "default");
    }
}
