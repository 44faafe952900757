//! Limits the attempts with wrong tokens: a leaky bucket for each address. Time comes in as an argument.
//!
//! Only wrong tokens are counted and refused. A right token is accepted from any address at any time, so a
//! client with an old token cannot lock out others behind the same address. Guessing need not be slowed down,
//! because no one can guess 256 bits. The limit bounds the work and the log output that wrong tokens cause.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_common::limits::{AUTH_ADDRESSES_MAX, AUTH_FAILURE_KEPT, AUTH_FAILURES_MAX};

/// The time for which a failure counts, in ms.
const KEPT_MS: u64 = AUTH_FAILURE_KEPT.as_millis() as u64;
/// The network part of an IPv6 address. Providers give one customer a whole network of this size, so it
/// counts as one address.
const IPV6_NETWORK: u128 = !0 << 64;

/// The recent failures of all addresses.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    /// The time at which the last failure of each address will be forgotten, in ms. Holds at most
    /// `AUTH_ADDRESSES_MAX`.
    empty_at_ms: BTreeMap<IpAddr, u64>,
}

impl Limiter {
    /// Notes a failure. If the address has had too many, returns the time in ms after which the next one is
    /// answered again.
    pub(super) fn fail(&mut self, from: IpAddr, now_ms: u64) -> Option<u64> {
        let from = network(from);
        self.make_room(from, now_ms);
        let empty_at = self.empty_at_ms.entry(from).or_insert(now_ms);
        let after = (*empty_at).max(now_ms) + KEPT_MS;
        let full_at = now_ms + AUTH_FAILURES_MAX * KEPT_MS;
        if after > full_at {
            return Some(after - full_at);
        }
        *empty_at = after;
        None
    }

    /// Keeps the number of addresses within its bound. Removes all addresses without failures, and if that is
    /// not enough, the one with the fewest.
    fn make_room(&mut self, from: IpAddr, now_ms: u64) {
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

/// Returns the address under which failures are counted.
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
    fn a_burst_is_answered_then_one_a_second() {
        let mut limiter = Limiter::default();
        for _ in 0..AUTH_FAILURES_MAX {
            assert_eq!(limiter.fail(ip(1), 5_000), None);
        }
        assert_eq!(limiter.fail(ip(1), 5_000), Some(KEPT_MS));
        assert_eq!(limiter.fail(ip(1), 5_400), Some(KEPT_MS - 400), "waiting is not prolonged by asking");
        assert_eq!(limiter.fail(ip(1), 5_000 + KEPT_MS), None);
        assert_eq!(limiter.fail(ip(1), 5_000 + KEPT_MS), Some(KEPT_MS));
        assert_eq!(limiter.fail(ip(2), 5_000), None, "others are not concerned");
    }

    #[test]
    fn a_customer_s_ipv6_addresses_are_one_and_mapped_ipv4_is_ipv4() {
        let mut limiter = Limiter::default();
        let v6 = |low: u16| IpAddr::V6([0x2001, 0xdb8, 1, 2, 0, 0, 0, low].into());
        let answered = (0..100).filter(|low| limiter.fail(v6(*low), 0).is_none()).count();
        assert_eq!(answered as u64, AUTH_FAILURES_MAX);
        assert_eq!(network("::ffff:1.2.3.4".parse().unwrap()), ip(0x0102_0304));
    }

    proptest::proptest! {
        #[test]
        fn addresses_and_answers_are_bounded(calls in proptest::collection::vec((0u32..3, 0u64..3000), 1..400)) {
            let (mut limiter, mut now_ms, mut answered) = (Limiter::default(), 0, [0; 3]);
            for (from, pause_ms) in calls {
                now_ms += pause_ms;
                answered[from as usize] += u64::from(limiter.fail(ip(from), now_ms).is_none());
            }
            let most = AUTH_FAILURES_MAX + now_ms / KEPT_MS;
            proptest::prop_assert!(answered.iter().all(|count| *count <= most), "{answered:?} > {most}");
        }
    }

    #[test]
    fn the_table_is_bounded_and_keeps_those_that_fail_most() {
        let mut limiter = Limiter::default();
        for _ in 0..=AUTH_FAILURES_MAX {
            limiter.fail(ip(0), 0);
        }
        for number in 1..=10_000 {
            limiter.fail(ip(number), 0);
        }
        assert_eq!(limiter.empty_at_ms.len(), AUTH_ADDRESSES_MAX);
        assert!(limiter.fail(ip(0), 0).is_some(), "it is still known");
    }
}
