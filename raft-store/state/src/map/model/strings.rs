//! Value comparisons, and bit field, bitwise and HyperLogLog commands in the reference model, the simple
//! reimplementation with which tests compare the map.

use super::*;
use crate::collection::CollectionReply;
use crate::command::PfCount;
use crate::hyperloglog::Registers;

impl Model {
    /// Returns a key's entry and its bytes, which are empty if the key is missing.
    fn entry_and_bytes(&self, key: &Key) -> Result<(Option<Entry>, Vec<u8>), Rejection> {
        let old = self.current_string(key, Condition::None)?.map(decompressed);
        let bytes = old.as_ref().map_or(Vec::new(), |old| old.value.to_vec());
        Ok((old, bytes))
    }

    pub(super) fn compare_value(
        &self,
        key: &Key,
        condition: Condition,
        only: &ValueCondition,
    ) -> Result<(), Rejection> {
        let old = self.current_string(key, condition)?.map(decompressed);
        let is_equal = old.is_some_and(|old| old.value == only.operand);
        if is_equal == only.must_equal { Ok(()) } else { Err(Rejection::ConditionNotMet) }
    }

    pub(super) fn edit_bit_fields(&mut self, c: &EditBitFields) -> Result<Reply, Rejection> {
        let (old, before) = self.entry_and_bytes(&c.key)?;
        let mut bytes = before.clone();
        bytes.resize(c.ops.iter().map(FieldOp::needed_len).fold(before.len(), usize::max), 0);
        fits(&bytes, c.len_max)?;

        let mut replies = Vec::new();
        let mut is_changed = bytes != before;
        for op in &c.ops {
            let BitField { offset, bits, is_signed } = op.field();
            let was = op.field().get(&bytes);
            let (sum, overflow) = match *op {
                FieldOp::Get(_) => (was, Overflow::Wrap),
                FieldOp::Set(_, number, overflow) if is_signed => (i128::from(number), overflow),
                FieldOp::Set(_, number, overflow) => (i128::from(number.cast_unsigned()), overflow),
                FieldOp::Add(_, by, overflow) => (was + i128::from(by), overflow),
            };

            let lowest: i128 = if is_signed { -(1 << (bits - 1)) } else { 0 };
            let nearest = sum.clamp(lowest, lowest + (1 << bits) - 1);
            if overflow == Overflow::Fail && nearest != sum {
                replies.push(CollectionReply::Null);
                continue;
            }

            let stored = if overflow == Overflow::Wrap { sum } else { nearest };

            // Flip the bits that differ. Only the field's low bits are visited, which wraps a sum that
            // overflows. A field's most significant bit comes first.
            for bit in (0..usize::from(bits)).filter(|bit| ((stored ^ was) >> bit) & 1 == 1) {
                let at = offset as usize + usize::from(bits) - 1 - bit;
                bytes[at / 8] ^= 0x80 >> (at % 8);
                is_changed = true;
            }

            let returned = if let FieldOp::Set(..) = op { was } else { op.field().get(&bytes) };
            replies.push(CollectionReply::Int(returned as i64));
        }

        if is_changed {
            self.edited(&c.key, old, bytes)?;
        }
        Ok(Reply::Collection(CollectionReply::List(replies).encode()))
    }

    pub(super) fn bit_op(&mut self, c: &BitOp) -> Result<Reply, Rejection> {
        let mut values = Vec::new();
        for key in &c.from {
            values.push(self.entry_and_bytes(key)?.1);
        }

        let byte_at = |at: usize| {
            let bytes = values.iter().map(|value| value.get(at).copied().unwrap_or(0));
            match c.operator {
                BitOperator::And => bytes.fold(0xff, |all, byte| all & byte),
                BitOperator::Or => bytes.fold(0, |all, byte| all | byte),
                BitOperator::Xor => bytes.fold(0, |all, byte| all ^ byte),
                BitOperator::Not => bytes.fold(0xff, |all, byte| all & !byte),
            }
        };
        let bytes: Vec<u8> = (0..values.iter().map(Vec::len).max().unwrap_or(0)).map(byte_at).collect();

        let key = c.to.clone();
        let condition = Condition::None;
        if bytes.is_empty() {
            return self.delete(&Delete { key, condition });
        }
        fits(&bytes, c.len_max)?;
        self.set(&Set {
            key,
            value: bytes.into(),
            content: Content::Octets,
            expiry: Expiry::Default,
            condition,
        })
    }

    pub(super) fn pf_add(&mut self, c: &PfAdd) -> Result<Reply, Rejection> {
        let (old, before) = self.entry_and_bytes(&c.key)?;
        let mut registers = Registers::decode(&before)?;
        if c.hashes.iter().filter(|hash| registers.add(**hash)).count() == 0 && !before.is_empty() {
            return Ok(Reply::Length(before.len() as u64));
        }
        let bytes = registers.encode();
        fits(&bytes, c.len_max)?;
        self.edited(&c.key, old, bytes)
    }

    pub(super) fn pf_count(&self, c: &PfCount) -> Result<Reply, Rejection> {
        let mut reply = self.get_reply(&Get { key: c.key.clone(), part: ValuePart::Metadata })?;
        if let Reply::Found(Some(entry)) = &mut reply {
            let registers = self.entry_and_bytes(&c.key).and_then(|(_, bytes)| Registers::decode(&bytes));
            entry.value = PfCount::encode_counts(registers.map(|registers| {
                let mut counts = [0; 64];
                for &rank in registers.ranks() {
                    counts[usize::from(rank)] += 1;
                }
                counts
            }));
        }
        Ok(reply)
    }

    pub(super) fn pf_merge(&mut self, c: &PfMerge) -> Result<Reply, Rejection> {
        let (old, before) = self.entry_and_bytes(&c.to)?;
        let mut registers = Registers::decode(&before)?;
        for key in &c.from {
            registers.merge(&Registers::decode(&self.entry_and_bytes(key)?.1)?);
        }
        let bytes = registers.encode();
        fits(&bytes, c.len_max)?;
        self.edited(&c.to, old, bytes)
    }
}

fn fits(bytes: &[u8], len_max: u64) -> Result<(), Rejection> {
    if bytes.len() as u64 > len_max { Err(Rejection::TooLarge) } else { Ok(()) }
}
