//! Redis commands in the reference model, the simple reimplementation with which tests compare the map.
//! `64 << 20` is the length of the longest string (`VALUE_BYTES_CEILING`).

use num_bigint::{BigInt, BigUint, Sign};
use quorate_primitives::time::GroupTime;

use super::*;

impl Model {
    pub(super) fn txn(&mut self, c: &Txn) -> Result<Reply, Rejection> {
        c.watched.iter().try_for_each(|(key, condition)| self.current(key, *condition).map(drop))?;
        let replies = c.commands.iter().map(|c| self.command(c).unwrap_or_else(Reply::Rejected));
        Ok(Reply::Many(replies.collect()))
    }

    pub(super) fn branch(&mut self, c: &Branch) -> Result<Reply, Rejection> {
        let succeeded = c.compared.iter().all(|(key, condition)| self.current(key, *condition).is_ok());
        let chosen = if succeeded { &c.then } else { &c.otherwise };
        let before = self.clone();
        let replies: Vec<Reply> =
            chosen.iter().map(|c| self.command(c).unwrap_or_else(Reply::Rejected)).collect();

        let writes = chosen.iter().filter(|c| c.written_keys().count() > 0).count();
        for (position, reply) in replies.iter().enumerate().filter(|_| writes > 1) {
            let Reply::Rejected(rejection) = reply else { continue };
            let changes_ttl = matches!(chosen[position], Command::Touch(_) | Command::Persist(_));
            if !(changes_ttl && *rejection == Rejection::Missing) {
                *self = before;
                let failed = |cause| FailedOperation { is_in_else: !succeeded, position, cause };
                return Err(FailureCause::of(rejection)
                    .map(failed)
                    .map_or(rejection.clone(), Rejection::OperationFailed));
            }
        }
        Ok(Reply::Branched { succeeded, replies })
    }

    pub(super) fn expire(&mut self, c: &Expire) -> Result<Reply, Rejection> {
        let old = self.current(&c.key, Condition::None)?.ok_or(Rejection::Missing)?;
        let new = self.after(c.ttl_ms);
        let allowed = match (c.only, old.expiry_time) {
            (ExpireCondition::Always, _) => true,
            (ExpireCondition::WithoutExpiryTime | ExpireCondition::Sooner, None) => true,
            (
                ExpireCondition::WithExpiryTime
                | ExpireCondition::Later
                | ExpireCondition::SoonerThanExisting,
                None,
            ) => false,
            (ExpireCondition::WithoutExpiryTime, Some(_)) => false,
            (ExpireCondition::WithExpiryTime, Some(_)) => true,
            (ExpireCondition::Later, Some(old)) => new > old,
            (ExpireCondition::Sooner | ExpireCondition::SoonerThanExisting, Some(old)) => new < old,
        };
        match (allowed, c.ttl_ms) {
            (false, _) => Err(Rejection::ConditionNotMet),
            (true, 0) => self.delete(&Delete { key: c.key.clone(), condition: Condition::None }),
            (true, _) => self.expiry_time(&c.key, Condition::None, Some(new)),
        }
    }

    pub(super) fn set_range(&mut self, c: &SetRange) -> Result<Reply, Rejection> {
        let old = self.current_string(&c.key, Condition::None)?.map(decompressed);
        if c.value.is_empty() {
            return Ok(Reply::Length(old.map_or(0, |old| old.value.len() as u64)));
        }
        let mut bytes = old.as_ref().map_or(Vec::new(), |old| old.value.to_vec());
        let offset = if c.offset == SetRange::AT_END { bytes.len() as u64 } else { c.offset };
        if offset.saturating_add(c.value.len() as u64).max(bytes.len() as u64) > c.len_max.min(64 << 20) {
            return Err(Rejection::TooLarge);
        }
        for (byte, at) in c.value.iter().zip(offset as usize..) {
            while bytes.len() <= at {
                bytes.push(0);
            }
            bytes[at] = *byte;
        }
        self.edited(&c.key, old, bytes)
    }

    pub(super) fn set_bit(&mut self, c: &SetBit) -> Result<Reply, Rejection> {
        let old = self.current_string(&c.key, Condition::None)?.map(decompressed);
        let mut bytes = old.as_ref().map_or(Vec::new(), |old| old.value.to_vec());
        let at = c.offset >> 3;
        let mask = 1 << (7 - (c.offset & 7));
        let was = bytes.get(at as usize).map(|byte| byte & mask > 0);
        if was == Some(c.bit) {
            return Ok(Reply::Bit(c.bit));
        }

        // The first term is the index of the last byte of the resulting value.
        if at.max(bytes.len() as u64 - u64::from(was.is_some())) >= c.len_max.min(64 << 20) {
            return Err(Rejection::TooLarge);
        }
        while bytes.len() as u64 <= at {
            bytes.push(0);
        }
        bytes[at as usize] = bytes[at as usize] & !mask | if c.bit { mask } else { 0 };
        self.edited(&c.key, old, bytes)?;
        Ok(Reply::Bit(was.unwrap_or(false)))
    }

    /// Stores the edited bytes of a string. `Model::store` fills in the length and the version. JSON
    /// becomes octets, and so does text that is no longer UTF-8.
    pub(super) fn edited(
        &mut self,
        key: &Key,
        old: Option<Entry>,
        bytes: Vec<u8>,
    ) -> Result<Reply, Rejection> {
        let content = old.as_ref().map_or(Content::Octets, |old| old.content.clone());
        let content = content.map_base(|base| match base {
            Content::Json => Content::Octets,
            Content::Text if String::from_utf8(bytes.clone()).is_err() => Content::Octets,
            other => other,
        });
        let expiry_time = old.as_ref().map_or_else(|| self.default_expiry_time(key), |old| old.expiry_time);
        let created_ms = old.map_or(self.time_ms, |old| old.created_ms);
        let value = bytes.into();
        let modified_ms = self.time_ms;
        self.store(
            key,
            Entry { value, len: 0, content, version: 0, expiry_time, created_ms, modified_ms },
            None,
        )
    }

    /// Adds the numbers as integers of any length, in units of the last decimal of either of them.
    pub(super) fn incr_float(&mut self, c: &IncrFloat) -> Result<Reply, Rejection> {
        let old = self.current_string(&c.key, Condition::None)?.map(decompressed).unwrap_or(Entry {
            value: Bytes::from_static(b"0"),
            len: 1,
            content: Content::Json,
            version: 0,
            expiry_time: self.default_expiry_time(&c.key),
            created_ms: self.time_ms,
            modified_ms: GroupTime::ZERO,
        });
        let numbers = [&old.value, &c.by].map(|text| number(text).ok_or(Rejection::NotAFloat));
        let [(old_units, old_places), (by, by_places)] = [numbers[0].clone()?, numbers[1].clone()?];
        let scale = old_places.max(by_places).max(DECIMALS);
        let sum = old_units * power(scale - old_places) + by * power(scale - by_places);
        let rounded = half_to_even(sum.magnitude(), &power(scale - DECIMALS));

        // At least one digit before the point, and 17 after it.
        let digits = format!("{rounded:018}");
        let (integer, decimals) = digits.split_at(digits.len() - DECIMALS);
        let sign = if sum.sign() == Sign::Minus && rounded != BigUint::ZERO { "-" } else { "" };
        let text = format!("{sign}{integer}.{decimals}");
        let value = Bytes::from(text.trim_end_matches('0').trim_end_matches('.').to_owned());
        self.store(&c.key, Entry { value: value.clone(), modified_ms: self.time_ms, ..old }, Some(value))
    }

    pub(super) fn rename(&mut self, c: &Rename) -> Result<Reply, Rejection> {
        let entry = self.current(&c.from, Condition::None)?.ok_or(Rejection::Missing)?;
        if c.if_absent && self.visible(&c.to).is_some() {
            return Err(Rejection::ConditionNotMet);
        }
        if c.from == c.to {
            let version = entry.version;
            let expiry_time = entry.expiry_time;
            let len = entry.len;
            return Ok(Reply::Written(Written { version, created: false, expiry_time, value: None, len }));
        }
        let written = self.store(&c.to, Entry { modified_ms: self.time_ms, ..entry }, None)?;
        self.remove(&c.from);
        self.version += 1;
        Ok(written)
    }

    pub(super) fn copy(&mut self, c: &Copy) -> Result<Reply, Rejection> {
        let entry = self.current(&c.from, Condition::None)?.ok_or(Rejection::Missing)?;
        let replaced = self.visible(&c.to);
        if c.from == c.to || replaced.is_some() && !c.replace {
            return Err(Rejection::ConditionNotMet);
        }
        let created_ms = replaced.map_or(self.time_ms, |old| old.created_ms);
        let modified_ms = self.time_ms;
        self.store(&c.to, Entry { created_ms, modified_ms, ..entry }, None)
    }

    pub(super) fn flush_command(&mut self, c: &Flush, locks: LockHandling) -> Result<Reply, Rejection> {
        if c.slots.iter().any(|slot| !self.owned.contains(slot)) {
            return Err(Rejection::NotOwner);
        }
        let slots = if c.slots.is_empty() { &self.owned } else { &c.slots }.clone();
        self.flush(c.namespace, &slots, locks)
    }

    pub(super) fn flush(
        &mut self,
        namespace: Option<u16>,
        slots: &SlotSet,
        locks: LockHandling,
    ) -> Result<Reply, Rejection> {
        self.flush_locked(namespace, slots, locks);
        let is_covered = |key: &&Key| {
            slots.contains(key.slot()) && namespace.is_none_or(|namespace| key.namespace() == namespace)
        };
        let all: Vec<Key> =
            self.entries.keys().filter(is_covered).filter(|key| !self.spares(locks, key)).cloned().collect();
        let removed: Vec<&Key> = all.iter().filter(|key| !self.is_locked(key)).collect();
        let removed: Vec<Key> = removed.into_iter().cloned().collect();
        for key in &removed {
            self.remove(key);
        }
        // Each slot remembers the highest version of its removed keys. If the flush covers all keys of a
        // slot, the map does not look for the newest one. It records the group's version before the flush,
        // because no key was newer.
        let left: BTreeSet<u16> = self.entries.keys().filter(|key| !is_covered(key)).map(Key::slot).collect();
        let emptied =
            removed.iter().map(Key::slot).filter(|slot| !left.contains(slot) && !self.has_locks_in(*slot));
        for slot in emptied.collect::<Vec<_>>() {
            self.record_tombstone(slot, self.version);
        }
        self.version += u64::from(!all.is_empty());
        Ok(Reply::Done)
    }
}

/// The number of decimals to which `INCRBYFLOAT` rounds.
const DECIMALS: usize = 17;

/// Parses a decimal number without an exponent. Returns it as an integer, and its number of decimals.
fn number(text: &[u8]) -> Option<(BigInt, usize)> {
    let text = std::str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (integer, decimals) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = [integer, decimals].concat();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let units: BigInt = digits.parse().ok()?;
    Some((if text.starts_with('-') { -units } else { units }, decimals.len()))
}

fn power(scale: usize) -> BigInt {
    BigInt::from(10).pow(scale as u32)
}

fn half_to_even(units: &BigUint, unit: &BigInt) -> BigUint {
    let unit = unit.magnitude();
    let integer = units / unit;
    let twice = units % unit * 2_u8;
    let up = twice > *unit || twice == *unit && &integer % 2_u8 == BigUint::from(1_u8);
    integer + u8::from(up)
}
