//! The addresses that a node announces to its peers and clients.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use quorate_config::Config;
use quorate_node::storage::NodeIdentity;
use quorate_transport::tls::Security;

/// Addresses that are reserved for documentation (RFC 5737 and 3849), and so are reached by the default
/// route.
const DISTANT_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const DISTANT_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

/// Returns the address to announce for a listener. No client can connect to a wildcard address such as
/// `0.0.0.0`, so it is replaced with the host at which peers reach this node, or else with the address of its
/// outgoing interface.
pub(crate) fn announced(config: &Config, advertised: Option<&str>, bound: SocketAddr) -> String {
    if let Some(advertised) = advertised {
        return advertised.to_owned();
    }
    if !bound.ip().is_unspecified() {
        return bound.to_string();
    }
    let is_usable = |ip: &IpAddr| !ip.is_unspecified() && (ip.is_ipv4() || bound.is_ipv6());
    let peer = config.advertise_peer.clone().unwrap_or_else(|| config.peer.to_string());

    // Use the host of the peer address if it is a name, or an IP address that other machines can use.
    if peer.parse().ok().is_none_or(|peer: SocketAddr| is_usable(&peer.ip()) && !peer.ip().is_loopback())
        && let Some((host, _)) = peer.rsplit_once(':')
    {
        return format!("{host}:{}", bound.port());
    }
    let seeds = config.seeds.iter().filter_map(|seed| Some(seed.parse::<SocketAddr>().ok()?.ip()));
    let destinations = seeds.filter(|ip| !ip.is_loopback()).chain([DISTANT_V4.into(), DISTANT_V6.into()]);
    let loopback = if bound.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    let ip = destinations.filter_map(source_towards).find(is_usable).unwrap_or(loopback);
    SocketAddr::new(ip, bound.port()).to_string()
}

/// Names a process by its announced peer address. A process that runs on a copy of the data directory may
/// announce the same address, so the name includes the listen address if that differs.
pub(crate) fn describe_process(announced: &str, bound: SocketAddr) -> String {
    if bound.ip().is_unspecified() || bound.to_string() == announced {
        return announced.to_owned();
    }
    format!("{announced} (listening on {bound})")
}

/// Checks that peers accept this node's certificate at its announced peer `address`.
///
/// # Errors
/// If they do not, and the node would bootstrap or join a cluster with others. A member only logs the
/// problem, because its groups may need it, and a single node has no peer to verify its certificate.
pub(crate) fn check_certificate(
    config: &Config,
    security: &Security,
    identity: Option<&NodeIdentity>,
    address: &str,
) -> anyhow::Result<()> {
    let Some(certificate) = security.peers().filter(|_| config.accepts_peers) else { return Ok(()) };
    let cluster = identity.and_then(|identity| identity.cluster.as_ref());
    let is_single = match cluster {
        Some(cluster) => cluster.peers.keys().all(|&peer| peer == config.id),
        None => config.bootstrap_expect == 1 && config.seeds.iter().all(|seed| seed == address),
    };
    if is_single {
        return Ok(());
    }

    match certificate.require_address(address) {
        Err(error) if cluster.is_none() => return Err(error.into()),
        Err(error) => tracing::error!(%error, "peers will refuse this node's certificate"),
        Ok(()) => {}
    }
    Ok(())
}

/// Returns the address from which this machine would reach `destination`. Connecting a UDP socket sends
/// nothing.
fn source_towards(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_address_is_never_announced() {
        let wildcard: SocketAddr = "0.0.0.0:7270".parse().unwrap();
        let with_peer = |peer: &str| Config { peer: peer.parse().unwrap(), ..Config::default() };
        assert_eq!(announced(&with_peer("10.0.0.5:7170"), None, wildcard), "10.0.0.5:7270");
        assert_eq!(announced(&with_peer("10.0.0.5:7170"), Some("cache:1"), wildcard), "cache:1");
        let named = Config { advertise_peer: Some("node-1:7170".to_owned()), ..with_peer("0.0.0.0:7170") };
        assert_eq!(announced(&named, None, wildcard), "node-1:7270");
        for peer in ["0.0.0.0:7170", "127.0.0.1:7170", "[fd00::1]:7170"] {
            let address: SocketAddr = announced(&with_peer(peer), None, wildcard).parse().unwrap();
            assert!(
                address.is_ipv4() && !address.ip().is_unspecified() && address.port() == 7270,
                "{address}"
            );
        }
    }
}
