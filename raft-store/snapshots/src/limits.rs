//! The memory and disk space that the store may use, which depend on the machine.

/// The resources of a [`SnapshotStore`](crate::SnapshotStore). The default suits a machine with ample memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotLimits {
    /// The most written bytes that all databases keep in memory. Beyond this, a database is closed to free
    /// its share.
    pub write_cache_bytes: usize,
    /// The most bytes from reads that all databases keep in memory.
    pub read_cache_bytes: usize,
    /// The most threads that build a map from one snapshot. There are never more of them than cores.
    pub readers: usize,
    /// The most snapshots that are loaded at the same time. There are never more of them than cores.
    pub loads: usize,
    /// The disk space that snapshots leave free for the metadata of databases and for the log, in bytes.
    pub reserved_bytes: u64,
    /// The part of the free space, as the file system reports it, that is not available to the node.
    pub withheld_bytes: u64,
}

impl SnapshotLimits {
    /// The limits on a machine with ample memory and disk space.
    pub const AMPLE: Self = Self {
        write_cache_bytes: 32 << 20,
        read_cache_bytes: usize::MAX,
        readers: 16,
        loads: usize::MAX,
        reserved_bytes: 16 << 20,
        withheld_bytes: 0,
    };
}

impl Default for SnapshotLimits {
    fn default() -> Self {
        Self::AMPLE
    }
}

/// Returns the most disk space that a snapshot of `bytes` takes. sled stores values in slots of fixed sizes,
/// which adds up to 50 %.
pub fn disk_bytes_for(bytes: u64) -> u64 {
    (bytes / 2).saturating_mul(3)
}
