//! `fill` and `renew-fill-lease`: the commands of read-through caching (see `map/fill_lease.rs`).
//!
//! After a cache miss, one client gets the key's *fill lease*, which is the exclusive right to fetch the
//! value from the origin. The lease is stored like a lock, under the same key in an internal namespace, and
//! a *fill token* identifies it. Any write to the key revokes the lease. `fill` stores the fetched value
//! only if the token is still valid, so a stale value cannot overwrite a newer one.
//!
//! If the origin has no value, `fill` stores a *marker* instead: a lease with a placeholder owner and no
//! token. While the marker exists, no other client fetches the key.

use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::mutant;

use super::{
    Access, Command, CommandCodec, Condition, Content, Delete, Expiry, Growth, LockValue, Rejection,
    ReplicatedCommand, Reply, Set, Tags, Touch,
};
use crate::map::{FoundRecord, KeyLocation, TtlMap};

/// Store a fetched value, or a marker that there is none. The reply is [`Reply::Written`].
///
/// A fill token is the fencing token of its lease. If that lease has expired or was revoked, the command is
/// rejected with [`Rejection::VersionMismatch`]. If a tag of the value was invalidated since the token was
/// issued, only the lease ends, and the reply is [`Reply::Deleted`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fill {
    key: Key,
    /// The key under which the fill lease is stored. It is derived from `key`, so it is not encoded.
    lease: Key,
    /// The fill token. A marker may have none, and then replaces any current lease.
    token: Option<u64>,
    /// Writes either a value to `key` or a marker to `lease`. It is boxed so that this command does not
    /// enlarge every [`Command`].
    pub(super) set: Box<Set>,
}

impl Fill {
    /// The owner of a marker for a key that is missing at the origin (negative caching).
    pub const ABSENT: &str = "absent";

    /// Returns the command that stores a value which was fetched under this fill token.
    pub fn value(set: Set, token: u64) -> Self {
        // A token is a value of the group's version counter, so it also says since when the tags must not
        // have been invalidated.
        let set = Box::new(Set { condition: Condition::TagsSince(token), ..set });
        Self { key: set.key.clone(), lease: set.key.fill_lease(), token: Some(token), set }
    }

    /// Returns the command that deletes a key, and gives its lease to a placeholder `owner` that fetches
    /// nothing. Invalidating one of the `tags` removes the marker.
    pub fn marker(key: Key, owner: &str, ttl_ms: u64, tags: Tags, token: Option<u64>) -> Self {
        let set = Box::new(Set {
            key: key.fill_lease(),
            value: LockValue { owner: owner.to_owned(), fence: 0 }.encode(),
            content: Content::Json.tagged(tags),
            expiry: Expiry::AfterMs(ttl_ms),
            condition: token.map_or(Condition::None, Condition::TagsSince),
        });
        Self { key, lease: set.key.clone(), token, set }
    }

    pub(super) fn with_set(&self, set: Set) -> Self {
        Self { set: Box::new(set), ..self.clone() }
    }
}

impl ReplicatedCommand for Fill {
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
        admit_lease(map, &self.lease, self.token)?;
        let set = Command::Set(Set::clone(&self.set));

        // If the write goes to the lease's key, it stores a marker.
        if self.set.key == self.lease {
            let is_outdated = map
                .invalidations
                .check_tags(KeyLocation::of(&self.key), &self.set.content, self.set.condition)
                .is_err();
            if is_outdated {
                return Ok(delete(&self.lease).apply(None, map));
            }
            delete(&self.key).apply(None, map);
            return Ok(set.apply(None, map));
        }
        let written = match set.apply(None, map) {
            // A tag was invalidated. The waiting readers should fetch the value again now, and not when the
            // lease expires.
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

/// Restart the TTL of a fill lease, or release it. The reply is [`Reply::Written`] or [`Reply::Deleted`],
/// respectively.
///
/// If the lease has ended, the command is rejected with [`Rejection::VersionMismatch`]. It therefore neither
/// revives a revoked lease nor affects another client's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewFillLease {
    key: Key,
    /// The key under which the fill lease is stored. It is derived from `key`, so it is not encoded.
    lease: Key,
    token: u64,
    ttl_ms: u64,
}

impl RenewFillLease {
    /// Returns the command that gives a key's fill lease `ttl_ms` from now on, in group time. 0 releases the
    /// lease.
    pub fn new(key: Key, token: u64, ttl_ms: u64) -> Self {
        Self { lease: key.fill_lease(), key, token, ttl_ms }
    }
}

impl CommandCodec for RenewFillLease {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.key, self.token, self.ttl_ms));
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (key, token, ttl_ms) = input.value()?;
        Ok(Self::new(key, token, ttl_ms))
    }
}

impl ReplicatedCommand for RenewFillLease {
    const TAG: u8 = 123;
    const NAME: &str = "renew-fill-lease";

    /// A renewal changes only the lease, but lists the key too, so that a cross-group transaction locks
    /// both. Otherwise a write to the key could revoke the lease after the prepare, and the commit would
    /// restore it.
    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), Some((&self.lease, Access::Writes))]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        admit_lease(map, &self.lease, Some(self.token))?;
        let command = match self.ttl_ms {
            0 => delete(&self.lease),
            ttl_ms => Command::Touch(Touch { key: self.lease.clone(), ttl_ms, condition: Condition::None }),
        };
        Ok(command.apply(None, map))
    }
}

/// Checks that the group owns the lease's slot, and that `token` belongs to the current lease.
fn admit_lease(map: &TtlMap, lease: &Key, token: Option<u64>) -> Result<(), Rejection> {
    let found = map.admit(KeyLocation::of(lease), Condition::None)?;
    let current = found.as_ref().and_then(fill_token);

    // `mutant!` is a deliberate bug that tests switch on to prove that they detect it. It is false
    // otherwise.
    if token.is_none() || current == token || (mutant!(TrustFences) && found.is_some()) {
        Ok(())
    } else {
        Err(Rejection::VersionMismatch { current: None })
    }
}

/// Returns the token of a fill lease, or `None` for a marker. Unlike the lease's version, it survives a
/// renewal.
pub(crate) fn fill_token(lease: &FoundRecord<'_>) -> Option<u64> {
    LockValue::of(lease).ok().map(|lease| lease.fence).filter(|token| *token > 0)
}

fn delete(key: &Key) -> Command {
    Command::Delete(Delete { key: key.clone(), condition: Condition::None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{AcquireLock, Finish, Invalidate, Invalidation, Prepare, Txn, TxnId};
    use crate::map::{Lookup, SlotSet};

    fn key() -> Key {
        Key::new(0, b"k").unwrap()
    }

    fn apply(map: &mut TtlMap, command: Command) -> Reply {
        let reply = map.apply(&packed(1, 0, &[command])).unwrap().replies.remove(0);
        assert_eq!(map.validate(), Ok(()));
        reply
    }

    /// Acquires the key's fill lease, which is the right to load its value, and returns the lease's token.
    fn lease(map: &mut TtlMap) -> u64 {
        let acquire = AcquireLock::new(key().fill_lease(), String::new(), 100);
        let Reply::Written(written) = apply(map, Command::AcquireLock(acquire)) else { panic!("it is free") };
        written.version
    }

    fn fill(token: u64) -> Command {
        let content = Content::Octets.tagged(Tags::of(["red"]).unwrap());
        let set =
            Set { key: key(), value: "v".into(), content, expiry: Expiry::Never, condition: Condition::None };
        Command::Fill(Fill::value(set, token))
    }

    /// Returns the command that caches the key's absence. The marker is stored in place of the lease, so
    /// `presence` reports it as one.
    fn absent(token: Option<u64>) -> Command {
        Command::Fill(Fill::marker(key(), Fill::ABSENT, 100, Tags::of(["red"]).unwrap(), token))
    }

    /// Returns the command that renews a lease. A TTL of 0 releases it.
    fn renew(token: u64, ttl_ms: u64) -> Command {
        Command::RenewFillLease(RenewFillLease::new(key(), token, ttl_ms))
    }

    fn invalidate_red() -> Command {
        let invalidations = vec![Invalidation::Tag(0, "red".into())];
        Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations })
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
        for stale in [fill(revoked), absent(Some(revoked)), renew(revoked, 100), renew(revoked, 0)] {
            assert!(matches!(apply(&mut map, stale), Reply::Rejected(Rejection::VersionMismatch { .. })));
            assert_eq!(presence(&map), [false, true]);
        }
        assert!(matches!(apply(&mut map, fill(current)), Reply::Written(_)));
        assert_eq!(presence(&map), [true, false]);
    }

    #[test]
    fn invalidated_tag_ends_the_lease_without_a_value() {
        for store in [fill, |token| absent(Some(token))] {
            let mut map = TtlMap::owning_all();
            let token = lease(&mut map);
            apply(&mut map, invalidate_red());
            assert!(
                matches!(apply(&mut map, renew(token, 100)), Reply::Written(_)),
                "the tags are not known yet"
            );
            assert!(matches!(apply(&mut map, store(token)), Reply::Deleted { .. }));
            assert_eq!(presence(&map), [false, false]);
        }
    }

    #[test]
    fn renewal_keeps_the_token_and_revives_no_lease() {
        let mut map = TtlMap::owning_all();
        let is_refused = |reply: Reply| matches!(reply, Reply::Rejected(Rejection::VersionMismatch { .. }));
        let released = lease(&mut map);
        assert!(matches!(apply(&mut map, renew(released, 0)), Reply::Deleted { deleted: true, .. }));
        assert!(is_refused(apply(&mut map, renew(released, 100))));
        let token = lease(&mut map);
        apply(&mut map, renew(token, 1_000));
        let mut apply_at =
            |time_ms, command| map.apply(&packed(time_ms, 0, &[command])).unwrap().replies.remove(0);
        assert!(matches!(apply_at(1_000, renew(token, 10)), Reply::Written(_)));
        assert!(is_refused(apply_at(1_010, renew(token, 10))), "the lease has expired");
        let token = lease(&mut map);
        apply(&mut map, renew(token, 1_000));
        assert!(matches!(apply(&mut map, fill(token)), Reply::Written(_)));
        assert!(is_refused(apply(&mut map, renew(token, 0))));
        assert_eq!(presence(&map), [true, false]);
    }

    #[test]
    fn marker_is_removed_by_its_tag_but_not_by_a_token() {
        let mut map = TtlMap::owning_all();
        let token = lease(&mut map);
        apply(&mut map, absent(Some(token)));
        for token in [0, token, map.version()] {
            assert!(matches!(apply(&mut map, renew(token, 0)), Reply::Rejected(_)));
        }
        apply(&mut map, invalidate_red());
        assert_eq!(presence(&map), [false, false]);
    }

    #[test]
    fn nothing_revokes_a_lease_that_a_prepared_transaction_writes() {
        let prefix = vec![Invalidation::Prefix(0, "k".into())];
        let prefix = Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations: prefix });
        for (is_renewal, revoke) in [(true, delete(&key())), (true, prefix), (false, invalidate_red())] {
            let mut map = TtlMap::owning_all();
            let token = lease(&mut map);
            let txn =
                Txn::new(Vec::new(), vec![if is_renewal { renew(token, 500) } else { absent(Some(token)) }]);
            apply(&mut map, Command::Prepare(Prepare { is_pipeline: true, ..Prepare::lock(TxnId(1), txn) }));
            assert_eq!(apply(&mut map, revoke.clone()), Reply::Rejected(Rejection::Locked), "{revoke:?}");
            apply(&mut map, Command::Finish(Finish { id: TxnId(1), commits: true }));
            assert_eq!(presence(&map), [false, true]);
            apply(&mut map, revoke);
            assert_eq!(presence(&map), [false, false]);
        }
    }

    #[test]
    fn marker_survives_the_commit_of_its_cross_group_transaction() {
        let mut map = TtlMap::owning_all();
        let token = lease(&mut map);
        apply(&mut map, fill(token));
        let txn = Txn::new(Vec::new(), vec![absent(None)]);
        let prepare = Prepare { is_pipeline: true, ..Prepare::lock(TxnId(1), txn) };
        apply(&mut map, Command::Prepare(prepare));
        apply(&mut map, Command::Finish(Finish { id: TxnId(1), commits: true }));
        assert_eq!(presence(&map), [false, true]);
    }
}
