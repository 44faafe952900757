//! Zero-copy decoding of WAL record fields.

use quorate_base::GroupId;
use quorate_base::codec::DecodeError;

use crate::record::EntryId;

/// The fields of an entry's record.
pub(crate) struct EntryFields<'a> {
    pub(crate) crc: u32,
    pub(crate) group: GroupId,
    pub(crate) id: EntryId,
    pub(crate) kind: u8,
    pub(crate) payload: &'a [u8],
}

/// A reader for the fields of a record, one after the other.
pub(crate) struct FieldReader<'a>(pub(super) &'a [u8]);

impl<'a> FieldReader<'a> {
    pub(crate) fn take(&mut self, need: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) =
            self.0.split_at_checked(need).ok_or(DecodeError::UnexpectedEnd { need, have: self.0.len() })?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) =
            self.0.split_first_chunk().ok_or(DecodeError::UnexpectedEnd { need: N, have: self.0.len() })?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub(crate) fn id(&mut self) -> Result<EntryId, DecodeError> {
        Ok(EntryId { term: self.u64()?, node: self.u64()?, index: self.u64()? })
    }

    /// Reads an entry's record after its first byte, the kind of the record.
    pub(crate) fn entry(&mut self) -> Result<EntryFields<'a>, DecodeError> {
        let (crc, group, id, kind) = (self.u32()?, self.u32()?, self.id()?, self.u8()?);
        let len = self.u32()? as usize;
        Ok(EntryFields { crc, group, id, kind, payload: self.take(len)? })
    }
}
