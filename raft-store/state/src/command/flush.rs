//! `flush`: removes all keys of a namespace from a group, like Redis's `FLUSHDB`.

use quorate_base::codec::{DecodeError, Decoder, put_option, put_varint};
use quorate_base::key::{FILL_LEASES, NamespaceId};

use super::{CommandKind, Rejection, Reply};
use crate::map::{SlotSet, TtlMap, put_slot_set, slot_set};

/// The encoding of "all namespaces". It is not a valid namespace ID.
const ALL_NAMESPACES: u64 = 1 << NamespaceId::BITS;

/// Remove every key of a namespace from some slots. The reply is [`Reply::Done`]. The version grows if there were any
/// keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flush {
    /// The namespace, or `None` for all of them.
    pub namespace: Option<NamespaceId>,
    /// The slots. An empty set means all slots that the group owns. If it does not own one of them, nothing
    /// is removed.
    pub slots: SlotSet,
}

impl Flush {
    /// Returns the command for all slots of a group.
    pub fn all_slots(namespace: Option<NamespaceId>) -> Self {
        Self { namespace, slots: SlotSet::none() }
    }
}

impl Flush {
    /// The command's tag in logs written before slot migration existed.
    pub(super) const OLD_TAG: u8 = 16;

    /// Decodes the legacy format, which applied to all slots of the group.
    pub(super) fn read_old(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self::all_slots(read_namespace(input)?))
    }
}

fn read_namespace(input: &mut Decoder) -> Result<Option<NamespaceId>, DecodeError> {
    match input.varint()? {
        ALL_NAMESPACES => Ok(None),
        id => id.try_into().map(Some).map_err(|_| DecodeError::Invalid("namespace")),
    }
}

impl CommandKind for Flush {
    const TAG: u8 = 33;
    const NAME: &str = "flush";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if !self.slots.without(map.owned().1).is_empty() {
            return Err(Rejection::NotOwner);
        }
        let own = map.owned().1.clone();
        let slots = if self.slots.is_empty() { &own } else { &self.slots };
        map.flush(self.namespace, slots);
        if let Some(namespace) = self.namespace {
            map.flush(Some(namespace | FILL_LEASES), slots);
        }
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.namespace.map_or(ALL_NAMESPACES, u64::from));
        put_option(out, (!self.slots.is_empty()).then_some(&self.slots), put_slot_set);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let namespace = read_namespace(input)?;
        Ok(Self { namespace, slots: input.option(slot_set)?.unwrap_or_else(SlotSet::none) })
    }
}
