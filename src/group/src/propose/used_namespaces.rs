//! The namespaces that a batch uses, as its sender knows them (`docs/design/membership.md#cluster-metadata`).
//!
//! The sender prepares its commands according to its own copy of the namespaces' settings, which may be
//! older or newer than the group's. Each change of a namespace has a number, its epoch. The leader compares
//! the epochs, and rejects a batch that was prepared under other settings.

use quorate_primitives::Few;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::mutant;
use quorate_state::command::Rejection;
use quorate_state::map::NamespaceEpochs;

/// The namespaces of a batch, each with the epoch of its last change. The leader proposes the batch only if
/// the group has the same epochs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UsedNamespaces(Few<(NamespaceId, u64)>);

impl UsedNamespaces {
    /// Adds a namespace. Until [`Self::set_epochs`], it counts as one that has never changed.
    #[inline]
    pub fn add(&mut self, namespace: NamespaceId) {
        self.insert(namespace, 0);
    }

    /// Adds a namespace with the epoch of its last change.
    #[inline]
    pub fn insert(&mut self, namespace: NamespaceId, changed_at: u64) {
        if let Err(index) = self.0.binary_search(&(namespace, changed_at)) {
            self.0.insert(index, (namespace, changed_at));
        }
    }

    /// Returns the namespaces in ascending order, each with the epoch of its last change.
    #[inline]
    pub fn as_slice(&self) -> &[(NamespaceId, u64)] {
        &self.0
    }

    /// Records the epochs that the sender knows.
    #[inline]
    pub fn set_epochs(&mut self, epochs: &NamespaceEpochs) {
        for (namespace, changed_at) in &mut self.0 {
            *changed_at = epochs.changed_at(*namespace);
        }
    }

    /// Checks the sender's epochs against those of the group.
    pub(super) fn check(&self, epochs: &NamespaceEpochs) -> Result<(), Rejection> {
        for &(namespace, expected) in &self.0 {
            let changed_at = epochs.changed_at(namespace);
            mutant!(AcceptOldNamespace => if expected < changed_at { continue });
            if changed_at != expected {
                return Err(Rejection::NamespaceMismatch { namespace, changed_at });
            }
        }
        Ok(())
    }
}
