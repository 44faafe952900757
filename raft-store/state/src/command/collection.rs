//! `on-collection`: executes a hash, list, set, sorted set or stream command. A key whose collection becomes
//! empty is deleted.

use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::key::Key;

use super::{
    Access, CommandCodec, Condition, Content, Growth, Rejection, ReplicatedCommand, Reply, key, put_key,
};
use crate::collection::CollectionCall;
use crate::map::{KeyLocation, RecordValue, TtlMap};

/// Execute a command on a key's collection ([`Reply::Collection`]). A missing key counts as an empty
/// collection. The expiry time is preserved. The version changes only if the collection does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OnCollection {
    /// The key that stores the collection.
    pub key: Key,
    /// The command, with its arguments.
    pub call: CollectionCall,
}

impl ReplicatedCommand for OnCollection {
    const TAG: u8 = 27;
    const NAME: &str = "on-collection";

    fn growth(&self) -> Growth {
        self.call.command.growth()
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, if self.call.command.is_write() { Access::Both } else { Access::Reads })), None]
    }

    fn bytes(&self) -> usize {
        self.call.bytes()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let found = map.admit(at, Condition::None)?;

        // The stamp is the entry's version and times.
        let stamp = found.map(|found| found.record.stamp);
        let mut after = match &found {
            Some(found) => found.collection().ok_or(Rejection::WrongType)?.into_owned(),
            None => self.call.command.kind().empty(),
        };

        // A large collection is stored in pages outside the key's record. A small one is stored inside it,
        // and was decoded above.
        let is_large = found.is_some_and(|found| found.record.is_large());
        let call = self.call.at(map.time_ms(), map.wall_ms());

        // The budget limits the size of the reply. It is copied because the map is borrowed while the
        // command runs.
        let mut budget = map.budget.clone();
        let outcome = match is_large.then(|| map.keyspace.large_collection(at)).flatten() {
            // Modify in place: modifying a clone would copy hundreds of page pointers.
            Some(stored) => {
                drop(after);
                let outcome = call.apply(stored, &mut budget);
                after = stored.clone();
                outcome
            }
            None => call.apply(&mut after, &mut budget),
        };
        map.budget = budget;

        let (reply, is_changed) = outcome?;
        if after.is_empty() {
            if stamp.is_some() {
                map.keyspace.delete(at);
            }
        } else if is_changed {
            map.write_value(at, stamp, &Content::Collection(after), RecordValue::NONE)?;
        }

        Ok(Reply::Collection(reply.encode()))
    }
}

impl CommandCodec for OnCollection {
    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        self.call.encode(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, call: CollectionCall::decode(input)? })
    }
}
