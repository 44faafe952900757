//! `once`: carry out a request that a client may send again, and remember the answer.

use quorate_base::mutant;
use super::{Branch, CommandKind, Condition, Content, Rejection, Reply, key, put_key, put_reply, reply};
use quorate_base::codec::{DecodeError, Decoder, put_u64};
use quorate_base::key::Key;
use quorate_base::limits::{ANSWERS_BYTES_MIN, ANSWERS_KEPT_MS, ANSWERS_SHARE_PARTS};
use crate::map::{At, Change, FoundRecord, RecordValue, TtlMap};

/// Carry out a branch, unless that was done before under the same key. The reply is that of [`Branch`], at each time the first one.
///
/// Nothing is changed in these cases:
/// - The answer is already there, but to another request ([`Rejection::Reused`]).
/// - The answers of this group take too much memory ([`Rejection::TooMany`]).
/// - All commands were rejected. Then the next request with this key is carried out.
///
/// An answer that is too large to be stored as a value is given, but not kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Once {
    /// Where the answer is kept; see [`Key::answer`].
    pub answer: Key,
    /// A digest of the request.
    pub request: u128,
    /// What to do.
    pub branch: Branch,
}

impl Once {
    /// Returns what was answered, if that was to the same request.
    fn known(&self, found: &FoundRecord<'_>) -> Result<Reply, Rejection> {
        let mut kept = Decoder::new(found.plain()?.into_owned().into());
        let damaged = |_| Rejection::WrongContent;
        let request =
            u128::from(kept.u64().map_err(damaged)?) << 64 | u128::from(kept.u64().map_err(damaged)?);
        if request != self.request {
            return Err(Rejection::Reused);
        }
        // Its times are counted from when it was given.
        Ok(reply(&mut kept).map_err(damaged)?.shifted(found.record.stamp.modified_ms as i64))
    }

    fn keep(&self, answer: Reply, map: &mut TtlMap) -> Result<(), Rejection> {
        let (at, now_ms) = (At::of(&self.answer), map.time_ms());
        let mut kept = Vec::new();
        put_u64(&mut kept, (self.request >> 64) as u64);
        put_u64(&mut kept, self.request as u64);
        put_reply(&mut kept, &answer.shifted(-(now_ms as i64)));
        let change = Change {
            content: &Content::Octets,
            value: RecordValue::Own(kept.into()),
            deadline: Some(now_ms + ANSWERS_KEPT_MS),
            created: map.admit(at, Condition::None)?.is_none(),
            created_ms: now_ms,
            modified_ms: now_ms,
            is_lock: false,
        };
        map.write(at, change).map(drop)
    }
}

impl CommandKind for Once {
    const TAG: u8 = 37;
    const NAME: &str = "once";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if let Some(found) = map.admit(At::of(&self.answer), Condition::None)? {
            let (stored_len, reply) = (found.plain_len() as usize, self.known(&found)?);
            map.budget().charge(stored_len)?;
            return Ok(reply);
        }
        if map.answers_bytes() > ANSWERS_BYTES_MIN.max(map.bytes() / ANSWERS_SHARE_PARTS) {
            return Err(Rejection::TooMany);
        }
        let answer = self.branch.apply(map)?;
        let Reply::Branched { replies, .. } = &answer else { return Ok(answer) };
        let has_done = !replies.iter().all(|reply| matches!(reply, Reply::Rejected(_)));
        if has_done && !mutant!(ForgetAnswers) {
            // The branch is carried out by now, so this request must not be refused any more.
            let _ = self.keep(answer.clone(), map);
        }
        Ok(answer)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.answer);
        put_u64(out, (self.request >> 64) as u64);
        put_u64(out, self.request as u64);
        self.branch.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let answer = key(input)?;
        let request = u128::from(input.u64()?) << 64 | u128::from(input.u64()?);
        Ok(Self { answer, request, branch: Branch::read(input)? })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Expiry, Incr, Set};
    use crate::map::Lookup;

    fn once(request: u128, then: Vec<Command>) -> Command {
        let answer = Key::new(0, b"k").unwrap().answer(b"id");
        let branch = Branch { compared: Vec::new(), then, otherwise: Vec::new() };
        Command::Once(Once { answer, request, branch })
    }

    fn incr(condition: Condition) -> Command {
        Command::Incr(Incr { key: Key::new(0, b"k").unwrap(), by: 1, init: Some(0), condition })
    }

    fn apply(map: &mut TtlMap, time_ms: u64, command: &Command) -> Reply {
        let reply = map.apply(&packed(time_ms, 0, std::slice::from_ref(command))).unwrap().replies.remove(0);
        assert_eq!(map.validate(), Ok(()));
        reply
    }

    #[test]
    fn the_second_answer_is_the_first_one() {
        let mut map = TtlMap::owning_all();
        let (value, content) = (Bytes::from_static(b"5"), Content::Octets);
        let key = Key::new(0, b"k").unwrap();
        let set =
            Set { key: key.clone(), value, content, expiry: Expiry::AfterMs(50), condition: Condition::None };
        let both = once(7, vec![Command::Set(set), incr(Condition::None)]);
        let first = apply(&mut map, 1_000, &both);
        assert!(matches!(&first, Reply::Branched { succeeded: true, replies } if replies.len() == 2));
        assert_eq!(apply(&mut map, 1_020, &both), first);
        assert!(matches!(map.get(&key), Lookup::Hit(found) if found.value == "6"));
        assert_eq!(apply(&mut map, 1_020, &once(8, vec![])), Reply::Rejected(Rejection::Reused));
        assert_eq!(apply(&mut map, 1_000 + ANSWERS_KEPT_MS - 1, &both), first);
        assert_ne!(apply(&mut map, 1_000 + ANSWERS_KEPT_MS, &both), first);
    }

    #[test]
    fn what_changed_nothing_may_be_tried_again() {
        let (mut map, once) = (TtlMap::owning_all(), once(7, vec![incr(Condition::Present)]));
        let refused = apply(&mut map, 1, &once);
        assert!(
            matches!(&refused, Reply::Branched { replies, .. } if matches!(replies[..], [Reply::Rejected(_)]))
        );
        apply(&mut map, 2, &incr(Condition::None));
        assert_ne!(apply(&mut map, 3, &once), refused);
    }
}
