//! `invalidate`: invalidates all keys with a prefix or a tag in one step, however many there are.

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_varint};
use quorate_base::key::NamespaceId;

use super::{CommandKind, Rejection, Reply};
use crate::map::{SlotSet, TtlMap, put_slot_set, slot_set};

/// Selects the keys to invalidate in a namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invalidation {
    /// The keys with this prefix.
    Prefix(NamespaceId, Bytes),
    /// The values with this tag.
    Tag(NamespaceId, Bytes),
}

impl Invalidation {
    /// Returns the namespace.
    pub fn namespace(&self) -> NamespaceId {
        let (Self::Prefix(namespace, _) | Self::Tag(namespace, _)) = self;
        *namespace
    }

    /// Returns the prefix or the tag.
    pub fn name(&self) -> &Bytes {
        let (Self::Prefix(_, name) | Self::Tag(_, name)) = self;
        name
    }
}

/// Invalidate the matching keys that currently exist in these slots. The reply is [`Reply::Done`].
///
/// Nothing is changed in these cases:
/// - The group does not own one of the slots ([`Rejection::NotOwner`]).
/// - A cross-group transaction has locked a matching key ([`Rejection::Locked`]).
/// - The group has too many pending invalidations ([`Rejection::TooMany`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalidate {
    /// The slots.
    pub slots: SlotSet,
    /// The prefixes and tags to invalidate.
    pub invalidations: Vec<Invalidation>,
}

impl CommandKind for Invalidate {
    const TAG: u8 = 34;
    const NAME: &str = "invalidate";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.invalidate(self).map(|()| Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_slot_set(out, &self.slots);
        put_varint(out, self.invalidations.len() as u64);
        self.invalidations.iter().for_each(|invalidation| put_invalidation(out, invalidation));
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let slots = slot_set(input)?;
        let invalidations = (0..input.count()?).map(|_| invalidation(input)).collect::<Result<_, _>>()?;
        Ok(Self { slots, invalidations })
    }
}

/// Import the source group's invalidations for migrating slots. The reply is [`Reply::Done`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportInvalidations {
    /// The slots.
    pub slots: SlotSet,
    /// Each invalidation, with the source group's version at that time.
    pub invalidations: Vec<(Invalidation, u64)>,
}

impl CommandKind for ImportInvalidations {
    const TAG: u8 = 35;
    const NAME: &str = "import-invalidations";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.import_invalidations(self);
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_import_invalidations(out, self);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        import_invalidations(input)
    }
}

/// Encodes the invalidations of a set of slots. Snapshots use the same format.
pub(crate) fn put_import_invalidations(
    out: &mut Vec<u8>,
    ImportInvalidations { slots, invalidations }: &ImportInvalidations,
) {
    put_slot_set(out, slots);
    put_varint(out, invalidations.len() as u64);
    for (invalidation, version) in invalidations {
        put_invalidation(out, invalidation);
        put_varint(out, *version);
    }
}

/// Reads what [`put_import_invalidations`] wrote.
pub(crate) fn import_invalidations(input: &mut Decoder) -> Result<ImportInvalidations, DecodeError> {
    let slots = slot_set(input)?;
    let read_pair = |input: &mut Decoder| Ok((invalidation(input)?, input.varint()?));
    Ok(ImportInvalidations {
        slots,
        invalidations: (0..input.count()?).map(|_| read_pair(input)).collect::<Result<_, _>>()?,
    })
}

/// Purge the invalidations up to a version, after a scan found that they no longer cover any key. This is a
/// no-op if slots migrated since the scan, because they may have brought such keys. The reply is
/// [`Reply::Done`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeInvalidations {
    /// The version of the newest invalidation to purge.
    pub version: u64,
    /// The group's epoch at the time of the scan.
    pub epoch: u64,
}

impl CommandKind for PurgeInvalidations {
    const TAG: u8 = 36;
    const NAME: &str = "purge-invalidations";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.purge_invalidations(self);
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.version);
        put_varint(out, self.epoch);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { version: input.varint()?, epoch: input.varint()? })
    }
}

/// Encodes an invalidation.
pub fn put_invalidation(out: &mut Vec<u8>, invalidation: &Invalidation) {
    out.push(u8::from(matches!(invalidation, Invalidation::Tag(..))));
    put_varint(out, invalidation.namespace().into());
    put_bytes(out, invalidation.name());
}

/// Reads what [`put_invalidation`] wrote.
pub fn invalidation(input: &mut Decoder) -> Result<Invalidation, DecodeError> {
    let kind = input.u8()?;
    let namespace = input.varint()?.try_into().map_err(|_| DecodeError::Invalid("namespace"))?;
    match kind {
        0 => Ok(Invalidation::Prefix(namespace, input.bytes()?)),
        1 => Ok(Invalidation::Tag(namespace, input.bytes()?)),
        value => Err(DecodeError::Unknown { what: "invalidation", value: value.into() }),
    }
}
