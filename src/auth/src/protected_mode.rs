//! Protected mode: the addresses from which a client may be the user `default` while it needs no password.
//!
//! A container's clients are on other machines as far as it can tell, so Redis's rule, which accepts only
//! loopback, is too strict there. The mode `private` accepts the networks that the Internet cannot reach,
//! and the machine's own subnets, because a container network may have public addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nix::sys::socket::SockaddrStorage;
use parking_lot::Mutex;
use quorate_config::ProtectedMode;
use quorate_primitives::time::BootTime;

use crate::caller::Denied;
use crate::limits::OWN_SUBNETS_AGE_MAX;
use crate::metrics::GuardedProtocol;

/// The ranges that are not routed on the Internet, and from which local networks take their addresses. Every
/// other address counts as public, including the unspecified one, which stands for an unknown client.
const PRIVATE: [Subnet; 13] = [
    Subnet::v4([127, 0, 0, 0], 8),
    // RFC 1918.
    Subnet::v4([10, 0, 0, 0], 8),
    Subnet::v4([172, 16, 0, 0], 12),
    Subnet::v4([192, 168, 0, 0], 16),
    // Shared address space (RFC 6598), and link-local addresses.
    Subnet::v4([100, 64, 0, 0], 10),
    Subnet::v4([169, 254, 0, 0], 16),
    // Reserved for protocols, for benchmarks and for the future. Container networks use them too.
    Subnet::v4([192, 0, 0, 0], 24),
    Subnet::v4([198, 18, 0, 0], 15),
    Subnet::v4([240, 0, 0, 0], 4),
    Subnet { address: IpAddr::V6(Ipv6Addr::LOCALHOST), prefix_bits: 128 },
    // Unique local, link-local and site-local addresses.
    Subnet::v6(0xfc00, 7),
    Subnet::v6(0xfe80, 10),
    Subnet::v6(0xfec0, 10),
];

/// The addresses that begin with the same `prefix_bits` as `address`.
#[derive(Debug, Clone, Copy)]
struct Subnet {
    address: IpAddr,
    prefix_bits: u32,
}

impl Subnet {
    const fn v4(octets: [u8; 4], prefix_bits: u32) -> Self {
        Self { address: IpAddr::V4(Ipv4Addr::from_octets(octets)), prefix_bits }
    }

    const fn v6(first_segment: u16, prefix_bits: u32) -> Self {
        Self { address: IpAddr::V6(Ipv6Addr::new(first_segment, 0, 0, 0, 0, 0, 0, 0)), prefix_bits }
    }

    fn contains(&self, address: IpAddr) -> bool {
        let equal_bits = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= self.prefix_bits
    }
}

/// Applies a node's protected mode.
#[derive(Debug)]
pub(crate) struct AddressFilter {
    mode: ProtectedMode,
    /// Whether every client has presented a certificate, and so is known wherever it comes from.
    requires_certificates: bool,
    /// The machine's subnets, and when they were listed. Only a client with a public address needs them.
    own_subnets: Mutex<Option<(BootTime, Vec<Subnet>)>>,
}

impl AddressFilter {
    pub(crate) fn new(mode: ProtectedMode, requires_certificates: bool) -> Self {
        Self { mode, requires_certificates, own_subnets: Mutex::default() }
    }

    /// Checks the address of a client that needs no password.
    pub(crate) fn check(
        &self,
        from: IpAddr,
        protocol: GuardedProtocol,
        now: impl FnOnce() -> BootTime,
    ) -> Result<(), Denied> {
        self.check_with(from, protocol, |from| self.is_in_own_subnet(from, now()))
    }

    fn check_with(
        &self,
        from: IpAddr,
        protocol: GuardedProtocol,
        is_in_own_subnet: impl FnOnce(IpAddr) -> bool,
    ) -> Result<(), Denied> {
        // A socket that serves both IP versions reports an IPv4 client as `::ffff:a.b.c.d`.
        let from = from.to_canonical();
        let is_private = || PRIVATE.iter().any(|range| range.contains(from));

        let rule = match (self.mode, protocol) {
            (ProtectedMode::No, _) => return Ok(()),
            (ProtectedMode::Yes, GuardedProtocol::Resp) if !from.is_loopback() => {
                "accepts only clients on the same machine".to_owned()
            }
            _ if self.requires_certificates || is_private() || is_in_own_subnet(from) => return Ok(()),
            _ => format!("refuses the public address {from}"),
        };
        let reason = format!(
            "Quorate is running in protected mode, and the user `default` has no password, so it {rule}. Set a \
             password with requirepass, or start the node with protected-mode no"
        );
        Err(Denied::Forbidden(reason.into()))
    }

    fn is_in_own_subnet(&self, address: IpAddr, now: BootTime) -> bool {
        let mut cached = self.own_subnets.lock();
        cached.take_if(|(listed, _)| now.ms_since(*listed) >= OWN_SUBNETS_AGE_MAX.as_millis() as u64);

        let (_, subnets) = cached.get_or_insert_with(|| (now, list_own_subnets()));
        subnets.iter().any(|subnet| subnet.contains(address))
    }
}

/// Returns the subnets of the network interfaces. Returns none after an error, which refuses more clients.
fn list_own_subnets() -> Vec<Subnet> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    let subnet = |interface: nix::ifaddrs::InterfaceAddress| {
        let prefix_bits = match ip(interface.netmask?)? {
            IpAddr::V4(mask) => mask.to_bits().leading_ones(),
            IpAddr::V6(mask) => mask.to_bits().leading_ones(),
        };
        Some(Subnet { address: ip(interface.address?)?, prefix_bits })
    };

    let interfaces = nix::ifaddrs::getifaddrs()
        .inspect_err(|error| tracing::warn!(%error, "protected mode cannot list this machine's subnets"));
    interfaces.into_iter().flatten().filter_map(subnet).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::GuardedProtocol::{Http, Resp};

    /// Returns whether a machine in 198.51.100.0/25 and 2001:db8:1::/64 accepts a client.
    fn accepts(filter: &AddressFilter, protocol: GuardedProtocol, from: &str) -> bool {
        let own = [("198.51.100.2", 25), ("2001:db8:1::2", 64)]
            .map(|(address, prefix_bits)| Subnet { address: address.parse().unwrap(), prefix_bits });
        let is_own = |from| own.iter().any(|subnet| subnet.contains(from));
        filter.check_with(from.parse().unwrap(), protocol, is_own).is_ok()
    }

    #[test]
    fn private_mode_accepts_exactly_the_private_ranges_and_the_own_subnets() {
        let accepted = "127.0.0.1 10.0.0.0 10.255.255.255 172.16.0.0 172.31.255.255 192.168.0.1 100.64.0.0 \
            100.127.255.255 169.254.0.1 192.0.0.2 198.19.255.255 240.0.0.1 ::1 fc00::1 fdff::1 fe80::1 fec0::1 \
            ::ffff:10.0.0.1 198.51.100.127 ::ffff:198.51.100.1 2001:db8:1:0:ffff::1";
        let refused = "9.255.255.255 11.0.0.0 172.15.255.255 172.32.0.0 192.169.0.0 100.63.255.255 100.128.0.0 \
            198.20.0.0 203.0.113.7 ::ffff:203.0.113.7 198.51.100.128 2001:db8:1:1::1 64:ff9b::a00:1 2002:a00:1::1 \
            ::a00:1 0.0.0.0 ::";

        let filter = AddressFilter::new(ProtectedMode::Private, false);
        for (addresses, expected) in [(accepted, true), (refused, false)] {
            for from in addresses.split(' ') {
                assert_eq!(
                    [Resp, Http].map(|protocol| accepts(&filter, protocol, from)),
                    [expected; 2],
                    "{from}"
                );
            }
        }
    }

    #[test]
    fn modes_and_client_certificates_decide_who_else_is_accepted() {
        // The results are for a loopback, a private and a public address.
        for (mode, requires_certificates, protocol, expected) in [
            (ProtectedMode::No, false, Resp, [true, true, true]),
            (ProtectedMode::No, false, Http, [true, true, true]),
            (ProtectedMode::Private, true, Resp, [true, true, true]),
            (ProtectedMode::Yes, false, Resp, [true, false, false]),
            (ProtectedMode::Yes, true, Resp, [true, false, false]),
            (ProtectedMode::Yes, false, Http, [true, true, false]),
            (ProtectedMode::Yes, true, Http, [true, true, true]),
        ] {
            let filter = AddressFilter::new(mode, requires_certificates);
            let results = ["::1", "10.0.0.1", "203.0.113.7"].map(|from| accepts(&filter, protocol, from));
            assert_eq!(results, expected, "{mode:?} {requires_certificates} {protocol:?}");
        }
    }
}
