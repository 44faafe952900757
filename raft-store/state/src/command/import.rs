//! `import`: store entries that come from a backup or from another store.

use super::{CommandKind, Growth, Rejection, Reply};
use quorate_base::codec::{DecodeError, Decoder};
use crate::map::{CopiedKey, TtlMap, copied_keys, put_copied_keys};

/// Store entries as they were elsewhere. The reply is [`Reply::Imported`]. All times are in ms since 1970: the group's time
/// follows from the wall clock of the log. An entry whose deadline has passed is left out.
///
/// Each entry gets a new version, which is larger than the one that it brings. So whoever remembers a version from before the
/// backup learns that the key has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// Whether a key that is there gets the new entry. Otherwise it stays.
    pub replaces: bool,
    /// The keys. One without an entry is removed, if keys are replaced.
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
