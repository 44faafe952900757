//! Writes an RDB file one key at a time, so that the file need not fit into memory.

use quorate_primitives::codec::put_u64;

use super::file::opcode;
use super::strings::{put_length, put_string};
use super::{
    FIELD_TTL_VERSION, RdbKey, STREAM_VERSION, VALKEY_VERSION, content_field, field_ttl, update_checksum,
};

/// The oldest server that loads a file. The formats differ only in their support for hash field TTLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RdbFormat {
    /// Redis 7.0 and later, and every Valkey. It has no field TTLs.
    Redis70,
    /// Redis 7.4 and later, but not Valkey.
    Redis74,
    /// Valkey 9 and later, but not Redis.
    Valkey9,
}

/// The error for a hash with field TTLs in [`RdbFormat::Redis70`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is a hash with field TTLs, which the format of Redis 7.0 does not have")]
pub struct FieldTtlUnsupported;

/// Encodes an RDB file. Every method appends the next bytes of the file to `out`, which the caller may drain
/// in between.
#[derive(Debug)]
pub struct RdbWriter {
    format: RdbFormat,
    /// The database of the previous key.
    database: Option<u32>,
    checksum: u64,
}

impl RdbWriter {
    /// Starts a file with its header.
    pub fn start(out: &mut Vec<u8>, format: RdbFormat) -> Self {
        // The header states the RDB version. `STREAM_VERSION` is that of Redis 7.0, and `FIELD_TTL_VERSION`
        // that of 7.4.
        let magic = match format {
            RdbFormat::Redis70 => format!("REDIS{STREAM_VERSION:04}"),
            RdbFormat::Redis74 => format!("REDIS{FIELD_TTL_VERSION:04}"),
            RdbFormat::Valkey9 => format!("VALKEY{VALKEY_VERSION:03}"),
        };
        out.extend_from_slice(magic.as_bytes());
        Self { format, database: None, checksum: update_checksum(0, magic.as_bytes()) }
    }

    /// Appends the source code of a function library.
    pub fn put_library(&mut self, out: &mut Vec<u8>, code: &[u8]) {
        let start = out.len();
        out.push(opcode::FUNCTION);
        put_string(out, code);
        self.checksum = update_checksum(self.checksum, &out[start..]);
    }

    /// Appends a key. Keys of different databases may alternate.
    ///
    /// # Errors
    /// If the format cannot represent the value. Nothing is appended then.
    pub fn put_key(&mut self, out: &mut Vec<u8>, key: &RdbKey) -> Result<(), FieldTtlUnsupported> {
        let is_valkey = self.format == RdbFormat::Valkey9;
        let value_type = key.value.value_type(is_valkey);
        if value_type == field_ttl::HASH && self.format == RdbFormat::Redis70 {
            return Err(FieldTtlUnsupported);
        }
        let start = out.len();
        if self.database.replace(key.database) != Some(key.database) {
            out.push(opcode::SELECT_DB);
            put_length(out, key.database.into());
        }
        content_field::put(out, &key.content);
        if let Some(expiry_time_ms) = key.expiry_time_ms {
            out.push(opcode::EXPIRE_TIME_MS);
            put_u64(out, expiry_time_ms.as_ms());
        }
        out.push(value_type);
        put_string(out, &key.key);
        key.value.put(out, is_valkey);
        self.checksum = update_checksum(self.checksum, &out[start..]);
        Ok(())
    }

    /// Ends the file. A server refuses a file without this end, so an interrupted export cannot pass for a
    /// complete one.
    pub fn finish(self, out: &mut Vec<u8>) {
        out.push(opcode::END);
        put_u64(out, update_checksum(self.checksum, &[opcode::END]));
    }
}
