//! Invalidations, and answers to requests that come again, in the model.

use super::*;
use quorate_base::codec::Decoder;
use quorate_base::key::FILL_TURNS;
use quorate_base::limits::ANSWERS_KEPT_MS;

impl Model {
    pub(super) fn invalidate(&mut self, c: &Invalidate) -> Result<Reply, Rejection> {
        if c.slots.iter().any(|slot| !self.owned.contains(slot)) {
            return Err(Rejection::NotOwner);
        }
        let mut held = self.held().into_iter();
        if held.any(|(key, entry)| c.all.iter().any(|one| covers(one, &key, entry.as_ref()))) {
            return Err(Rejection::Held);
        }
        self.version += 1;
        let noted = c.all.iter().map(|one| (c.slots.clone(), one.clone(), self.version));
        self.invalidated.extend(noted);
        Ok(Reply::Done)
    }

    pub(super) fn keep_invalidated(&mut self, c: &KeepInvalidated) -> Result<Reply, Rejection> {
        let noted = c.all.iter().map(|(one, version)| (c.slots.clone(), one.clone(), *version));
        self.invalidated.extend(noted);
        Ok(Reply::Done)
    }

    pub(super) fn forget_invalidated(&mut self, c: &ForgetInvalidated) -> Result<Reply, Rejection> {
        // Of several invalidations of the same kind only the last is remembered.
        if c.epoch == self.epoch && !self.moves_slots() {
            self.invalidated.retain(|(_, _, version)| *version > c.version);
        }
        Ok(Reply::Done)
    }

    pub(super) fn is_invalidated(&self, key: &Key, entry: &Entry) -> bool {
        self.invalidated.iter().any(|(slots, one, version)| {
            slots.contains(key.slot()) && entry.version < *version && covers(one, key, Some(entry))
        })
    }

    pub(super) fn check_tags(&self, c: &Set) -> Result<(), Rejection> {
        let Condition::TagsSince(since) = c.condition else { return Ok(()) };
        let tags: Vec<&[u8]> = c.content.tags().into_iter().flat_map(Tags::iter).collect();
        let has_changed = self.invalidated.iter().any(|(slots, one, version)| {
            let is_own = matches!(one, Invalidation::Tag(of, tag) if *of == c.key.namespace() && tags.contains(&&tag[..]));
            let is_above = matches!(one, Invalidation::Prefix(of, prefix)
                if *of == c.key.namespace() && c.key.user_key().starts_with(prefix));
            slots.contains(c.key.slot()) && *version > 0 && *version >= since && (is_own || is_above)
        });
        if has_changed && !tags.is_empty() {
            Err(Rejection::VersionMismatch { current: None })
        } else {
            Ok(())
        }
    }

    pub(super) fn once(&mut self, c: &Once) -> Result<Reply, Rejection> {
        if !self.owned.contains(c.answer.slot()) {
            return Err(Rejection::NotOwner);
        }
        if let Some(known) = self.visible(&c.answer) {
            let mut kept = Decoder::new(known.value.clone());
            let request = u128::from(kept.u64().unwrap()) << 64 | u128::from(kept.u64().unwrap());
            let answer = reply(&mut kept).unwrap().shifted(known.modified_ms as i64);
            return if request == c.request { Ok(answer) } else { Err(Rejection::Reused) };
        }
        let answer = self.command(&Command::Branch(c.branch.clone()))?;
        let Reply::Branched { replies, .. } = &answer else { panic!("{answer:?}") };
        if replies.iter().any(|reply| !matches!(reply, Reply::Rejected(_))) {
            let mut value =
                [((c.request >> 64) as u64).to_le_bytes(), (c.request as u64).to_le_bytes()].concat();
            put_reply(&mut value, &answer.clone().shifted(-(self.time_ms as i64)));
            let (created_ms, deadline) = (self.time_ms, Some(self.after(ANSWERS_KEPT_MS)));
            let (value, content, modified_ms) = (value.into(), Content::Octets, created_ms);
            let entry = Entry { value, len: 0, content, version: 0, deadline, created_ms, modified_ms };
            self.store(&c.answer, entry, None)?;
        }
        Ok(answer)
    }
}

/// Returns whether an invalidation is about a key with this entry.
fn covers(one: &Invalidation, key: &Key, entry: Option<&Entry>) -> bool {
    let tags = entry.and_then(|entry| entry.content.tags());
    let is_covered = match one {
        Invalidation::Prefix(_, prefix) => key.user_key().starts_with(prefix),
        Invalidation::Tag(_, tag) => tags.is_some_and(|tags| tags.iter().any(|own| own == tag)),
    };
    one.namespace() == key.namespace() & !FILL_TURNS && is_covered
}
