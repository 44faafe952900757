//! The workload kinds, their names, and weighted mixes of them.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use quorate_checker::hash_field;
use rand::RngExt;
use rand::rngs::StdRng;
use serde::Serialize;

/// A kind of workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Reads, sets, deletes and compare-and-sets on keys shared by all clients.
    Register,
    /// Chains of compare-and-sets by version on a few hot keys.
    Cas,
    /// Increments and decrements. Each response reports the new value.
    Counter,
    /// Unique elements added once each, one key for each element.
    Set,
    /// Unique elements appended to lists.
    Append,
    /// Short TTLs: keys are read around their expiry time, extended, made persistent and overwritten.
    Ttl,
    /// Locks with a TTL: acquired if absent, and renewed and released by version.
    Lease,
    /// Several keys in one request, with each operation checked separately.
    Batch,
    /// Synchronised bursts from all clients, mixing huge and small values.
    Bursts,
    /// Like `ttl`, on the fields of a hash. It needs the Redis protocol.
    Field,
}

impl Kind {
    /// The prefix of this kind's keys.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Register => "key",
            Self::Cas => "cas",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Append => "append",
            Self::Ttl => "ttl",
            Self::Lease => "lease",
            Self::Batch => "batch",
            Self::Bursts => "bursts",
            Self::Field => hash_field::PREFIX,
        }
    }

    /// The kind that a key belongs to, by its prefix before the first `-`.
    pub fn of(key: &str) -> Option<Self> {
        let prefix = key.split('-').next()?;
        Self::value_variants().iter().copied().find(|kind| kind.prefix() == prefix)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}

/// An error from parsing a workload mix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MixError {
    /// No such kind.
    #[error("no such workload: {0:?}")]
    Unknown(String),
    /// A weight is not a positive integer.
    #[error("invalid weight in {0:?}: expected a positive integer")]
    Weight(String),
    /// A kind is listed twice.
    #[error("workload {0} is listed twice")]
    Duplicate(Kind),
}

/// Workload kinds with their relative weights. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mix(Vec<(Kind, u32)>);

impl Mix {
    /// Every kind that the HTTP API supports, equally often.
    pub fn all() -> Self {
        Self::matching(|kind| kind != Kind::Field)
    }

    /// The kinds that match, equally often. Falls back to registers if none does.
    pub(super) fn matching(predicate: impl Fn(Kind) -> bool) -> Self {
        let kinds = Kind::value_variants().iter().filter(|kind| predicate(**kind));
        let kinds: Vec<_> = kinds.map(|kind| (*kind, 1)).collect();
        if kinds.is_empty() { Self::default() } else { Self(kinds) }
    }

    /// The kinds in the mix.
    pub fn kinds(&self) -> impl Iterator<Item = Kind> {
        self.0.iter().map(|(kind, _)| *kind)
    }

    /// Samples a kind by weight and returns its index in the mix.
    pub(super) fn sample(&self, random: &mut StdRng) -> usize {
        let total: u32 = self.0.iter().map(|(_, weight)| weight).sum();
        let mut left = random.random_range(0..total.max(1));
        for (index, (_, weight)) in self.0.iter().enumerate() {
            match left.checked_sub(*weight) {
                Some(rest) => left = rest,
                None => return index,
            }
        }
        0
    }
}

impl Default for Mix {
    /// Only registers.
    fn default() -> Self {
        Self(vec![(Kind::Register, 1)])
    }
}

/// Parses `all`, or names with optional weights (default 1), such as `register,ttl=3`.
impl FromStr for Mix {
    type Err = MixError;

    fn from_str(text: &str) -> Result<Self, MixError> {
        if text == "all" {
            return Ok(Self::all());
        }
        let mut kinds: Vec<(Kind, u32)> = Vec::new();
        for item in text.split(',') {
            let (name, weight) = item.split_once('=').unwrap_or((item, "1"));
            let kind = Kind::from_str(name, false).map_err(|_| MixError::Unknown(name.to_owned()))?;
            let weight = weight.parse::<u16>().ok().filter(|weight| *weight > 0);
            let weight = weight.ok_or_else(|| MixError::Weight(item.to_owned()))?;
            if kinds.iter().any(|(known, _)| *known == kind) {
                return Err(MixError::Duplicate(kind));
            }
            kinds.push((kind, weight.into()));
        }
        Ok(Self(kinds))
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items: Vec<String> = self
            .0
            .iter()
            .map(|(kind, weight)| if *weight == 1 { kind.to_string() } else { format!("{kind}={weight}") })
            .collect();
        f.write_str(&items.join(","))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn mix_round_trips_through_text() {
        for text in ["register", "register,ttl=3", "set=2,append,lease"] {
            assert_eq!(text.parse::<Mix>().unwrap().to_string(), text);
        }
        assert_eq!("all".parse(), Ok(Mix::all()));
        assert_eq!(Mix::all().kinds().count(), 9);
        assert_eq!("nothing".parse::<Mix>(), Err(MixError::Unknown("nothing".into())));
        assert_eq!("".parse::<Mix>(), Err(MixError::Unknown(String::new())));
        assert_eq!("ttl=0".parse::<Mix>(), Err(MixError::Weight("ttl=0".into())));
        assert_eq!("ttl,ttl=2".parse::<Mix>(), Err(MixError::Duplicate(Kind::Ttl)));
    }

    #[test]
    fn kinds_are_sampled_by_weight() {
        let mix: Mix = "register,ttl=3".parse().unwrap();
        let mut random = StdRng::seed_from_u64(1);

        // A sample is an index into the mix, so the sum counts how often `ttl` was chosen.
        let sampled: usize = (0..4000).map(|_| mix.sample(&mut random)).sum();
        assert!((2800..3200).contains(&sampled), "{sampled} of 4000");
    }

    #[test]
    fn kind_is_recognised_by_key_prefix() {
        for kind in Kind::value_variants() {
            assert_eq!(Kind::of(&format!("{}-3.1", kind.prefix())), Some(*kind));
        }
        assert_eq!(Kind::of("other"), None);
    }
}
