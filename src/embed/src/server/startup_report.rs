//! Reports which peers a starting node waits for, and warns about settings that are unsafe or unused.

use std::net::SocketAddr;

use quorate_auth::Now;
use quorate_cluster::ClusterNode;
use quorate_config::load::{Origin, RawSetting};
use quorate_config::online::{EVICTION_POLICY, KEYSPACE_EVENTS};
use quorate_config::{Config, ProtectedMode};
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_runtime::clock;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::limits::{PEER_WAIT_REPORT_INTERVAL, REPORT_POLL_INTERVAL};

/// Logs the missing peers whenever they change, and periodically. Once the node is ready, this warns about
/// unused settings and missing passwords, and returns.
pub async fn report_until_ready(node: &ClusterNode) {
    let mut reported = String::new();
    let mut reported_at = Instant::now();
    loop {
        // Sleeping first gives running peers the time to connect.
        sleep(REPORT_POLL_INTERVAL).await;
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

    // Wait until a quorum has confirmed the stored users. Changes to this node's configuration have been
    // applied to the cluster by then, so the warnings below compare with current values.
    while node.authenticator().awaits_first_confirmation() {
        sleep(REPORT_POLL_INTERVAL).await;
    }
    warn_of_unused_settings(node);
    warn_without_password(node);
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

/// Warns if other machines can connect without a password. That depends on the users that the cluster has
/// stored, so the configuration alone cannot show it.
fn warn_without_password(node: &ClusterNode) {
    let config = node.config();
    let mut open = config.unauthenticated_listeners();

    // `protected-mode yes` refuses all remote Redis clients, but only the public ones of HTTP.
    open.retain(|(flag, _)| *flag == "--http" || config.protected_mode != ProtectedMode::Yes);
    let Some(addresses) = addresses(&open) else { return };
    if node.authenticator().anonymous(Now::at(clock::wall_ms(), clock::boot_ms())).is_ok() {
        let clients = match config.protected_mode {
            ProtectedMode::No => "any client that can reach these ports",
            _ => "any client in a private network, in this machine's subnets or behind a proxy",
        };
        warn!(addresses, "open to other machines without a password: {clients} has access");
    }
}

fn addresses(listeners: &[(&str, SocketAddr)]) -> Option<String> {
    let addresses: Vec<String> = listeners.iter().map(|(_, address)| address.to_string()).collect();
    (!addresses.is_empty()).then(|| addresses.join(", "))
}

/// Warns if the cluster has another eviction policy or other keyspace events than this node's
/// configuration. The configured value then has no effect.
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
