//! Rate limit on failed authentication attempts: a leaky bucket per client address.
//!
//! An address that overflows its bucket is locked out for a while. All its passwords are then refused, even
//! correct ones, because a different reply would show a guesser that it has found the password. A repeated
//! wrong password does not count: it reveals nothing new to a guesser, and it is what a client with an
//! outdated configuration sends.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use quorate_primitives::time::BootTime;

use crate::limits::{
    AUTH_ADDRESSES_MAX, AUTH_FAILURE_WINDOW, AUTH_FAILURES_MAX, AUTH_LOCKOUT, AUTH_REMEMBERED_MAX,
};
use crate::password::Digest;

/// The time that one failed authentication attempt takes to leak out of a bucket, in ms. They leak one
/// after the other.
const FAILURE_WINDOW_MS: u64 = AUTH_FAILURE_WINDOW.as_millis() as u64;
/// The network part of an IPv6 address. Providers give one customer a whole network of this size, so it
/// counts as one address.
const IPV6_NETWORK: u128 = !0 << 64;

/// A rate limiter for failed authentication attempts, per client IP address.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    /// Holds at most `AUTH_ADDRESSES_MAX`.
    buckets: BTreeMap<IpAddr, Bucket>,
}

#[derive(Debug, Default)]
struct Bucket {
    /// The time at which the last failure will be forgotten.
    empty_at_ms: BootTime,
    locked_until_ms: BootTime,
    /// The hashes of the latest wrong credentials, oldest first.
    wrong: VecDeque<Digest>,
}

impl Limiter {
    /// Returns the ms until the address may try again, if it is locked out.
    pub(super) fn lockout_ms(&self, from: IpAddr, now_ms: BootTime) -> Option<u64> {
        let bucket = self.buckets.get(&network(from))?;
        Some(bucket.locked_until_ms.ms_since(now_ms)).filter(|left_ms| *left_ms > 0)
    }

    /// Counts a failure, unless the address has recently sent the same `credentials`.
    pub(super) fn record_failure(&mut self, from: IpAddr, credentials: Digest, now_ms: BootTime) {
        let from = network(from);
        self.evict_if_full(from, now_ms);
        let bucket = self.buckets.entry(from).or_default();
        if bucket.wrong.contains(&credentials) {
            return;
        }
        if bucket.wrong.len() == AUTH_REMEMBERED_MAX {
            bucket.wrong.pop_front();
        }
        bucket.wrong.push_back(credentials);
        bucket.empty_at_ms = bucket.empty_at_ms.max(now_ms).plus_ms(FAILURE_WINDOW_MS);

        // More than this remains only if the bucket has `AUTH_FAILURES_MAX` failures, one perhaps partly
        // leaked.
        if bucket.empty_at_ms.ms_since(now_ms) > (AUTH_FAILURES_MAX - 1) * FAILURE_WINDOW_MS {
            bucket.locked_until_ms = now_ms.plus_ms(AUTH_LOCKOUT.as_millis() as u64);
        }
    }

    /// Keeps the table within `AUTH_ADDRESSES_MAX`: evicts all addresses with an empty bucket, then, if
    /// necessary, the one with the fewest failures.
    fn evict_if_full(&mut self, from: IpAddr, now_ms: BootTime) {
        if self.buckets.len() < AUTH_ADDRESSES_MAX || self.buckets.contains_key(&from) {
            return;
        }
        self.buckets.retain(|_, bucket| bucket.empty_at_ms > now_ms);
        if self.buckets.len() >= AUTH_ADDRESSES_MAX {
            let fewest = self.buckets.iter().min_by_key(|(_, bucket)| bucket.empty_at_ms).map(|(ip, _)| *ip);
            fewest.map(|ip| self.buckets.remove(&ip));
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
    use std::net::Ipv4Addr;

    use super::*;

    /// Records failed attempts at time 0. Their passwords differ, because a repeated one does not count.
    fn fail(limiter: &mut Limiter, from: &str, times: u64) {
        for guess in 0..times {
            limiter.record_failure(
                from.parse().unwrap(),
                Digest::of(format!("{from}{guess}").as_bytes()),
                BootTime::ZERO,
            );
        }
    }

    #[test]
    fn burst_locks_out_its_network_for_a_while() {
        let mut limiter = Limiter::default();
        let lockout =
            |limiter: &Limiter, from: &str, now_ms| limiter.lockout_ms(from.parse().unwrap(), now_ms);

        // The addresses of an IPv6 /64 network count as one. A lockout lasts 10 s.
        fail(&mut limiter, "2001:db8::1", AUTH_FAILURES_MAX - 1);
        assert_eq!(lockout(&limiter, "2001:db8::1", BootTime::ZERO), None);
        fail(&mut limiter, "2001:db8::2", 1);
        assert_eq!(lockout(&limiter, "2001:db8::3", BootTime::from_ms(1)), Some(9_999));
        assert_eq!(lockout(&limiter, "2001:db8::3", BootTime::from_ms(10_000)), None);
        assert_eq!(lockout(&limiter, "2001:db8:0:1::1", BootTime::ZERO), None);

        // An IPv4-mapped address counts as that single IPv4 address.
        fail(&mut limiter, "::ffff:10.0.0.1", AUTH_FAILURES_MAX);
        assert!(
            lockout(&limiter, "10.0.0.1", BootTime::ZERO).is_some()
                && lockout(&limiter, "10.0.0.2", BootTime::ZERO).is_none()
        );
    }

    #[test]
    fn other_addresses_cannot_end_a_lockout() {
        let mut limiter = Limiter::default();
        fail(&mut limiter, "10.0.0.1", AUTH_FAILURES_MAX);

        // These addresses overflow the table, which must evict them rather than the one that is locked out.
        for number in 0..AUTH_ADDRESSES_MAX as u32 + 10 {
            limiter.record_failure(Ipv4Addr::from(number).into(), Digest::of(b"guess"), BootTime::ZERO);
        }
        assert_eq!(limiter.buckets.len(), AUTH_ADDRESSES_MAX);
        assert!(limiter.lockout_ms("10.0.0.1".parse().unwrap(), BootTime::ZERO).is_some());
    }
}
