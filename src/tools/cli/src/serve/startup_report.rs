//! Reports which peers a starting node waits for and, once it is ready, how to connect to it.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};

use quorate_auth::Now;
use quorate_cluster::ClusterNode;
use quorate_config::Config;
use quorate_config::load::{Origin, RawSetting};
use quorate_config::online::{EVICTION_POLICY, KEYSPACE_EVENTS};
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_runtime::clock;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::limits::{PEER_WAIT_REPORT_INTERVAL, READY_POLL_INTERVAL};

/// Logs the missing peers whenever they change, and periodically. Prints `banner` when the node is ready.
pub(super) async fn report_until_ready(node: ClusterNode, banner: Option<String>) {
    let mut reported = String::new();
    let mut reported_at = Instant::now();
    loop {
        // Sleeping first gives running peers the time to connect.
        sleep(READY_POLL_INTERVAL).await;
        match node.status().waiting_for_peers() {
            Some(wait) if wait != reported => {
                info!("{wait}");
                (reported, reported_at) = (wait, Instant::now());
            }
            Some(wait) if reported_at.elapsed() >= PEER_WAIT_REPORT_INTERVAL => {
                warn!("{wait}");
                reported_at = Instant::now();
            }
            None if node.status().serving().ready => break,
            _ => {}
        }
    }
    info!(node = node.id(), "ready to accept requests");
    // The changes of the configuration are applied by then.
    while node.authenticator().awaits_first_confirmation() {
        sleep(READY_POLL_INTERVAL).await;
    }
    warn_of_unused_settings(&node);
    warn_without_password(&node);
    if let Some(banner) = banner {
        // The node keeps serving if stdout is closed.
        let _ = writeln!(std::io::stdout(), "{banner}");
    }
}

/// Warns about unencrypted listeners at each start, because the operator may have forgotten
/// `--allow-insecure`.
pub(super) fn warn_unencrypted(config: &Config) {
    if let Some(addresses) = addresses(&config.unencrypted_listeners()) {
        warn!(
            addresses,
            "open to other machines without encryption: let only trusted networks reach these ports"
        );
    }
}

/// Warns if other machines can connect without a password. The cluster's users decide that, and not the
/// configuration.
fn warn_without_password(node: &ClusterNode) {
    let config = node.config();
    let mut open = config.unauthenticated_listeners();
    open.retain(|(flag, _)| *flag == "--http" || !config.protected_mode);
    let Some(addresses) = addresses(&open) else { return };
    if node.authenticator().anonymous(Now::at(clock::wall_ms(), clock::boot_ms())).is_ok() {
        warn!(
            addresses,
            "open to other machines without a password: any client that can reach these ports has access"
        );
    }
}

fn addresses(listeners: &[(&str, SocketAddr)]) -> Option<String> {
    let addresses: Vec<String> = listeners.iter().map(|(_, address)| address.to_string()).collect();
    (!addresses.is_empty()).then(|| addresses.join(", "))
}

/// Warns if the cluster has another value than the configuration, which then has no effect.
fn warn_of_unused_settings(node: &ClusterNode) {
    let config = node.config();
    let namespaces = node.namespaces();
    let eviction = namespaces.settings_of(DEFAULT_NAMESPACE).eviction.unwrap_or_default();
    let events = namespaces.key_events_of(DEFAULT_NAMESPACE);
    for (setting, configured, in_effect) in [
        (EVICTION_POLICY, config.maxmemory_policy.redis_name().to_owned(), eviction.redis_name().to_owned()),
        (KEYSPACE_EVENTS, config.notify_keyspace_events.to_string(), events.to_string()),
    ] {
        let is_given = |raw: &RawSetting| {
            raw.name == setting && !matches!(raw.origin, Origin::Default | Origin::RedisDefault)
        };
        if configured != in_effect && config.sources.iter().any(is_given) {
            warn!(
                setting,
                configured,
                in_effect,
                "the cluster has another value for this setting; change it with CONFIG SET"
            );
        }
    }
}

/// Returns the instructions for connecting to a node whose listeners are bound.
pub(super) fn banner(config: &Config, http: SocketAddr) -> String {
    let has_tls = config.client_tls().is_some();
    let url = format!("{}://{}", if has_tls { "https" } else { "http" }, connectable(http));
    let mut rows = Vec::new();
    for (label, address, mode) in [("Redis", config.resp, ""), ("Redis Cluster", config.resp_cluster, " -c")]
    {
        let Some(address) = address.map(connectable) else { continue };
        let tls = if has_tls { " --tls --cacert CA_FILE" } else { "" };
        let auth = if config.auth || config.requirepass.is_some() { " --askpass" } else { "" };
        rows.push((label, format!("redis-cli{mode} -h {} -p {}{tls}{auth}", address.ip(), address.port())));
    }
    if let Some(path) = &config.unixsocket {
        rows.push(("Unix socket", format!("redis-cli -s {}", path.display())));
    }
    let data_dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    let console = format!("{url}/console");
    if config.serves_http {
        rows.extend([("HTTP API", url), ("Console", console)]);
    }
    rows.push(("Data directory", data_dir.display().to_string()));
    let rows: Vec<String> = rows.iter().map(|(label, text)| format!("  {label:<16}{text}")).collect();
    format!("\nQuorate node {} is ready.\n\n{}\n", config.id, rows.join("\n"))
}

/// Replaces a wildcard address, to which clients cannot connect, with the loopback address.
fn connectable(address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, address.port()).into() } else { address }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banner_shows_how_to_connect() {
        let config = Config { id: 1, data_dir: "/data".into(), resp_cluster: None, ..Config::default() };
        let expected = "
Quorate node 1 is ready.

  Redis           redis-cli -h 127.0.0.1 -p 7270
  HTTP API        http://127.0.0.1:7070
  Console         http://127.0.0.1:7070/console
  Data directory  /data
";
        assert_eq!(banner(&config, "0.0.0.0:7070".parse().unwrap()), expected);
    }
}
