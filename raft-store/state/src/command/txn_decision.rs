//! `decide`, `resolve` and `forget`: the part of the group that decides a transaction over several groups.
//! `map/held.rs` says how the groups work together.

use super::txn_prepare::{put_txn_id, txn_id};
use super::{CommandKind, Rejection, Reply, Txn, TxnId};
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_u32, put_u64, put_varint};
use crate::map::TtlMap;

/// Carry out a transaction whose other parts are prepared. The commands and the decision are one step. The
/// reply is that of [`Txn`]. After a rejection nothing is decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decide {
    /// The number of the transaction.
    pub id: TxnId,
    /// A group time of this group from before the first part was prepared, ms. It may be too early. The
    /// command is rejected with [`Rejection::Aborted`] if this is too long ago.
    pub begun_ms: u64,
    /// The groups that are prepared.
    pub participants: Vec<GroupId>,
    /// Whether the groups are asked in ascending order; see [`Prepare`](super::Prepare).
    pub in_order: bool,
    /// The part of the transaction that is about this group's keys.
    pub txn: Txn,
}

impl CommandKind for Decide {
    const TAG: u8 = 21;
    const NAME: &str = "decide";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.may_decide(self.id, self.begun_ms)?;
        let reply = self.txn.apply(map)?;
        map.note_decision(self.id, &self.participants);
        Ok(reply)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        put_u64(out, self.begun_ms);
        put_varint(out, self.participants.len() as u64);
        self.participants.iter().for_each(|&group| put_u32(out, group));
        out.push(u8::from(self.in_order));
        self.txn.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, begun_ms) = (txn_id(input)?, input.u64()?);
        let participants = (0..input.count()?).map(|_| input.u32()).collect::<Result<_, _>>()?;
        Ok(Self { id, begun_ms, participants, in_order: input.bool()?, txn: Txn::read(input)? })
    }
}

/// Ask whether a transaction was carried out. The reply is [`Reply::Decided`]. If nothing is decided yet, the
/// transaction is given up: a later [`Decide`] is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolve {
    /// The number of the transaction.
    pub id: TxnId,
}

impl CommandKind for Resolve {
    const TAG: u8 = 22;
    const NAME: &str = "resolve";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.resolve(self.id).map(Reply::Decided)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { id: txn_id(input)? })
    }
}

/// Forget that transactions were carried out, because all their groups have finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forget {
    /// The numbers of the transactions.
    pub ids: Vec<TxnId>,
}

impl CommandKind for Forget {
    const TAG: u8 = 23;
    const NAME: &str = "forget";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.forget_decisions(&self.ids);
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.ids.len() as u64);
        self.ids.iter().for_each(|&id| put_txn_id(out, id));
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { ids: (0..input.count()?).map(|_| txn_id(input)).collect::<Result<_, _>>()? })
    }
}
