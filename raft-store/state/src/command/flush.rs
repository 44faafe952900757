//! `flush`: remove every key of a namespace from a group, as Redis's FLUSHDB does.

use super::{CommandKind, Rejection, Reply};
use quorate_base::codec::{DecodeError, Decoder, put_option, put_varint};
use quorate_base::key::{FILL_TURNS, NamespaceId};
use crate::map::{SlotSet, TtlMap, put_slot_set, slot_set};

/// The number that stands for all namespaces. No namespace has it.
const EVERY: u64 = 1 << NamespaceId::BITS;

/// Remove every key of a namespace from some slots. The reply is [`Reply::Done`]. The version grows if there were any
/// keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flush {
    /// The namespace, or `None` for all of them.
    pub namespace: Option<NamespaceId>,
    /// The slots; none stands for all that the group owns. If it does not own one of them, nothing is removed.
    pub slots: SlotSet,
}

impl Flush {
    /// Returns the command for all slots of a group.
    pub fn all_of(namespace: Option<NamespaceId>) -> Self {
        Self { namespace, slots: SlotSet::none() }
    }
}

impl Flush {
    /// The tag of the command in logs from before slots could move.
    pub(super) const OLD_TAG: u8 = 16;

    /// Reads the command as it was then. It was about all slots of the group.
    pub(super) fn read_old(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self::all_of(read_namespace(input)?))
    }
}

fn read_namespace(input: &mut Decoder) -> Result<Option<NamespaceId>, DecodeError> {
    match input.varint()? {
        EVERY => Ok(None),
        one => one.try_into().map(Some).map_err(|_| DecodeError::Invalid("namespace")),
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
            map.flush(Some(namespace | FILL_TURNS), slots);
        }
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.namespace.map_or(EVERY, u64::from));
        put_option(out, (!self.slots.is_empty()).then_some(&self.slots), put_slot_set);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let namespace = read_namespace(input)?;
        Ok(Self { namespace, slots: input.option(slot_set)?.unwrap_or_else(SlotSet::none) })
    }
}
