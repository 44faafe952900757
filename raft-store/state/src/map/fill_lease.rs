//! Fill leases for read-through caching. They prevent a slow client from storing a value that it fetched
//! from the origin before the key was last changed.
//!
//! A lease is the right to store one missing key. It is an entry with an expiry time, stored under the same
//! key in an internal namespace. Every write or delete of the key revokes it, even a delete of an absent
//! key. A client that fetched the value earlier can then no longer store it, because its write is
//! conditional on the lease (R. Nishtala et al., "Scaling Memcache at Facebook", NSDI 2013, section 3.2.1).
//!
//! This file only revokes leases. The commands that use them are in `command/fill.rs`.

use quorate_primitives::key::FILL_LEASES;
use quorate_primitives::mutant;

use super::keyspace::KeyWrite;
use super::{KeyLocation, KeyRef, Keyspace};

/// Returns whether any lease is stored. `FILL_LEASES` is the highest bit of a namespace ID: the leases of a
/// namespace are stored under its ID with that bit set, and thus in the IDs from `FILL_LEASES` up.
fn has_fill_leases(keyspace: &Keyspace) -> bool {
    keyspace.slots().usage().has_from(FILL_LEASES)
}

pub(super) fn revoke_fill_lease(keyspace: &mut Keyspace, at: KeyLocation<'_>) {
    if !has_fill_leases(keyspace) || mutant!(KeepFillLease) || at.key.namespace >= FILL_LEASES {
        return;
    }
    let lease = KeyRef { namespace: at.key.namespace | FILL_LEASES, ..at.key };
    let lease = KeyLocation::from(lease);
    // The removal is recorded with the lease's own version instead of the group's current one. A
    // cross-group commit may next write a marker (a cached absence) under the same lease key, with a
    // version that it reserved earlier, and that version must be higher than the removal's.
    if let Some(version) = keyspace.find(lease).map(|found| found.record.stamp.version) {
        keyspace.install(lease, KeyWrite::Delete { version });
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_primitives::key::Key;

    use crate::command::arbitrary::packed;
    use crate::command::{
        Command, Condition, Content, Delete, Expiry, Finish, Flush, Incr, Prepare, Reply, Set, Txn, TxnId,
    };
    use crate::map::Lookup;
    use crate::map::TtlMap;

    fn set(key: &Key) -> Command {
        let value = Bytes::from_static(b"v");
        let content = Content::Octets;
        let expiry = Expiry::AfterMs(100);
        Command::Set(Set { key: key.clone(), value, content, expiry, condition: Condition::None })
    }

    /// Returns whether a fill lease survives these commands.
    fn lease_survives(commands: &[Command]) -> bool {
        let mut map = TtlMap::owning_all();
        let key = Key::new(7, b"{a}b").unwrap();
        assert_eq!(key.fill_lease().slot(), key.slot());
        map.apply(&packed(1, 0, &[set(&key.fill_lease())])).unwrap();
        let replies = map.apply(&packed(2, 0, commands)).unwrap().replies;
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Rejected(_))), "{replies:?}");
        matches!(map.get(&key.fill_lease()), Lookup::Hit(_))
    }

    #[test]
    fn every_change_revokes_fill_lease() {
        let key = Key::new(7, b"{a}b").unwrap();
        let other = Key::new(0, b"{a}b").unwrap();
        let condition = Condition::None;
        let delete = |key: &Key| Command::Delete(Delete { key: key.clone(), condition });
        assert!(lease_survives(&[]));
        assert!(lease_survives(&[set(&other), delete(&other), Command::Flush(Flush::all_slots(Some(0)))]));
        assert!(
            !lease_survives(&[delete(&key)]),
            "deleting an absent key signals that the origin has changed"
        );
        assert!(!lease_survives(&[set(&key)]));
        assert!(!lease_survives(&[Command::Incr(Incr {
            key: key.clone(),
            by: 1,
            init: Some(0),
            ttl_ms: None,
            condition
        })]));
        assert!(!lease_survives(&[Command::Flush(Flush::all_slots(Some(7)))]));
        assert!(!lease_survives(&[Command::Flush(Flush::all_slots(None))]));
        let two_phase = |commits| {
            let txn = Txn::new(Vec::new(), vec![delete(&key)]);
            let prepare = Prepare::lock(TxnId(1), txn);
            [Command::Prepare(prepare), Command::Finish(Finish { id: TxnId(1), commits })]
        };
        assert!(lease_survives(&two_phase(false)));
        assert!(!lease_survives(&two_phase(true)));
    }
}
