//! Per-namespace TTL policies: default TTL, maximum TTL and jitter. They are replicated state, so every write
//! command on every replica applies them identically.
//!
//! No policy shortens a [lock](crate::command::AcquireLock), because its owner would not notice.

use std::collections::BTreeMap;

use quorate_primitives::key::{LOCK_PREFIX, NamespaceId};
use quorate_primitives::limits::LOCK_VALUE_BYTES_MAX;
use quorate_primitives::time::GroupTime;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::{KeyLocation, Keyspace, Stamp};
use crate::command::{Expiry, LockValue};

/// The largest [`TtlPolicy::jitter_percent`].
pub const JITTER_PERCENT_MAX: u8 = 50;

/// The TTL policy of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TtlPolicy {
    /// The TTL of keys written without one, in ms. `None` means no default TTL.
    pub default_ms: Option<u64>,
    /// The maximum TTL, in ms. It also applies to keys that would never expire.
    pub max_ms: Option<u64>,
    /// The most that a TTL is randomly shortened, in percent, so that keys written at the same time do not
    /// all expire at once.
    #[serde(deserialize_with = "jitter_percent")]
    pub jitter_percent: u8,
}

fn jitter_percent<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
    let percent = u8::deserialize(deserializer)?;
    if percent > JITTER_PERCENT_MAX {
        return Err(D::Error::custom("TTL jitter percentage out of range"));
    }
    Ok(percent)
}

/// The TTL policies of the namespaces that have one.
pub type TtlPolicies = BTreeMap<NamespaceId, TtlPolicy>;

impl TtlPolicy {
    /// Shortens the TTL pseudo-randomly. The write's version is the seed, so all replicas agree.
    pub(super) fn with_jitter(self, ttl_ms: u64, version: u64) -> u64 {
        let thousandths = mixed(version) % (u64::from(self.jitter_percent) * 10 + 1);
        ttl_ms - (u128::from(ttl_ms) * u128::from(thousandths) / 1000) as u64
    }
}

/// Hashes consecutive numbers (the SplitMix64 finalizer; Steele et al., OOPSLA 2014).
fn mixed(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

impl Keyspace {
    /// Returns the expiry time that a key gets if it is written now. `current` is the stamp (version and
    /// times) of its visible entry. Only a default TTL and a `JitteredMs` are capped and jittered here.
    /// `cap_expiry_time` applies the maximum TTL to the others.
    pub(crate) fn expiry_time(
        &self,
        at: KeyLocation<'_>,
        expiry: Expiry,
        current: Option<Stamp>,
    ) -> Option<GroupTime> {
        let now_ms = self.time_ms();
        let old = current.and_then(|stamp| stamp.expiry_time);
        let expiry = expiry.relative_to(self.wall_ms());
        let Some(policy) = self.ttl_policies().get(&at.key.namespace) else {
            return expiry.expiry_time(now_ms, old);
        };
        let ttl_ms = match expiry {
            Expiry::Default => policy.default_ms.or(policy.max_ms),
            Expiry::Keep if current.is_none() => policy.default_ms.or(policy.max_ms),
            Expiry::JitteredMs(ttl_ms) => Some(ttl_ms),
            Expiry::Never | Expiry::AfterMs(_) | Expiry::AtMs(_) | Expiry::Keep => {
                return expiry.expiry_time(now_ms, old);
            }
        };

        // The write will get the next version, which seeds the jitter.
        let ttl_ms = policy.with_jitter(ttl_ms?.min(policy.max_ms.unwrap_or(u64::MAX)), self.version() + 1);
        Expiry::AfterMs(ttl_ms).expiry_time(now_ms, old)
    }

    /// Returns the maximum TTL of a key's namespace, in ms.
    pub(crate) fn ttl_max_ms(&self, at: KeyLocation<'_>) -> Option<u64> {
        self.ttl_policies().get(&at.key.namespace)?.max_ms
    }

    /// Limits the expiry time of a key that is written with `value` to the maximum TTL of its namespace.
    pub(super) fn cap_expiry_time(
        &self,
        at: KeyLocation<'_>,
        value: &[u8],
        expiry_time: Option<GroupTime>,
    ) -> Option<GroupTime> {
        let Some(max_ms) = self.ttl_max_ms(at) else { return expiry_time };
        let latest = Expiry::AfterMs(max_ms).expiry_time(self.time_ms(), None);

        // The maximum may have been lowered since a lock was acquired. A command that writes the same lock
        // again, such as `EXPIRE` or an import, must not take away the time that its owner was granted.
        let latest = latest.max(self.granted_expiry_time(at, value));
        expiry_time.into_iter().chain(latest).min()
    }

    /// Returns the expiry time of the lock that is stored under a key, if `value` is that same lock.
    fn granted_expiry_time(&self, at: KeyLocation<'_>, value: &[u8]) -> Option<GroupTime> {
        if !at.key.user_key().starts_with(LOCK_PREFIX) || value.len() > LOCK_VALUE_BYTES_MAX {
            return None;
        }

        let found = self.find(at).filter(|found| !found.record.is_collection)?;
        let is_same_lock = LockValue::of(&found).ok()? == LockValue::parse(value).ok()?;
        found.record.stamp.expiry_time.filter(|_| is_same_lock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_is_uniform_and_within_limit() {
        let policy = TtlPolicy { jitter_percent: 20, ..TtlPolicy::default() };
        let ttls: Vec<u64> = (1..=10_000).map(|version| policy.with_jitter(100_000, version)).collect();
        assert_eq!((ttls.iter().min(), ttls.iter().max()), (Some(&80_000), Some(&100_000)));
        let mean = ttls.iter().sum::<u64>() / 10_000;
        assert!((89_500..90_500).contains(&mean), "{mean}");
        assert_eq!((policy.with_jitter(1, 9), TtlPolicy::default().with_jitter(7, 9)), (1, 7));
    }
}
