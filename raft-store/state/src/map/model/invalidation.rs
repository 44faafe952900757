//! Invalidations and idempotent requests in the reference model, the simple reimplementation with which
//! tests compare the map. An invalidation hides the entries with a prefix or a tag whose versions are below
//! its own. An idempotent request stores its result as a record, which its retries get instead of being
//! executed.

use quorate_primitives::key::FILL_LEASES;

use super::*;
use crate::map::RecordPool;

impl Model {
    pub(super) fn invalidate(&mut self, c: &Invalidate) -> Result<Reply, Rejection> {
        if c.slots.iter().any(|slot| !self.owned.contains(slot)) {
            return Err(Rejection::NotOwner);
        }
        let mut locked = self.locked_entries().into_iter();
        if locked.any(|(key, entry)| c.invalidations.iter().any(|one| covers(one, &key, entry.as_ref()))) {
            return Err(Rejection::Locked);
        }
        self.version += 1;
        let recorded = c.invalidations.iter().map(|one| (c.slots.clone(), one.clone(), self.version));
        self.invalidated.extend(recorded);
        Ok(Reply::Done)
    }

    pub(super) fn import_invalidations(&mut self, c: &ImportInvalidations) -> Result<Reply, Rejection> {
        let recorded = c.invalidations.iter().map(|(one, version)| (c.slots.clone(), one.clone(), *version));
        self.invalidated.extend(recorded);
        Ok(Reply::Done)
    }

    pub(super) fn purge_invalidations(&mut self, c: &PurgeInvalidations) -> Result<Reply, Rejection> {
        // The map remembers only the last invalidation of each prefix or tag. The model keeps all of them,
        // which has the same effect.
        if c.epoch == self.epoch && !self.is_migrating() {
            self.invalidated.retain(|(_, _, version)| *version > c.version);
        }
        Ok(Reply::Done)
    }

    pub(super) fn is_invalidated(&self, key: &Key, entry: &Entry) -> bool {
        self.invalidated.iter().any(|(slots, one, version)| {
            let is_covered =
                slots.contains(key.slot()) && entry.version < *version && covers(one, key, Some(entry));
            is_covered && !self.spares(one.locks(), key)
        })
    }

    /// Rejects a tagged value if one of its tags, or a prefix of its key, was invalidated since the version
    /// at which the client fetched it.
    pub(super) fn check_tags(&self, c: &Set) -> Result<(), Rejection> {
        let Condition::TagsSince(since) = c.condition else { return Ok(()) };
        let tags: Vec<&[u8]> = c.content.tags().into_iter().flat_map(Tags::iter).collect();
        let has_changed = self.invalidated.iter().any(|(slots, one, version)| {
            let is_match = if one.is_prefix() {
                c.key.user_key().starts_with(one.name())
            } else {
                tags.contains(&&one.name()[..])
            };
            let is_own = slots.contains(c.key.slot()) && one.namespace() == c.key.namespace();
            is_own && is_match && *version > 0 && *version >= since
        });
        if has_changed && !tags.is_empty() {
            Err(Rejection::VersionMismatch { current: None })
        } else {
            Ok(())
        }
    }

    /// Models only a part of idempotency, because the generated requests have no fencing token, state no
    /// time at which they stop being valid, and never fill the memory budget for records.
    pub(super) fn idempotent(&mut self, c: &Guarded) -> Result<Reply, Rejection> {
        let request = c.request.as_deref().expect("every generated request has an idempotency key");
        if !self.owned.contains(request.record_key.slot()) {
            return Err(Rejection::NotOwner);
        }
        if let Some(known) = self.records.get(&request.record_key).filter(|known| !self.is_expired(known)) {
            return Ok(request.reply_from(known.value.clone()));
        }

        let result = match self.command(&Command::Branch(c.branch.clone())) {
            Err(Rejection::NotOwner) => return Err(Rejection::NotOwner),
            result => result.unwrap_or_else(Reply::Rejected),
        };
        let is_transient = |reply: &Reply| matches!(reply, Reply::Rejected(why) if why.is_transient());
        if matches!(&result, Reply::Branched { replies, .. } if !replies.is_empty() && replies.iter().all(is_transient))
        {
            return Ok(result);
        }

        self.version += 1;
        let value = request.encode(RecordPool::Budget, self.time_ms, &result);
        let entry = Entry {
            value: value.clone(),
            len: value.len() as u64,
            content: Content::Octets,
            version: self.version,
            expiry_time: Some(self.after(request.terms.ttl_ms)),
            created_ms: self.time_ms,
            modified_ms: self.time_ms,
        };
        self.records.insert(request.record_key.clone(), entry);
        Ok(Reply::Stored(value))
    }
}

/// Returns whether an invalidation covers a key with this entry. It also covers the key's fill lease (a
/// client's right to store it), which is in the namespace with the bit `FILL_LEASES`.
fn covers(one: &Invalidation, key: &Key, entry: Option<&Entry>) -> bool {
    let tags = entry.and_then(|entry| entry.content.tags());
    let is_covered = if one.is_prefix() {
        key.user_key().starts_with(one.name())
    } else {
        tags.is_some_and(|tags| tags.iter().any(|other| other == one.name()))
    };
    one.namespace() == key.namespace() & !FILL_LEASES && is_covered
}
