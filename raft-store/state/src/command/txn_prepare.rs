//! `prepare` and `finish`: the part that a group takes in a transaction over several groups, unless it is the
//! one that decides. `map/held.rs` says how the groups work together.

use super::{CommandKind, Rejection, Reply, Txn};
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_u32, put_u64};
use crate::map::TtlMap;

/// The random number of a transaction over several groups. Each attempt has its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TxnId(pub u128);

/// Appends the number of a transaction.
pub(crate) fn put_txn_id(out: &mut Vec<u8>, TxnId(id): TxnId) {
    put_u64(out, (id >> u64::BITS) as u64);
    put_u64(out, id as u64);
}

/// Reads the number of a transaction.
pub(crate) fn txn_id(input: &mut Decoder) -> Result<TxnId, DecodeError> {
    Ok(TxnId(u128::from(input.u64()?) << u64::BITS | u128::from(input.u64()?)))
}

/// Try commands, and hold their keys until the transaction is decided. The reply is the one that the commands
/// get if the transaction is carried out, or the rejection of [`Txn`]. In the second case no key is held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The number of the transaction.
    pub id: TxnId,
    /// The group that decides.
    pub decider: GroupId,
    /// Whether the groups of the transaction are asked one after the other, in ascending order. Only then may
    /// a leader let the command wait for held keys. So no two transactions wait for each other.
    pub in_order: bool,
    /// The part of the transaction that is about this group's keys.
    pub txn: Txn,
}

impl CommandKind for Prepare {
    const TAG: u8 = 19;
    const NAME: &str = "prepare";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let mut trial = map.with_only(&self.txn.every_key().collect());
        let reply = self.txn.apply(&mut trial)?;
        *map.budget() = trial.budget().clone();
        map.hold(self.id, self.decider, &self.txn, &trial)?;
        Ok(reply)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        put_u32(out, self.decider);
        out.push(u8::from(self.in_order));
        self.txn.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self {
            id: txn_id(input)?,
            decider: input.u32()?,
            in_order: input.bool()?,
            txn: Txn::read(input)?,
        })
    }
}

/// Carry out what was prepared, or forget it. Either way, the keys are free afterwards. If nothing is prepared
/// under this number, nothing happens, so the command may be proposed again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finish {
    /// The number of the transaction.
    pub id: TxnId,
    /// Whether the transaction is carried out.
    pub commits: bool,
}

impl CommandKind for Finish {
    const TAG: u8 = 20;
    const NAME: &str = "finish";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.release(self.id, self.commits);
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        out.push(u8::from(self.commits));
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { id: txn_id(input)?, commits: input.bool()? })
    }
}
