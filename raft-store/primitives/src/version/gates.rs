//! The table of the changes that wait for a cluster version. Code tests for one with
//! [`ClusterVersion::has`], and never compares a version with a number.

use super::ClusterVersion;

/// A change that is in effect from one cluster version on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gate {
    pub(super) since: ClusterVersion,
}

/// Why the code for the versions before a [`Gate`] exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GatePurpose {
    /// A stored log, a snapshot or a released recording needs it, so it is permanent.
    Replay,
    /// A member with the previous build needs it, so it is deleted when the next version opens.
    MixedClusters,
}

impl Gate {
    /// A read with an idempotency key stores no record.
    pub const UNRECORDED_READS: Self = Self::new(4, GatePurpose::Replay);
    /// A transaction applies all of its writes or none, and stores what it reads before it changes that.
    pub const TXN_REQUIREMENTS: Self = Self::new(4, GatePurpose::Replay);
    /// The tags of a staged value may total 8 KiB instead of 1 KiB.
    pub const LARGE_TAG_SETS: Self = Self::new(4, GatePurpose::Replay);
    /// The reply to a peer's handshake names the sender's version.
    pub const VERSION_IN_WELCOME: Self = Self::new(4, GatePurpose::Replay);
    /// Only the owner of a slot removes its expired keys, and a release of slots takes a version.
    pub const OWNER_EXPIRES_KEYS: Self = Self::new(5, GatePurpose::Replay);

    const fn new(since: u16, purpose: GatePurpose) -> Self {
        // An obsolete gate fails to compile.
        assert!(
            matches!(purpose, GatePurpose::Replay) || since > ClusterVersion::PREVIOUS.0,
            "every cluster has passed this gate; delete it, with the code for the versions before it"
        );
        Self { since: ClusterVersion(since) }
    }
}
