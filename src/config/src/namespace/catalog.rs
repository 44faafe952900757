//! The names and settings of all namespaces, in the form in which each data group stores them.

use std::collections::BTreeMap;

use quorate_primitives::key::NamespaceId;
use quorate_state::map::{NamespaceEpochs, NamespaceTable};
use serde::{Deserialize, Serialize};

use super::NamespaceSettings;

/// The name suffix of the namespace that stores mirror *stamps*. A mirror is a process that copies changes
/// between clusters. A stamp records the last-write-wins rank of a key's state that came from another
/// cluster.
pub const MIRROR_STAMPS: &str = ".mirror";

/// The names and settings of all namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NamespaceCatalog {
    /// The ids of the namespaces that have a name.
    pub names: BTreeMap<String, NamespaceId>,
    /// The settings of the namespaces that have a name or any settings.
    pub settings: BTreeMap<NamespaceId, NamespaceSettings>,
    /// How many database numbers have been assigned beyond those that always exist.
    pub created: u16,
}

impl NamespaceCatalog {
    /// Reads the catalog of a group's table. It is empty before the group has received one.
    ///
    /// # Errors
    /// If the table was not written by [`Self::to_table`].
    pub fn from_table(table: &NamespaceTable) -> serde_json::Result<Self> {
        if table.catalog.is_empty() { Ok(Self::default()) } else { serde_json::from_str(&table.catalog) }
    }

    /// Returns the table that groups store for this catalog. `epochs` numbers the last change and the last
    /// deletion of each namespace.
    pub fn to_table(&self, epochs: NamespaceEpochs) -> NamespaceTable {
        let policies = self.settings.iter().filter_map(|(id, settings)| Some((*id, settings.ttl_policy()?)));
        let catalog = serde_json::to_string(self).expect("plain data serialises");
        NamespaceTable { epochs, ttl_policies: policies.collect(), catalog }
    }

    /// Maps each namespace of mirror stamps to the namespace whose keys it describes, if that one has a
    /// memory quota. The stamps count towards this quota. An operator can exempt a namespace of stamps by
    /// giving it a quota of its own.
    pub fn stamp_owners(&self) -> BTreeMap<NamespaceId, NamespaceId> {
        let has_quota = |id| self.settings.get(&id).is_some_and(|own| own.memory_max_bytes.is_some());
        let mut owners = BTreeMap::new();
        for (name, &stamps) in &self.names {
            // The suffix follows the owner's name, or else its database number.
            if let Some(owner) = name.strip_suffix(MIRROR_STAMPS)
                && let Some(owner) = self.names.get(owner).copied().or_else(|| owner.parse().ok())
                && has_quota(owner)
                && !has_quota(stamps)
            {
                owners.insert(stamps, owner);
            }
        }
        owners
    }
}
