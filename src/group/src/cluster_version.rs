//! The cluster version that this node knows, which its leaders pass on to their groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use quorate_primitives::version::ClusterVersion;

/// The highest version that this node knows its cluster to have reached. Clones share it.
#[derive(Debug, Clone)]
pub struct KnownVersion(Arc<AtomicU16>);

impl KnownVersion {
    /// Begins at `version`.
    pub fn new(version: ClusterVersion) -> Self {
        Self(Arc::new(AtomicU16::new(version.0)))
    }

    /// Returns the version.
    pub fn get(&self) -> ClusterVersion {
        ClusterVersion(self.0.load(Ordering::Acquire))
    }

    /// Raises the version to at least `version`. From now on, this node's leaders propose entries that older
    /// builds cannot read.
    pub fn raise(&self, version: ClusterVersion) {
        self.0.fetch_max(version.0, Ordering::AcqRel);
    }
}
