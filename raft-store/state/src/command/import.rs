//! `import`: stores entries from a backup or another store.

use quorate_base::codec::{DecodeError, Decoder};

use super::{CommandKind, Growth, Rejection, Reply};
use crate::map::{CopiedKey, TtlMap, copied_keys, put_copied_keys};

/// Import entries. The reply is [`Reply::Imported`]. All times are Unix milliseconds, converted to group time
/// using the wall clock in the log. Expired entries are skipped.
///
/// Each entry gets a new version, higher than its original one, so a client that remembers a version from
/// before the backup sees that the key has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// Whether existing keys are overwritten.
    pub replaces: bool,
    /// The keys. When overwriting, a key without an entry is deleted.
    pub keys: Vec<CopiedKey>,
}

impl CommandKind for Import {
    const TAG: u8 = 38;
    const NAME: &str = "import";
    const KEYED: bool = false;

    fn growth(&self) -> Growth {
        if self.keys.is_empty() { Growth::None } else { Growth::Data }
    }

    fn bytes(&self) -> usize {
        self.keys.iter().map(CopiedKey::bytes).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.import(self)
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.replaces));
        put_copied_keys(out, &self.keys);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { replaces: input.bool()?, keys: copied_keys(input)? })
    }
}
