//! How long keys live, as far as their namespaces decide. The settings are part of the replicated state, so every
//! command that writes a key obeys them, and all replicas alike.

use std::collections::BTreeMap;

use super::{At, Stamp, TtlMap};
use quorate_base::codec::{DecodeError, Decoder, put_option, put_varint};
use crate::command::Expiry;
use quorate_base::key::NamespaceId;

/// The largest [`Lifetimes::jitter_percent`].
pub const JITTER_PERCENT_MAX: u8 = 50;

/// How long the keys of a namespace live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lifetimes {
    /// The time to live of keys that are written without one, ms. If it is `None`, they never expire.
    pub default_ms: Option<u64>,
    /// The longest time to live, ms. A key that would live longer, or for ever, gets this one.
    pub max_ms: Option<u64>,
    /// By how much a time to live may be shortened at random, in percent. So keys that are written together do not
    /// expire together.
    pub jitter_percent: u8,
}

/// The lifetimes of the namespaces that have any.
pub type LifetimeTable = BTreeMap<NamespaceId, Lifetimes>;

impl Lifetimes {
    /// Returns a time to live that is shortened at random. The version of the write is what is drawn, so all replicas
    /// draw the same.
    pub(super) fn shortened(self, ttl_ms: u64, version: u64) -> u64 {
        let thousandths = mixed(version) % (u64::from(self.jitter_percent) * 10 + 1);
        ttl_ms - (u128::from(ttl_ms) * u128::from(thousandths) / 1000) as u64
    }
}

/// Spreads numbers that follow each other (the finalizer of SplitMix64; Steele et al., OOPSLA 2014).
fn mixed(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

impl TtlMap {
    /// Returns the lifetimes that hold now.
    pub fn lifetimes(&self) -> &LifetimeTable {
        &self.state.head.lifetimes
    }

    /// Replaces the lifetimes of all namespaces. Keys that are there keep their deadlines until they are written.
    pub(crate) fn set_lifetimes(&mut self, lifetimes: LifetimeTable) {
        self.state.head.lifetimes = lifetimes;
    }

    /// Returns the deadline that a key gets if it is written now. `current` is the stamp of its visible entry.
    pub(crate) fn deadline(&self, at: At<'_>, expiry: Expiry, current: Option<Stamp>) -> Option<u64> {
        let (now_ms, old) = (self.time_ms(), current.and_then(|stamp| stamp.deadline));
        let Some(own) = self.state.head.lifetimes.get(&at.key.namespace) else {
            return expiry.deadline(now_ms, old);
        };
        let ttl_ms = match expiry {
            Expiry::Default => own.default_ms.or(own.max_ms),
            Expiry::Keep if current.is_none() => own.default_ms.or(own.max_ms),
            Expiry::AboutMs(ttl_ms) => Some(ttl_ms),
            Expiry::Never | Expiry::AfterMs(_) | Expiry::Keep => return expiry.deadline(now_ms, old),
        };
        let ttl_ms = own.shortened(ttl_ms?.min(own.max_ms.unwrap_or(u64::MAX)), self.version() + 1);
        Expiry::AfterMs(ttl_ms).deadline(now_ms, old)
    }

    /// Returns the deadline, or an earlier one if the key would live longer than it may.
    pub(super) fn bounded(&self, at: At<'_>, deadline: Option<u64>) -> Option<u64> {
        let max_ms = self.state.head.lifetimes.get(&at.key.namespace).and_then(|own| own.max_ms);
        let latest = max_ms.and_then(|ms| Expiry::AfterMs(ms).deadline(self.time_ms(), None));
        deadline.into_iter().chain(latest).min()
    }
}

/// Appends lifetimes.
pub(crate) fn put_lifetimes(out: &mut Vec<u8>, lifetimes: &LifetimeTable) {
    put_varint(out, lifetimes.len() as u64);
    for (namespace, Lifetimes { default_ms, max_ms, jitter_percent }) in lifetimes {
        put_varint(out, (*namespace).into());
        [default_ms, max_ms].into_iter().for_each(|ms| put_option(out, *ms, put_varint));
        out.push(*jitter_percent);
    }
}

/// Reads what [`put_lifetimes`] wrote.
pub(crate) fn lifetimes(input: &mut Decoder) -> Result<LifetimeTable, DecodeError> {
    let one = |input: &mut Decoder| {
        let namespace = input.varint()?.try_into().map_err(|_| DecodeError::Invalid("namespace"))?;
        let (default_ms, max_ms) = (input.option(Decoder::varint)?, input.option(Decoder::varint)?);
        let jitter_percent = input.u8()?;
        if jitter_percent > JITTER_PERCENT_MAX {
            return Err(DecodeError::Invalid("jitter"));
        }
        Ok((namespace, Lifetimes { default_ms, max_ms, jitter_percent }))
    };
    (0..input.count()?).map(|_| one(input)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_shortens_evenly_and_by_no_more_than_it_may() {
        let own = Lifetimes { jitter_percent: 20, ..Lifetimes::default() };
        let drawn: Vec<u64> = (1..=10_000).map(|version| own.shortened(100_000, version)).collect();
        assert_eq!((drawn.iter().min(), drawn.iter().max()), (Some(&80_000), Some(&100_000)));
        let mean = drawn.iter().sum::<u64>() / 10_000;
        assert!((89_500..90_500).contains(&mean), "{mean}");
        assert_eq!((own.shortened(1, 9), Lifetimes::default().shortened(7, 9)), (1, 7));
    }
}
