//! `idempotent`: idempotent writes. The reply is stored under the idempotency key and replayed when the
//! client retries.

use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value};
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_primitives::limits::{
    IDEMPOTENCY_BYTES_MIN, IDEMPOTENCY_OWNER_BYTES_MIN, IDEMPOTENCY_SHARE_DIVISOR, IDEMPOTENCY_TTL_MS,
};
use quorate_primitives::mutant;

use super::{
    Branch, CommandCodec, Condition, Content, Expiry, Rejection, ReplicatedCommand, Reply, Set, put_reply,
    reply,
};
use crate::map::{FoundRecord, KeyLocation, TtlMap};

/// Execute a branch at most once per idempotency key. The reply is that of [`Branch`]; a retry gets the
/// original reply.
///
/// Nothing is changed in these cases:
/// - The key was used for a different request ([`Rejection::IdempotencyKeyReused`]).
/// - The stored replies of the request's owner use too much memory ([`Rejection::TooMany`]).
/// - All commands were rejected. The next request with this key is then executed normally.
///
/// A reply that exceeds the value size limit is returned but not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Idempotent {
    /// The internal key that stores the reply; see [`Key::idempotency_record`].
    pub reply_key: Key,
    /// A digest of the request, to detect reuse of the idempotency key for a different request.
    pub request_digest: u128,
    /// The commands to execute.
    pub branch: Branch,
}

impl Idempotent {
    /// Returns the stored reply, if it belongs to the same request.
    fn stored_reply(&self, found: &FoundRecord<'_>) -> Result<Reply, Rejection> {
        let mut stored = Decoder::new(found.uncompressed()?.into_owned().into());
        let corrupt = |_| Rejection::WrongContent;
        let request =
            u128::from(stored.u64().map_err(corrupt)?) << 64 | u128::from(stored.u64().map_err(corrupt)?);
        if request != self.request_digest {
            return Err(Rejection::IdempotencyKeyReused);
        }
        // Times in a stored reply are relative to when it was stored.
        Ok(reply(&mut stored).map_err(corrupt)?.shifted(found.record.stamp.modified_ms as i64))
    }

    /// Returns whether the request's owner may store another reply. A token may use as much as is still free,
    /// so it never takes more than half, and several leave something for the next (Choudhury and Hahne,
    /// "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches", 1998). The reply that reaches the
    /// limit may exceed it.
    fn has_capacity(&self, map: &TtlMap) -> bool {
        let limit = IDEMPOTENCY_BYTES_MIN.max(map.bytes() / IDEMPOTENCY_SHARE_DIVISOR);
        let owner = self.reply_key.namespace();
        let own = map.keyspace.namespace_usage(owner).bytes;
        let others = map.keyspace.idempotency_bytes().filter(|(other, _)| *other != owner);
        // One huge reply must not use up the share of the others.
        let others: u64 = others.map(|(_, bytes)| bytes.min(limit / 2)).sum();
        // Without authentication, all clients are one owner.
        let reserved = if owner == IDEMPOTENCY_RECORDS { 0 } else { own };
        own < IDEMPOTENCY_OWNER_BYTES_MIN || own + others + reserved <= limit
    }

    /// Returns the command that stores `reply`, the reply of the branch at `now_ms`, or `None` if it has
    /// applied nothing.
    pub fn record_of(&self, reply: &Reply, now_ms: u64) -> Option<Set> {
        let Reply::Branched { replies, .. } = reply else { return None };
        if replies.iter().all(|reply| matches!(reply, Reply::Rejected(_))) || mutant!(SkipDeduplication) {
            return None;
        }
        let mut stored = Vec::new();
        put_u64(&mut stored, (self.request_digest >> 64) as u64);
        put_u64(&mut stored, self.request_digest as u64);
        put_reply(&mut stored, &reply.clone().shifted(-(now_ms as i64)));
        Some(Set {
            key: self.reply_key.clone(),
            value: stored.into(),
            content: Content::Octets,
            expiry: Expiry::AfterMs(IDEMPOTENCY_TTL_MS),
            condition: Condition::None,
        })
    }
}

impl ReplicatedCommand for Idempotent {
    const TAG: u8 = 37;
    const NAME: &str = "idempotent";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // A request whose keys span groups stores its reply in a transaction.
        if map.txns.is_locked(&self.reply_key) {
            return Err(Rejection::Locked);
        }
        if let Some(found) = map.admit(KeyLocation::of(&self.reply_key), Condition::None)? {
            let stored_len = found.uncompressed_len() as usize;
            let reply = self.stored_reply(&found)?;
            map.budget.charge(stored_len)?;
            return Ok(reply);
        }
        if !self.has_capacity(map) {
            return Err(Rejection::TooMany);
        }
        let result = self.branch.apply(map)?;
        if let Some(record) = self.record_of(&result, map.time_ms()) {
            // The branch has been applied, so a failure to store the reply must not reject the request.
            let _ = record.apply(map);
        }
        Ok(result)
    }
}

impl CommandCodec for Idempotent {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.reply_key, self.request_digest));
        self.branch.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (reply_key, request_digest) = input.value()?;
        Ok(Self { reply_key, request_digest, branch: Branch::read(input)? })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Expiry, Incr, Set};
    use crate::map::Lookup;

    fn idempotent(request: u128, then: Vec<Command>) -> Command {
        let reply_key = Key::new(0, b"k").unwrap().idempotency_record(0, b"id");
        let branch = Branch { compared: Vec::new(), then, otherwise: Vec::new() };
        Command::Idempotent(Idempotent { reply_key, request_digest: request, branch })
    }

    fn incr(condition: Condition) -> Command {
        Command::Incr(Incr { key: Key::new(0, b"k").unwrap(), by: 1, init: Some(0), ttl_ms: None, condition })
    }

    fn apply(map: &mut TtlMap, time_ms: u64, command: &Command) -> Reply {
        let reply = map.apply(&packed(time_ms, 0, std::slice::from_ref(command))).unwrap().replies.remove(0);
        assert_eq!(map.validate(), Ok(()));
        reply
    }

    #[test]
    fn retry_gets_original_reply() {
        let mut map = TtlMap::owning_all();
        let value = Bytes::from_static(b"5");
        let content = Content::Octets;
        let key = Key::new(0, b"k").unwrap();
        let set =
            Set { key: key.clone(), value, content, expiry: Expiry::AfterMs(50), condition: Condition::None };
        let both = idempotent(7, vec![Command::Set(set), incr(Condition::None)]);
        let first = apply(&mut map, 1_000, &both);
        assert!(matches!(&first, Reply::Branched { succeeded: true, replies } if replies.len() == 2));
        assert_eq!(apply(&mut map, 1_020, &both), first);
        assert!(matches!(map.get(&key), Lookup::Hit(found) if found.value == "6"));
        assert_eq!(
            apply(&mut map, 1_020, &idempotent(8, vec![])),
            Reply::Rejected(Rejection::IdempotencyKeyReused)
        );
        assert_eq!(apply(&mut map, 1_000 + IDEMPOTENCY_TTL_MS - 1, &both), first);
        assert_ne!(apply(&mut map, 1_000 + IDEMPOTENCY_TTL_MS, &both), first);
    }

    #[test]
    fn rejected_request_can_be_retried() {
        let mut map = TtlMap::owning_all();
        let request = idempotent(7, vec![incr(Condition::Present)]);
        let refused = apply(&mut map, 1, &request);
        assert!(
            matches!(&refused, Reply::Branched { replies, .. } if matches!(replies[..], [Reply::Rejected(_)]))
        );
        apply(&mut map, 2, &incr(Condition::None));
        assert_ne!(apply(&mut map, 3, &request), refused);
    }
}
