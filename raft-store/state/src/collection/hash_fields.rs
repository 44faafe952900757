//! The hash data structure: fields with values, and the expiry times of those that expire.
//!
//! Field expiry times are in ms, on the same clock as the expiry time of the entry that contains the hash. In
//! a group's map that is group time, and in a backup or an RDB file it is Unix time. In a
//! [`Set`](crate::command::Set) command they are TTLs.

use std::ops::Deref;

use quorate_primitives::codec::{DecodeError, Decoder, put_u64};
use quorate_primitives::limits::EXPIRY_TIME_MS_MAX;
use quorate_primitives::time::GroupTime;

use super::{Collection, Dict, PagedList, SortedSet};

/// A hash. It dereferences to its fields, including those whose expiry time has passed but that are not
/// removed yet. Clones share their pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hash {
    pub(super) fields: Dict,
    /// `None` if no field has an expiry time.
    pub(super) expiry_times: Option<Box<ExpiryTimes>>,
}

/// The fields that have an expiry time, as a sorted set in which the earliest comes first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ExpiryTimes {
    /// A field's expiry time is its score in `scored` plus `origin_ms`. Converting all times to another
    /// clock changes only this number, and so takes constant time.
    origin_ms: i64,
    pub(super) scored: SortedSet,
}

impl ExpiryTimes {
    fn expiry_time_of(&self, score: f64) -> GroupTime {
        GroupTime::from_ms(
            (score as i64).saturating_add(self.origin_ms).clamp(0, EXPIRY_TIME_MS_MAX.as_ms() as i64) as u64,
        )
    }

    pub(super) fn encode_header(&self, out: &mut Vec<u8>) {
        put_u64(out, self.origin_ms.cast_unsigned());
        out.push(u8::from(self.scored.scores.is_some()));
    }
}

impl Deref for Hash {
    type Target = Dict;

    fn deref(&self) -> &Dict {
        &self.fields
    }
}

impl From<Dict> for Hash {
    fn from(fields: Dict) -> Self {
        Self { fields, expiry_times: None }
    }
}

impl Hash {
    /// Sets a field and removes its expiry time. Returns whether the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.persist(field);
        self.fields.insert(field, value)
    }

    /// Does the same as [`Self::insert`] for each pair. Returns the number of new fields.
    pub fn insert_all<T: AsRef<[u8]>>(&mut self, pairs: &[[T; 2]]) -> usize {
        for [field, _] in pairs {
            self.persist(field.as_ref());
        }
        self.fields.insert_all(pairs)
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        self.remove_all(&[field]) > 0
    }

    /// Removes fields. Returns how many existed.
    pub(super) fn remove_all<T: AsRef<[u8]>>(&mut self, fields: &[T]) -> usize {
        for field in fields {
            self.persist(field.as_ref());
        }
        self.fields.remove_all(fields)
    }

    /// Returns the expiry time of a field, if it has one.
    pub fn expiry_time(&self, field: &[u8]) -> Option<GroupTime> {
        let expiry_times = self.expiry_times.as_ref()?;
        expiry_times.scored.score(field).map(|score| expiry_times.expiry_time_of(score))
    }

    /// Returns the earliest expiry time of any field.
    pub fn next_expiry_time(&self) -> Option<GroupTime> {
        let expiry_times = self.expiry_times.as_ref()?;
        expiry_times.scored.iter().next().map(|(score, _)| expiry_times.expiry_time_of(score))
    }

    /// Sets the expiry time of a field. Returns `false`, and does nothing, if the field does not exist.
    pub fn set_expiry_time(&mut self, field: &[u8], expiry_time_ms: GroupTime) -> bool {
        if !self.fields.contains(field) {
            return false;
        }
        let expiry_times = self.expiry_times.get_or_insert_default();
        let score =
            (expiry_time_ms.min(EXPIRY_TIME_MS_MAX).as_ms() as i64).saturating_sub(expiry_times.origin_ms);
        expiry_times.scored.insert(field, score as f64);
        true
    }

    /// Removes the expiry time of a field. Returns whether it had one.
    pub fn persist(&mut self, field: &[u8]) -> bool {
        let Some(expiry_times) = &mut self.expiry_times else { return false };
        let had_expiry_time = expiry_times.scored.score(field).is_some() && expiry_times.scored.remove(field);
        self.expiry_times.take_if(|expiry_times| expiry_times.scored.is_empty());
        had_expiry_time
    }

    /// Moves all expiry times by `by_ms`, in constant time.
    pub(super) fn shift_expiry_times(&mut self, by_ms: i64) {
        if let Some(expiry_times) = &mut self.expiry_times {
            expiry_times.origin_ms = expiry_times.origin_ms.saturating_add(by_ms);
        }
    }

    /// Returns the number of fields whose expiry time is at or before `now_ms`.
    pub(crate) fn count_expired(&self, now_ms: GroupTime) -> usize {
        let Some(expiry_times) = &self.expiry_times else { return 0 };
        expiry_times.scored.count_before(|(score, _)| expiry_times.expiry_time_of(score) <= now_ms)
    }

    /// Removes up to `max` fields whose expiry time is at or before `now_ms`, the earliest first. Returns
    /// their number.
    pub fn remove_expired(&mut self, now_ms: GroupTime, max: usize) -> usize {
        let count = self.count_expired(now_ms).min(max);
        let Some(expiry_times) = self.expiry_times.as_mut().filter(|_| count > 0) else { return 0 };
        let expired: Vec<&[u8]> = expiry_times.scored.iter().take(count).map(|(_, field)| field).collect();
        self.fields.remove_all(&expired);
        expiry_times.scored.remove_ranks(0..count);
        self.expiry_times.take_if(|expiry_times| expiry_times.scored.is_empty());
        count
    }

    /// Decodes a hash with expiry times, after its type tag.
    pub(super) fn decode_with_expiry_times(
        input: &mut Decoder,
        is_hashed: bool,
    ) -> Result<Self, DecodeError> {
        let origin_ms = input.u64()?.cast_signed();
        let has_scores = input.bool()?;
        let fields = Dict { items: PagedList::decode(input)?, is_hashed };
        let order = PagedList::decode(input)?;
        let scores =
            if has_scores { Some(Dict { items: PagedList::decode(input)?, is_hashed: true }) } else { None };
        let expiry_times = ExpiryTimes { origin_ms, scored: SortedSet { order, scores } };
        Ok(Self { fields, expiry_times: Some(Box::new(expiry_times)) })
    }

    /// Validates one of the lists that store the expiry times, from index `start` on. `list` is its index
    /// in [`Collection::parts`], where index 0 is the fields themselves.
    pub(super) fn are_expiry_times_valid_from(&self, list: usize, start: usize) -> bool {
        let Some(expiry_times) = &self.expiry_times else { return false };
        let scored = &expiry_times.scored;
        match &scored.scores {
            // List 1 is the score dictionary if there is one. The last list is the fields in the order of
            // their expiry times.
            Some(scores) if list == 1 => scores.is_valid_from(start),
            _ => {
                scored.is_valid_from(start)
                    && scored.iter_from(start).all(|(_, field)| self.fields.contains(field))
            }
        }
    }
}

impl Collection {
    /// Returns the earliest field expiry time, if this is a hash that has any.
    pub fn field_expiry_time(&self) -> Option<GroupTime> {
        if let Self::Hash(hash) = self { hash.next_expiry_time() } else { None }
    }

    /// Converts the field expiry times of a hash to a clock that is ahead by `by_ms`, in constant time.
    pub fn shift_field_expiry_times(&mut self, by_ms: i64) {
        if let Self::Hash(hash) = self {
            hash.shift_expiry_times(by_ms);
        }
    }
}
