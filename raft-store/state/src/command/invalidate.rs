//! `invalidate`: let everything under a prefix or with a tag disappear at once, however much that is.

use bytes::Bytes;

use super::{CommandKind, Rejection, Reply};
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_varint};
use quorate_base::key::NamespaceId;
use crate::map::{SlotSet, TtlMap, put_slot_set, slot_set};

/// What disappears from a namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invalidation {
    /// The keys that begin so.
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

/// Invalidate everything that is in these slots by now. The reply is [`Reply::Done`].
///
/// Nothing is changed in these cases:
/// - The group does not own one of the slots ([`Rejection::NotOwner`]).
/// - A transaction over several groups holds a key that is covered ([`Rejection::Held`]).
/// - The group remembers too many invalidations ([`Rejection::TooMany`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalidate {
    /// The slots.
    pub slots: SlotSet,
    /// What disappears.
    pub all: Vec<Invalidation>,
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
        put_varint(out, self.all.len() as u64);
        self.all.iter().for_each(|one| put_invalidation(out, one));
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let slots = slot_set(input)?;
        let all = (0..input.count()?).map(|_| invalidation(input)).collect::<Result<_, _>>()?;
        Ok(Self { slots, all })
    }
}

/// Take note of what another group has invalidated in slots that come from there. The reply is [`Reply::Done`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeepInvalidated {
    /// The slots.
    pub slots: SlotSet,
    /// What was invalidated, and the version of the other group at that time.
    pub all: Vec<(Invalidation, u64)>,
}

impl CommandKind for KeepInvalidated {
    const TAG: u8 = 35;
    const NAME: &str = "keep-invalidated";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.keep_invalidated(self);
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_keep_invalidated(out, self);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        keep_invalidated(input)
    }
}

/// Appends what is known to be invalidated in some slots. Snapshots have it in the same form.
pub(crate) fn put_keep_invalidated(out: &mut Vec<u8>, KeepInvalidated { slots, all }: &KeepInvalidated) {
    put_slot_set(out, slots);
    put_varint(out, all.len() as u64);
    for (one, version) in all {
        put_invalidation(out, one);
        put_varint(out, *version);
    }
}

/// Reads what [`put_keep_invalidated`] wrote.
pub(crate) fn keep_invalidated(input: &mut Decoder) -> Result<KeepInvalidated, DecodeError> {
    let slots = slot_set(input)?;
    let one = |input: &mut Decoder| Ok((invalidation(input)?, input.varint()?));
    Ok(KeepInvalidated { slots, all: (0..input.count()?).map(|_| one(input)).collect::<Result<_, _>>()? })
}

/// Forget the invalidations up to a version, because nothing is left that they cover. Nothing is forgotten if slots were on their way
/// since somebody looked: they may have brought some of it. The reply is [`Reply::Done`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetInvalidated {
    /// The version of the last one.
    pub version: u64,
    /// The group's epoch when somebody looked.
    pub epoch: u64,
}

impl CommandKind for ForgetInvalidated {
    const TAG: u8 = 36;
    const NAME: &str = "forget-invalidated";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.forget_invalidated(self);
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

/// Appends what disappears.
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
