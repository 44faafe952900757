//! `invalidate`: invalidates all keys with a prefix or a tag at once, however many there are.
//!
//! The command only records the invalidation, which hides the matching keys. The leader later scans for
//! those keys and removes them, and then drops the record with `purge-invalidations`. If slots migrate in
//! the meantime, `import-invalidations` carries their records to the new group.

use bytes::Bytes;
use quorate_primitives::key::{LOCK_PREFIX, NamespaceId};
use quorate_primitives::limits::INVALIDATED_TAGS_MAX;
use serde::{Deserialize, Serialize};

use super::{InvalidTags, Rejection, ReplicatedCommand, Reply, tags};
use crate::map::{LockHandling, SlotSet, TtlMap};

/// Selects the keys to invalidate in a namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Invalidation {
    /// Invalidates the namespace's keys that begin with this prefix.
    Prefix(NamespaceId, Bytes),
    /// Invalidates the namespace's keys whose values have this cache tag.
    Tag(NamespaceId, Bytes),
    /// Like [`Self::Prefix`], but distributed locks stay.
    PrefixExceptLocks(NamespaceId, Bytes),
    /// Like [`Self::Tag`], but distributed locks stay.
    TagExceptLocks(NamespaceId, Bytes),
}

impl Invalidation {
    /// Returns an invalidation for each distinct tag of a client's request.
    ///
    /// # Errors
    ///
    /// [`InvalidTags`] if a tag is empty or longer than 255 bytes, or there are more than
    /// [`INVALIDATED_TAGS_MAX`].
    pub fn of_tags<T: AsRef<[u8]>>(namespace: NamespaceId, tags: &[T]) -> Result<Vec<Self>, InvalidTags> {
        let tags = tags::distinct(tags)?;
        if tags.len() > INVALIDATED_TAGS_MAX {
            return Err(InvalidTags::Count(tags.len()));
        }
        Ok(tags.into_iter().map(|tag| Self::Tag(namespace, tag.into())).collect())
    }

    fn parts(&self) -> (NamespaceId, &Bytes) {
        let (Self::Prefix(namespace, name)
        | Self::Tag(namespace, name)
        | Self::PrefixExceptLocks(namespace, name)
        | Self::TagExceptLocks(namespace, name)) = self;
        (*namespace, name)
    }

    /// Returns the namespace.
    pub fn namespace(&self) -> NamespaceId {
        self.parts().0
    }

    /// Returns the prefix or the tag.
    pub fn name(&self) -> &Bytes {
        self.parts().1
    }

    /// Returns whether [`Self::name`] is a prefix, and not a tag.
    pub fn is_prefix(&self) -> bool {
        matches!(self, Self::Prefix(..) | Self::PrefixExceptLocks(..))
    }

    pub(crate) fn locks(&self) -> LockHandling {
        match self {
            Self::Prefix(..) | Self::Tag(..) => LockHandling::Remove,
            Self::PrefixExceptLocks(..) | Self::TagExceptLocks(..) => LockHandling::Spare,
        }
    }

    /// Returns the invalidation that a client's request stands for. It spares distributed locks, unless it
    /// names them with a prefix that begins with `lock:`.
    #[must_use]
    pub fn sparing_locks(self) -> Self {
        match self {
            // Only a part of `lock:` matches locks without naming them.
            Self::Prefix(namespace, prefix) if prefix != LOCK_PREFIX && LOCK_PREFIX.starts_with(&prefix) => {
                Self::PrefixExceptLocks(namespace, prefix)
            }
            Self::Tag(namespace, tag) => Self::TagExceptLocks(namespace, tag),
            other => other,
        }
    }
}

/// Invalidate the matching keys that currently exist in these slots. The reply is [`Reply::Done`].
///
/// Nothing is changed in these cases:
/// - The group does not own one of the slots ([`Rejection::NotOwner`]).
/// - A cross-group transaction has locked a matching key ([`Rejection::Locked`]).
/// - The group has too many pending invalidations ([`Rejection::TooMany`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invalidate {
    /// The slots.
    pub slots: SlotSet,
    /// The prefixes and tags to invalidate.
    pub invalidations: Vec<Invalidation>,
}

impl ReplicatedCommand for Invalidate {
    const TAG: u8 = 34;
    const NAME: &str = "invalidate";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.invalidations.invalidate(self, &mut map.keyspace, &map.txns).map(|()| Reply::Done)
    }
}

/// Import the source group's invalidations for migrating slots. The reply is [`Reply::Done`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportInvalidations {
    /// The slots.
    pub slots: SlotSet,
    /// Each invalidation, with the source group's version when the invalidation was applied. A version is a
    /// value of the counter that numbers a group's writes, and an invalidation hides only entries with a
    /// lower one.
    pub invalidations: Vec<(Invalidation, u64)>,
}

impl ReplicatedCommand for ImportInvalidations {
    const TAG: u8 = 35;
    const NAME: &str = "import-invalidations";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.invalidations.import(self);
        Ok(Reply::Done)
    }
}

/// Purge the invalidations up to a version, after a scan has removed every key that they cover. This is a
/// no-op if slots migrated since the scan, because they may have brought such keys. The reply is
/// [`Reply::Done`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeInvalidations {
    /// The version of the newest invalidation to purge.
    pub version: u64,
    /// The epoch of the group's slot ownership at the time of the scan. It increases whenever the owned
    /// slots change.
    pub epoch: u64,
}

impl ReplicatedCommand for PurgeInvalidations {
    const TAG: u8 = 36;
    const NAME: &str = "purge-invalidations";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // Slots that migrated since the scan may have brought keys that these invalidations still cover.
        if self.epoch == map.owned().0 && !map.is_migrating() {
            map.invalidations.purge(self.version);
        }
        Ok(Reply::Done)
    }
}
