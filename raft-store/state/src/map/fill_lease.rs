//! Turns to fetch a missing key from where it comes from.
//!
//! Whoever has the turn of a key has an entry under the same key in a namespace of its own, with a deadline. Every write and every
//! delete of the key removes that entry, also a delete of a key that is absent. So whoever fetched the value before that cannot
//! write it any more: its write compares the entry. (R. Nishtala et al., "Scaling Memcache at Facebook", NSDI 2013, section 3.2.1.)

use quorate_base::mutant;
use super::{At, KeyRef, TtlMap};
use quorate_base::key::FILL_TURNS;

impl TtlMap {
    /// Ends the turn of a key, if somebody has it.
    pub(crate) fn end_fill_turn(&mut self, at: At<'_>) {
        let has_turns = self.state.slots.tally().has_from(FILL_TURNS) && !mutant!(KeepTurns);
        if !has_turns || at.key.namespace >= FILL_TURNS {
            return;
        }
        self.remove_free(At::from(KeyRef { namespace: at.key.namespace | FILL_TURNS, ..at.key }));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{
        Command, Condition, Content, Delete, Expiry, Finish, Flush, Incr, Prepare, Reply, Set, Txn, TxnId,
    };
    use quorate_base::key::Key;
    use crate::map::Lookup;

    fn set(key: &Key) -> Command {
        let (value, content, expiry) = (Bytes::from_static(b"v"), Content::Octets, Expiry::AfterMs(100));
        Command::Set(Set { key: key.clone(), value, content, expiry, condition: Condition::None })
    }

    /// Returns whether a turn is there after these commands.
    fn is_left(commands: &[Command]) -> bool {
        let (mut map, key) = (TtlMap::owning_all(), Key::new(7, b"{a}b").unwrap());
        assert_eq!(key.fill_turn().slot(), key.slot());
        map.apply(&packed(1, 0, &[set(&key.fill_turn())])).unwrap();
        let replies = map.apply(&packed(2, 0, commands)).unwrap().replies;
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Rejected(_))), "{replies:?}");
        matches!(map.get(&key.fill_turn()), Lookup::Hit(_))
    }

    #[test]
    fn every_change_of_a_key_ends_its_turn() {
        let (key, other) = (Key::new(7, b"{a}b").unwrap(), Key::new(0, b"{a}b").unwrap());
        let condition = Condition::None;
        let delete = |key: &Key| Command::Delete(Delete { key: key.clone(), condition });
        assert!(is_left(&[]));
        assert!(is_left(&[set(&other), delete(&other), Command::Flush(Flush::all_of(Some(0)))]));
        assert!(!is_left(&[delete(&key)]), "the key was absent, and still its value has changed somewhere");
        assert!(!is_left(&[set(&key)]));
        assert!(!is_left(&[Command::Incr(Incr { key: key.clone(), by: 1, init: Some(0), condition })]));
        assert!(!is_left(&[Command::Flush(Flush::all_of(Some(7)))]));
        assert!(!is_left(&[Command::Flush(Flush::all_of(None))]));
        let across = |commits| {
            let txn = Txn { watched: Vec::new(), commands: vec![delete(&key)] };
            let prepare = Prepare { id: TxnId(1), decider: 2, in_order: false, txn };
            [Command::Prepare(prepare), Command::Finish(Finish { id: TxnId(1), commits })]
        };
        assert!(is_left(&across(false)));
        assert!(!is_left(&across(true)));
    }
}
