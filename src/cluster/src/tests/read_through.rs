//! Read-through loading from an HTTP origin.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::error::{ErrorKind, Result};
use quorate_config::namespace::{LoaderSettings, NamespaceSettings};
use quorate_node::limits::ORIGIN_FAILURES_MAX;
use quorate_node::{LoadedKey, RequestContext, Requesters};
use quorate_primitives::key::Key;
use quorate_state::command::AcquireLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::fakes::{any_local_addr, within};
use super::harness::{LONG, TestCluster, until};
use crate::ClusterNode;

/// An HTTP server with a fixed behaviour for each path. It counts requests.
#[derive(Default)]
struct Origin {
    fetches: AtomicUsize,
    value: AtomicU64,
}

impl Origin {
    async fn start() -> (Arc<Self>, LoaderSettings) {
        let origin = Arc::new(Self::default());
        let listener = TcpListener::bind(any_local_addr()).await.unwrap();
        let url = format!("http://{}/{{key}}", listener.local_addr().unwrap());
        let served = origin.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let origin = served.clone();
                tokio::spawn(async move {
                    let mut request = vec![0; 4096];
                    let read = stream.read(&mut request).await.unwrap_or(0);
                    let request = String::from_utf8_lossy(&request[..read]).into_owned();
                    let response = origin.respond(request.split(' ').nth(1).unwrap_or_default()).await;
                    let _ = stream.write_all(&response).await;
                });
            }
        });
        (
            origin,
            LoaderSettings {
                timeout_ms: Some(30_000),
                absent_ttl_ms: Some(60_000),
                ..LoaderSettings::with_url(url)
            },
        )
    }

    async fn respond(&self, path: &str) -> Vec<u8> {
        self.fetches.fetch_add(1, SeqCst);
        let (status, body) = match path {
            "/none" => ("404 Not Found", String::new()),
            _ if path.starts_with("/broken") => ("500 Internal Server Error", String::new()),
            "/garbage" => return b"\0\0 what?".to_vec(),
            "/huge" => ("200 OK", "x".repeat(3 << 20)),
            "/slow" => {
                sleep(LONG).await;
                return Vec::new();
            }
            _ => {
                sleep(Duration::from_millis(50)).await;
                ("200 OK", self.value.load(SeqCst).to_string())
            }
        };
        let max_age = if path == "/brief" { 6 } else { 60 };
        let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncache-control: max-age={max_age}\r\n");
        format!("{head}content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into()
    }
}

/// A cluster with a namespace that loads its keys, and the number of that namespace.
async fn loading(settings: LoaderSettings) -> (TestCluster, u16) {
    let cluster = TestCluster::of(3, |config| config.value_max = 1 << 20).await;
    let loader = Some(settings);
    let namespace_settings = NamespaceSettings { loader, ..NamespaceSettings::default() };
    cluster
        .at(1)
        .namespaces()
        .change(Requesters::NONE, "loaded", |own| *own = namespace_settings.clone())
        .await
        .unwrap();
    let knows = |node: &ClusterNode| {
        node.namespace("loaded", Requesters::NONE).is_ok_and(|id| node.read_through().has_loader(id))
    };
    until("all nodes know the loader", || (1..=3).all(|node| knows(cluster.at(node)))).await;
    let namespace = cluster.at(1).namespace("loaded", Requesters::NONE).unwrap();
    (cluster, namespace)
}

/// Returns whether this call has fetched and stored the key.
async fn load(node: &ClusterNode, namespace: u16, name: &str) -> Result<bool> {
    let key = Key::new(namespace, name.as_bytes()).unwrap();
    node.read_through()
        .load(&[key], RequestContext::internal(within(LONG)))
        .await
        .remove(0)
        .map(|loaded| loaded == LoadedKey::Stored)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_namespace_fetches_each_missing_key_once() {
    let (origin, settings) = Origin::start().await;

    let (cluster, namespace) = loading(LoaderSettings { refresh_ms: Some(59_000), ..settings }).await;
    let readers = (0..100).map(|reader| load(cluster.at(reader % 3 + 1), namespace, "a"));
    let fetched = join_all(readers).await.into_iter().map(Result::unwrap).filter(|fetched| *fetched).count();
    assert_eq!((fetched, origin.fetches.load(SeqCst)), (1, 1));

    // The absence of a key is cached too, so three loads cause one fetch.
    for node in [1, 2, 3] {
        assert!(load(cluster.at(node), namespace, "none").await.is_ok());
    }
    assert_eq!(origin.fetches.load(SeqCst), 2);

    // This value lives for 6 s, so it is refreshed in the background after 3 s, and no read misses it.
    let before = Instant::now();
    assert_eq!(load(cluster.at(1), namespace, "brief").await, Ok(true));
    while origin.fetches.load(SeqCst) == 3 {
        assert_eq!(load(cluster.at(1), namespace, "brief").await, Ok(false));
        sleep(Duration::from_millis(20)).await;
    }
    assert!(before.elapsed() > Duration::from_millis(2_900));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn readers_revoke_the_fill_lease_of_a_node_that_is_down() {
    let (origin, settings) = Origin::start().await;
    let (mut cluster, namespace) = loading(settings).await;

    // Node 3 takes the key's fill lease, the exclusive right to fetch it, for an hour.
    let key = Key::new(namespace, b"a").unwrap().fill_lease();
    let lease = AcquireLock::new(key, "3".to_owned(), 3_600_000);
    cluster.at(3).locks().try_acquire(lease, RequestContext::internal(within(LONG))).await.unwrap();
    cluster.stop(3).await;
    assert_eq!(load(cluster.at(1), namespace, "a").await, Ok(true));
    assert_eq!(origin.fetches.load(SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn only_a_namespace_that_fails_open_reads_the_origin_without_a_majority() {
    for fail_open in [false, true] {
        let (origin, settings) = Origin::start().await;
        let (mut cluster, namespace) = loading(LoaderSettings { fail_open, ..settings }).await;
        cluster.stop(2).await;
        cluster.stop(3).await;
        let load = async |name: &str| {
            let key = Key::new(namespace, name.as_bytes()).unwrap();
            cluster
                .at(1)
                .read_through()
                .load(&[key], RequestContext::internal(within(Duration::from_secs(2))))
                .await
                .remove(0)
        };
        if !fail_open {
            assert!(load("a").await.is_err());
            assert_eq!(origin.fetches.load(SeqCst), 0);
            continue;
        }
        assert_eq!(load("a").await.unwrap().bypassed().unwrap().entry.unwrap().value, "0");
        assert_eq!(load("none").await, Ok(LoadedKey::Bypassed(None)));
        for loaded in join_all((0..ORIGIN_FAILURES_MAX).map(|_| load("broken"))).await.iter() {
            assert_eq!(loaded.as_ref().unwrap_err().kind, ErrorKind::OriginFailed);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn failing_origin_opens_the_circuit_breaker() {
    let (origin, settings) = Origin::start().await;
    let (cluster, namespace) = loading(LoaderSettings { timeout_ms: Some(3000), ..settings }).await;
    for name in ["broken", "garbage", "huge", "slow"] {
        let failed = load(cluster.at(1), namespace, name).await.unwrap_err();
        assert_eq!(failed.kind, ErrorKind::OriginFailed, "{name}: {failed}");
    }

    // Fail until the circuit breaker opens, which an error with a retry delay shows. The value that is too
    // large was the only fetch that does not count.
    for number in 0.. {
        if load(cluster.at(1), namespace, &format!("broken{number}"))
            .await
            .unwrap_err()
            .retry_after_ms
            .is_some()
        {
            break;
        }
    }
    assert!(origin.fetches.load(SeqCst) <= ORIGIN_FAILURES_MAX as usize + 2);
    // Other nodes have their own circuit breakers. An open one affects neither a cached key nor a namespace
    // without a loader.
    assert_eq!(load(cluster.at(2), namespace, "a").await, Ok(true));
    assert_eq!(load(cluster.at(1), namespace, "a").await, Ok(false));
    assert_eq!(load(cluster.at(1), 0, "b").await, Ok(false));
}
