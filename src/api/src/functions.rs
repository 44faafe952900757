//! Redis function libraries, as the meta group stores them: their code, and the functions that the code
//! registers.
//!
//! The numbered databases share one set of libraries, as the databases of a Redis server do. Every other
//! namespace has a set of its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_primitives::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use serde::{Deserialize, Serialize};

/// A library whose code has been executed once, to find its functions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// The name in the library's shebang. It is case-sensitive.
    pub name: String,
    /// Identifies the code in the script caches of the nodes.
    pub script_id: String,
    /// The code, with its shebang.
    pub code: Bytes,
    /// The functions, by their names in lower case.
    pub functions: BTreeMap<String, FunctionInfo>,
}

/// A function that a library registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionInfo {
    /// The name as it was registered. Calls ignore its case.
    pub name: String,
    /// The description, if the library gave one.
    pub description: Option<String>,
    /// Flags such as `no-writes`.
    pub flags: Vec<String>,
}

/// All libraries of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Libraries {
    /// The libraries by name, for each namespace that owns some. No inner map is empty.
    by_owner: BTreeMap<NamespaceId, BTreeMap<String, Library>>,
}

/// Returns the namespace that owns the libraries which `namespace` uses.
pub fn owner_of(namespace: NamespaceId) -> NamespaceId {
    if namespace < NUMBERED_NAMESPACES { DEFAULT_NAMESPACE } else { namespace }
}

impl Libraries {
    /// Returns every library with the namespace that owns it.
    pub fn all(&self) -> impl Iterator<Item = (NamespaceId, &Library)> {
        self.by_owner.iter().flat_map(|(&owner, own)| own.values().map(move |library| (owner, library)))
    }

    /// Returns the libraries that a namespace uses, sorted by name.
    pub fn of(&self, namespace: NamespaceId) -> impl Iterator<Item = &Library> {
        self.by_owner.get(&owner_of(namespace)).into_iter().flat_map(|own| own.values())
    }

    /// Returns a library by its name.
    pub fn get(&self, namespace: NamespaceId, name: &str) -> Option<&Library> {
        self.by_owner.get(&owner_of(namespace))?.get(name)
    }

    /// Returns a function, whose name may be in any case, and its library.
    pub fn function(&self, namespace: NamespaceId, name: &[u8]) -> Option<(&Library, &FunctionInfo)> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.of(namespace).find_map(|library| Some((library, library.functions.get(&name)?)))
    }

    /// Adds a library, or replaces the one with its name. The caller ensures that function names stay unique.
    pub fn insert(&mut self, namespace: NamespaceId, library: Library) {
        self.by_owner.entry(owner_of(namespace)).or_default().insert(library.name.clone(), library);
    }

    /// Removes a library. Returns whether it existed.
    pub fn remove(&mut self, namespace: NamespaceId, name: &str) -> bool {
        let Some(own) = self.by_owner.get_mut(&owner_of(namespace)) else { return false };
        let has_existed = own.remove(name).is_some();
        if own.is_empty() {
            self.clear(namespace);
        }
        has_existed
    }

    /// Removes all libraries that a namespace uses.
    pub fn clear(&mut self, namespace: NamespaceId) {
        self.by_owner.remove(&owner_of(namespace));
    }
}
