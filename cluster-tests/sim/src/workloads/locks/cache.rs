//! The cache that shares a lock's namespace. It is kept over its quota, and is cleared at random times by
//! flushes and invalidations. None of that may give the lock a second owner.
//!
//! Each lock has a namespace of its own. A group with few slots has a share of one key, so two locks could
//! otherwise refuse each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_cluster::ClusterNode;
use quorate_config::namespace::{EvictionPolicy, NamespaceSettings};
use quorate_node::{RequestContext, Requesters, Scope};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::{Command, Condition, Content, Expiry, Invalidation, Set};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use super::TTL_MS;
use super::request::REQUEST_TIMEOUT;
use crate::cluster::Cluster;
use crate::world::clock::{MS, SECOND};

/// The namespace's quota in the whole cluster, in keys.
const KEYS_MAX: u64 = 12;
/// The number of keys that each write adds.
const BATCH_KEYS: usize = 6;
/// The longest time between two writes, in ns.
const WRITE_INTERVAL_NS_MAX: u64 = 400 * MS;
/// The longest time between two flushes or invalidations, in ns.
const CLEAR_INTERVAL_NS_MAX: u64 = 2 * SECOND;
/// The time between two attempts to configure the namespace, in ns.
const CONFIGURE_INTERVAL_NS: u64 = SECOND;
/// The prefixes that match a lock's key without naming it.
const PREFIXES: [&str; 4] = ["", "l", "loc", "lock"];

pub(super) struct Cache {
    namespace: NamespaceId,
    /// The lock's name, which is a hash tag.
    tag: String,
    random: StdRng,
    settings: NamespaceSettings,
    is_configured: Arc<AtomicBool>,
    next_configure_ns: u64,
    next_write_ns: u64,
    next_clear_ns: u64,
}

impl Cache {
    pub(super) fn new(namespace: NamespaceId, tag: &str, mut random: StdRng) -> Self {
        // A `volatile-` policy may refuse the lock while it finds no victim, which would look like a lack of
        // progress.
        let policies = [EvictionPolicy::Lru, EvictionPolicy::Lfu, EvictionPolicy::S3Fifo];
        let settings = NamespaceSettings {
            eviction: policies.choose(&mut random).copied(),
            keys_max: Some(KEYS_MAX),
            idle_ttl_ms: random.random_bool(0.5).then_some(TTL_MS / 4),
            ..NamespaceSettings::default()
        };

        Self {
            namespace,
            tag: tag.to_owned(),
            random,
            settings,
            is_configured: Arc::default(),
            next_configure_ns: 0,
            next_write_ns: 0,
            next_clear_ns: 0,
        }
    }

    /// Sends the requests that are due. Their results are irrelevant, except for that of the configuration.
    pub(super) fn act(&mut self, cluster: &Cluster) {
        let now_ns = cluster.now_ns;
        let Some(&machine) = cluster.reachable().choose(&mut self.random) else {
            return;
        };
        let namespace = self.namespace;

        if now_ns >= self.next_configure_ns && !self.is_configured.load(Ordering::Relaxed) {
            self.next_configure_ns = now_ns + CONFIGURE_INTERVAL_NS;
            let (settings, is_configured) = (self.settings.clone(), self.is_configured.clone());
            machine.spawn(move |node| async move {
                let name = namespace.to_string();
                let changed =
                    node.namespaces().change(Requesters::NONE, &name, |own| *own = settings.clone()).await;
                is_configured.fetch_or(changed.is_ok(), Ordering::Relaxed);
            });
        }

        if now_ns >= self.next_write_ns {
            self.next_write_ns = now_ns + self.random.random_range(0..=WRITE_INTERVAL_NS_MAX);
            let sets: Vec<Command> = (0..BATCH_KEYS).map(|_| self.set()).collect();
            machine.spawn(move |node| async move {
                node.write_many(&sets, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT)).await;
            });
        }

        if now_ns >= self.next_clear_ns {
            self.next_clear_ns = now_ns + self.random.random_range(0..=CLEAR_INTERVAL_NS_MAX);
            let prefix = PREFIXES[self.random.random_range(0..PREFIXES.len())];
            let prefix = self.random.random_bool(0.5).then_some(prefix);
            machine.spawn(move |node| async move { clear(&node, namespace, prefix).await });
        }
    }

    /// Returns a write of a new key, often in the lock's slot. Half of the writes have `NX`, which ends the
    /// exemption of probable locks.
    fn set(&mut self) -> Command {
        let tag = if self.random.random_bool(0.5) { &self.tag[..] } else { "" };
        let name = format!("local-{tag}{}", self.random.random::<u32>());
        Command::Set(Set {
            key: Key::new(self.namespace, name.as_bytes()).expect("keys of a simulation are short"),
            value: Bytes::from_static(&[b'c'; 100]),
            content: Content::Octets,
            expiry: Expiry::AfterMs(TTL_MS),
            condition: if self.random.random_bool(0.5) { Condition::Absent } else { Condition::None },
        })
    }
}

/// Invalidates a prefix, or flushes the namespace if there is none.
async fn clear(node: &ClusterNode, namespace: NamespaceId, prefix: Option<&'static str>) {
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let _ = match prefix {
        Some(prefix) => {
            node.invalidate(
                vec![Invalidation::Prefix(namespace, prefix.into())],
                RequestContext::internal(deadline),
            )
            .await
        }
        None => node.flush(Some(namespace), Scope::All, RequestContext::internal(deadline)).await,
    };
}
