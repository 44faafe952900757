//! `fill`: stores the result of a fetch from the origin, and ends the key's fill lease (see `map/fill_lease.rs`).

use quorate_base::codec::{DecodeError, Decoder, put_value};
use quorate_base::key::Key;
use quorate_base::mutant;

use super::{
    Access, Command, CommandCodec, CommandKind, Condition, Content, Delete, Expiry, Growth, LockValue,
    Rejection, Reply, Set,
};
use crate::map::{KeyLocation, TtlMap};

/// Store a fetched value, or a marker that there is none. The reply is [`Reply::Written`].
///
/// A fill token is the version of its lease. If that lease has expired or was revoked, the command is rejected with
/// [`Rejection::VersionMismatch`]. If a tag of the value was invalidated since the token was issued, only the lease ends, and
/// the reply is [`Reply::Deleted`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fill {
    key: Key,
    /// The key of the fill lease. It is not encoded.
    lease: Key,
    token: Option<u64>,
    /// Writes either a value to `key` or a marker to `lease`. It is boxed so that this command does not enlarge every
    /// [`Command`].
    pub(super) set: Box<Set>,
}

impl Fill {
    /// The owner of a marker for a key that is missing at the origin (negative caching).
    pub const ABSENT: &str = "absent";

    /// Returns the command that stores a value which was fetched under this fill token.
    pub fn value(set: Set, token: u64) -> Self {
        let set = Box::new(Set { condition: Condition::TagsSince(token), ..set });
        Self { key: set.key.clone(), lease: set.key.fill_lease(), token: Some(token), set }
    }

    /// Returns the command that deletes a key, and gives its lease to a placeholder `owner` that fetches nothing.
    pub fn marker(key: Key, owner: &str, ttl_ms: u64, token: Option<u64>) -> Self {
        let set = Box::new(Set {
            key: key.fill_lease(),
            value: LockValue { owner: owner.to_owned(), fence: 0 }.encode(),
            content: Content::Json,
            expiry: Expiry::AfterMs(ttl_ms),
            condition: Condition::None,
        });
        Self { key, lease: set.key.clone(), token, set }
    }

    pub(super) fn with_set(&self, set: Set) -> Self {
        Self { set: Box::new(set), ..self.clone() }
    }
}

impl CommandKind for Fill {
    const TAG: u8 = 122;
    const NAME: &str = "fill";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), Some((&self.lease, Access::Writes))]
    }

    fn bytes(&self) -> usize {
        self.set.bytes()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let is_current = match self.token {
            Some(_) if mutant!(TrustFences) => Condition::Present,
            Some(token) => Condition::Version(token),
            None => Condition::None,
        };
        map.admit(KeyLocation::of(&self.lease), is_current)?;
        let delete = |key: &Key| Command::Delete(Delete { key: key.clone(), condition: Condition::None });
        let set = Command::Set(Set::clone(&self.set));
        if self.set.key == self.lease {
            delete(&self.key).apply(None, map);
            return Ok(set.apply(None, map));
        }
        let written = match set.apply(None, map) {
            // A tag was invalidated. The waiting readers should fetch the value again now, and not when the lease expires.
            Reply::Rejected(Rejection::VersionMismatch { .. }) => None,
            Reply::Rejected(rejection) => return Err(rejection),
            written => Some(written),
        };
        let ended = delete(&self.lease).apply(None, map);
        Ok(written.unwrap_or(ended))
    }
}

impl CommandCodec for Fill {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.key, self.token));
        self.set.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (key, token): (Key, _) = input.value()?;
        let lease = key.fill_lease();
        let set = Box::new(Set::read(input)?);
        if set.key != key && set.key != lease {
            return Err(DecodeError::Invalid("fill"));
        }
        Ok(Self { key, lease, token, set })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{AcquireLock, Finish, Invalidate, Invalidation, Prepare, Tags, Txn, TxnId};
    use crate::map::{Lookup, SlotSet};

    fn key() -> Key {
        Key::new(0, b"k").unwrap()
    }

    fn apply(map: &mut TtlMap, command: Command) -> Reply {
        let reply = map.apply(&packed(1, 0, &[command])).unwrap().replies.remove(0);
        assert_eq!(map.validate(), Ok(()));
        reply
    }

    fn lease(map: &mut TtlMap) -> u64 {
        let acquire = AcquireLock { key: key().fill_lease(), owner: String::new(), ttl_ms: 100 };
        let Reply::Written(written) = apply(map, Command::AcquireLock(acquire)) else { panic!("it is free") };
        written.version
    }

    fn fill(token: u64) -> Command {
        let content = Content::Octets.tagged(Tags::of(["red"]).unwrap());
        let set =
            Set { key: key(), value: "v".into(), content, expiry: Expiry::Never, condition: Condition::None };
        Command::Fill(Fill::value(set, token))
    }

    /// Returns whether the key and its lease exist.
    fn presence(map: &TtlMap) -> [bool; 2] {
        [key(), key().fill_lease()].map(|key| matches!(map.get(&key), Lookup::Hit(_)))
    }

    #[test]
    fn only_the_current_token_fills_a_key() {
        let mut map = TtlMap::owning_all();
        let revoked = lease(&mut map);
        apply(&mut map, Command::Delete(Delete { key: key(), condition: Condition::None }));
        let current = lease(&mut map);
        for stale in [fill(revoked), Command::Fill(Fill::marker(key(), Fill::ABSENT, 100, Some(revoked)))] {
            assert!(matches!(apply(&mut map, stale), Reply::Rejected(Rejection::VersionMismatch { .. })));
            assert_eq!(presence(&map), [false, true]);
        }
        assert!(matches!(apply(&mut map, fill(current)), Reply::Written(_)));
        assert_eq!(presence(&map), [true, false]);
    }

    #[test]
    fn invalidated_tag_ends_the_lease_without_a_value() {
        let mut map = TtlMap::owning_all();
        let token = lease(&mut map);
        let invalidations = vec![Invalidation::Tag(0, "red".into())];
        apply(&mut map, Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations }));
        assert!(matches!(apply(&mut map, fill(token)), Reply::Deleted { .. }));
        assert_eq!(presence(&map), [false, false]);
    }

    #[test]
    fn marker_survives_the_commit_of_its_cross_group_transaction() {
        let mut map = TtlMap::owning_all();
        let token = lease(&mut map);
        apply(&mut map, fill(token));
        let txn = Txn::new(Vec::new(), vec![Command::Fill(Fill::marker(key(), Fill::ABSENT, 100, None))]);
        let prepare = Prepare { is_pipeline: true, ..Prepare::lock(TxnId(1), txn) };
        apply(&mut map, Command::Prepare(prepare));
        apply(&mut map, Command::Finish(Finish { id: TxnId(1), commits: true }));
        assert_eq!(presence(&map), [false, true]);
    }
}
