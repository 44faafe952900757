//! Limits the memory and time needed to decode one RDB value. A small payload can describe a huge value:
//! strings are compressed, stream entries share their field names, and pending entries share their consumer's
//! name.

use quorate_base::codec::DecodeError;
use quorate_base::limits::{DUMP_DECOMPRESSED_BYTES_MAX, VALUE_BYTES_CEILING};

/// The bytes that decoding one value has used. Callers charge before they allocate.
#[derive(Debug, Default)]
pub(super) struct DecodeBudget {
    decompressed: usize,
    stored: usize,
}

impl DecodeBudget {
    /// Charges a compressed string by its declared length.
    pub(super) fn decompress(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.decompressed = self.decompressed.saturating_add(bytes);
        if bytes > VALUE_BYTES_CEILING || self.decompressed > DUMP_DECOMPRESSED_BYTES_MAX {
            return Err(DecodeError::TooLarge(VALUE_BYTES_CEILING));
        }
        Ok(())
    }

    /// Charges an element that the value stores, and one byte for its length. The exact size is checked at the end.
    pub(super) fn store(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.stored = self.stored.saturating_add(bytes + 1);
        if self.stored > VALUE_BYTES_CEILING {
            return Err(DecodeError::TooLarge(VALUE_BYTES_CEILING));
        }
        Ok(())
    }
}
