//! Allocates node ports below the kernel's ephemeral range, so that no outgoing connection takes a killed
//! node's port before it restarts.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context, anyhow};

/// The first port of the harness's range.
const FIRST: u16 = 12_000;
/// The number of ports in that range.
const COUNT: u16 = 18_000;

/// The addresses of one node.
pub(crate) struct ListenAddresses {
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// The two ports of the Redis protocol: standalone and cluster.
    pub(crate) resp: [SocketAddr; 2],
}

/// An unused port on 127.0.0.1 that this process has not allocated before.
///
/// # Errors
/// No port in the harness's range is free.
pub fn free() -> anyhow::Result<SocketAddr> {
    free_range(1)
}

/// The first of `count` consecutive free ports.
///
/// # Errors
/// The harness's range has no such sequence of ports.
pub fn free_range(count: u16) -> anyhow::Result<SocketAddr> {
    (0..COUNT)
        .map(|_| next(count))
        .find(|&first| (first..first + count).all(is_free))
        .map(|first| SocketAddr::from((Ipv4Addr::LOCALHOST, first)))
        .ok_or_else(|| anyhow!("no {count} consecutive free ports from {FIRST}"))
        .context("find free ports")
}

/// Each process starts at a different offset, so that two test binaries rarely collide.
fn next(count: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = (std::process::id() % 100) as u16 * (COUNT / 100);
    FIRST + (start.wrapping_add(NEXT.fetch_add(count, Ordering::Relaxed))) % (COUNT - count)
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_distinct_and_used_ones_are_skipped() {
        let one = free().unwrap();
        let two = free().unwrap();
        assert_ne!(one, two);
        let row = free_range(3).unwrap().port();
        assert!((row..row + 3).all(is_free));
        let _listener = TcpListener::bind(one).unwrap();
        assert!(!is_free(one.port()));
    }
}
