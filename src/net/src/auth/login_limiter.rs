//! Rate limit on failed authentication attempts: a leaky bucket per client address.
//!
//! Valid tokens are exempt, so a client with a stale token cannot lock out others behind the same address.
//! The limit is not a defence against guessing, which is infeasible with 256 bits; it caps the work and log
//! output that invalid tokens cause.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::limits::{AUTH_ADDRESSES_MAX, AUTH_FAILURE_WINDOW, AUTH_FAILURES_MAX};

/// How long a failed authentication attempt counts towards the limit, in ms.
const FAILURE_WINDOW_MS: u64 = AUTH_FAILURE_WINDOW.as_millis() as u64;
/// The network part of an IPv6 address. Providers give one customer a whole network of this size, so it
/// counts as one address.
const IPV6_NETWORK: u128 = !0 << 64;

/// A rate limiter for failed authentication attempts, per client IP address.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    /// The time at which the last failure of each address will be forgotten, in ms. Holds at most
    /// `AUTH_ADDRESSES_MAX`.
    empty_at_ms: BTreeMap<IpAddr, u64>,
}

impl Limiter {
    /// Records a failure. If the address is over its limit, returns the ms until its next attempt is allowed.
    pub(super) fn record_failure(&mut self, from: IpAddr, now_ms: u64) -> Option<u64> {
        let from = network(from);
        self.evict_if_full(from, now_ms);
        let empty_at = self.empty_at_ms.entry(from).or_insert(now_ms);
        let after = (*empty_at).max(now_ms) + FAILURE_WINDOW_MS;
        let full_at = now_ms + AUTH_FAILURES_MAX * FAILURE_WINDOW_MS;
        if after > full_at {
            return Some(after - full_at);
        }
        *empty_at = after;
        None
    }

    /// Keeps the table within `AUTH_ADDRESSES_MAX`: evicts all addresses with an empty bucket, then, if
    /// necessary, the one with the fewest failures.
    fn evict_if_full(&mut self, from: IpAddr, now_ms: u64) {
        if self.empty_at_ms.len() < AUTH_ADDRESSES_MAX || self.empty_at_ms.contains_key(&from) {
            return;
        }
        self.empty_at_ms.retain(|_, empty_at| *empty_at > now_ms);
        if self.empty_at_ms.len() >= AUTH_ADDRESSES_MAX {
            let fewest = self.empty_at_ms.iter().min_by_key(|(_, empty_at)| **empty_at).map(|(ip, _)| *ip);
            fewest.map(|ip| self.empty_at_ms.remove(&ip));
        }
    }
}

fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) & IPV6_NETWORK).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(number: u32) -> IpAddr {
        IpAddr::V4(number.into())
    }

    #[test]
    fn allows_a_burst_then_one_attempt_per_second() {
        let mut limiter = Limiter::default();
        for _ in 0..AUTH_FAILURES_MAX {
            assert_eq!(limiter.record_failure(ip(1), 5_000), None);
        }
        assert_eq!(limiter.record_failure(ip(1), 5_000), Some(FAILURE_WINDOW_MS));
        assert_eq!(
            limiter.record_failure(ip(1), 5_400),
            Some(FAILURE_WINDOW_MS - 400),
            "rejected attempts must not extend the wait"
        );
        assert_eq!(limiter.record_failure(ip(1), 5_000 + FAILURE_WINDOW_MS), None);
        assert_eq!(limiter.record_failure(ip(1), 5_000 + FAILURE_WINDOW_MS), Some(FAILURE_WINDOW_MS));
        assert_eq!(limiter.record_failure(ip(2), 5_000), None, "other addresses are unaffected");
    }

    #[test]
    fn groups_ipv6_by_network_and_unmaps_ipv4() {
        let mut limiter = Limiter::default();
        let v6 = |low: u16| IpAddr::V6([0x2001, 0xdb8, 1, 2, 0, 0, 0, low].into());
        let allowed = (0..100).filter(|low| limiter.record_failure(v6(*low), 0).is_none()).count();
        assert_eq!(allowed as u64, AUTH_FAILURES_MAX);
        assert_eq!(network("::ffff:1.2.3.4".parse().unwrap()), ip(0x0102_0304));
    }

    proptest::proptest! {
        #[test]
        fn allowed_attempts_stay_within_limit(calls in proptest::collection::vec((0u32..3, 0u64..3000), 1..400)) {
            let (mut limiter, mut now_ms, mut allowed) = (Limiter::default(), 0, [0; 3]);
            for (from, pause_ms) in calls {
                now_ms += pause_ms;
                allowed[from as usize] += u64::from(limiter.record_failure(ip(from), now_ms).is_none());
            }
            let most = AUTH_FAILURES_MAX + now_ms / FAILURE_WINDOW_MS;
            proptest::prop_assert!(allowed.iter().all(|count| *count <= most), "{allowed:?} > {most}");
        }
    }

    #[test]
    fn full_table_keeps_addresses_with_most_failures() {
        let mut limiter = Limiter::default();
        for _ in 0..=AUTH_FAILURES_MAX {
            limiter.record_failure(ip(0), 0);
        }
        for number in 1..=10_000 {
            limiter.record_failure(ip(number), 0);
        }
        assert_eq!(limiter.empty_at_ms.len(), AUTH_ADDRESSES_MAX);
        assert!(limiter.record_failure(ip(0), 0).is_some(), "the address must not have been evicted");
    }
}
