//! The in-process cluster of `quorate_cluster::testing`, with both front ends. Each node has its own runtime,
//! data directory and listeners, and can be stopped gracefully or killed as if by `kill -9`. Its snapshots
//! stay in memory.

use std::net::SocketAddr;

use quorate_cluster::testing::{self, any_local_addr};
use quorate_cluster::{ClusterNode, Starting};
use quorate_config::Config;
use quorate_redis_server::{ListenerKind, Resp};
use quorate_snapshots::fault_injection::FaultySnapshots;
use quorate_transport::tls::{ClientListener, Security};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::settings::{LOG_SEGMENT_BYTES, REQUEST_TIMEOUT_MS, data_groups};
use super::{Client, eventually};

/// One running node.
pub(crate) struct Server {
    pub(crate) node: ClusterNode,
    pub(crate) client: Client,
    pub(crate) http: SocketAddr,
    pub(crate) resp: SocketAddr,
    pub(crate) resp_cluster: SocketAddr,
    pub(crate) security: Security,
    running: Option<Running>,
    _dir: TempDir,
}

/// The runtime and tasks of a running node.
struct Running {
    runtime: Runtime,
    stop: watch::Sender<bool>,
    served: JoinSet<std::io::Result<()>>,
}

/// A test cluster. The node at index `i` has id `i + 1`.
pub(crate) struct Cluster {
    pub(crate) servers: Vec<Server>,
}

/// Returns the configuration of a node that has no seeds and waits to be bootstrapped.
pub(crate) fn fresh_config(id: u64) -> Config {
    with_front_ends(testing::config(id))
}

fn with_front_ends(config: Config) -> Config {
    Config {
        http: any_local_addr(),
        resp: Some(any_local_addr()),
        resp_cluster: Some(any_local_addr()),
        log_segment: LOG_SEGMENT_BYTES,
        request_timeout: REQUEST_TIMEOUT_MS,
        tracking_timeout: REQUEST_TIMEOUT_MS,
        script_timeout: Some(REQUEST_TIMEOUT_MS),
        ..config
    }
}

impl Server {
    /// Starts a node and its listeners in a new data directory.
    pub(crate) async fn start(config: Config) -> anyhow::Result<Self> {
        let dir = quorate_test_dir::tempdir()?;
        let (http_listener, http) = bind(config.http).await?;
        let (resp_listener, resp) = bind(config.resp.unwrap_or_else(any_local_addr)).await?;
        let (cluster_listener, resp_cluster) =
            bind(config.resp_cluster.unwrap_or_else(any_local_addr)).await?;
        let data_dir = dir.path().to_owned();
        let config = Config { data_dir, resp: Some(resp), resp_cluster: Some(resp_cluster), ..config };
        let security = Security::load(&config)?;
        let certificates = security.clone();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (stop, stopping) = watch::channel(false);
        let started = runtime.spawn(async move {
            let starting = Starting::secured(certificates.clone())
                .with_snapshots(FaultySnapshots::default().open_store()?);
            let node = starting.start(config.clone(), http).await?;
            let redis = Resp::new(config, node.clone());
            redis.register(&node);
            // A tokio socket belongs to the runtime in which it is registered, so register it in the node's
            // runtime.
            let listener = TcpListener::from_std(http_listener)?;
            let listener = ClientListener::new(listener, certificates.clients());
            let mut served = JoinSet::new();
            served.spawn(quorate_http::serve(listener, node.clone(), stopped(stopping.clone())));
            for (port_kind, listener) in
                [(ListenerKind::Standalone, resp_listener), (ListenerKind::Cluster, cluster_listener)]
            {
                let redis = redis.clone();
                let listener = TcpListener::from_std(listener)?;
                let listener = ClientListener::new(listener, certificates.clients());
                let stopping = stopping.clone();
                served.spawn(async move { redis.serve(listener, port_kind, stopped(stopping)).await });
            }
            anyhow::Ok((node, served))
        });
        match started.await? {
            Ok((node, served)) => {
                let running = Some(Running { runtime, stop, served });
                let client = Client::new(http);
                Ok(Self { node, client, http, resp, resp_cluster, security, running, _dir: dir })
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// Waits until the node is ready.
    pub(crate) async fn ready(&self) {
        eventually("the node is ready", async || self.node.status().ready().ready.then_some(())).await;
    }

    /// Blocks the node's only worker thread, as a slow command does, until the returned sender is dropped.
    pub(crate) async fn block_event_loop(&self) -> std::sync::mpsc::Sender<()> {
        let (release, released) = std::sync::mpsc::channel();
        let (blocking, blocked) = tokio::sync::oneshot::channel();
        let running = self.running.as_ref().expect("a server runs until it is ended");
        running.runtime.spawn(async move {
            blocking.send(()).unwrap();
            released.recv().unwrap_err()
        });
        blocked.await.unwrap();
        release
    }

    /// Stops listeners and node.
    pub(crate) async fn stop(mut self) {
        let Running { runtime, stop, mut served } =
            self.running.take().expect("a server runs until it is ended");
        stop.send_replace(true);
        while let Some(served) = served.join_next().await {
            served.unwrap().unwrap();
        }
        let node = self.node.clone();
        runtime.spawn(async move { node.shutdown().await }).await.unwrap();
        runtime.shutdown_background();
    }

    /// Kills the node at an arbitrary await point, without transferring leadership or flushing.
    pub(crate) fn kill(self) {
        drop(self);
    }
}

impl Drop for Server {
    /// Shuts the runtime down in the background, because it cannot be dropped inside another runtime.
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            running.runtime.shutdown_background();
            testing::release(&self.node);
        }
    }
}

impl Cluster {
    /// Starts a single-node cluster.
    pub(crate) async fn single() -> Self {
        Self::single_with(|_| {}).await
    }

    /// Starts a single-node cluster with a custom configuration.
    pub(crate) async fn single_with(configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config { bootstrap_expect: 1, groups: data_groups(), ..fresh_config(1) };
        configure(&mut config);
        let server = Server::start(config).await.unwrap();
        server.ready().await;
        Self { servers: vec![server] }
    }

    /// Starts a cluster of `nodes` nodes.
    pub(crate) async fn of(nodes: u64) -> Self {
        Self::of_with(nodes, |_| {}).await
    }

    /// Starts a cluster for a test that depends on the number of data groups.
    pub(crate) async fn with_groups(nodes: u64, groups: u32) -> Self {
        Self::of_with(nodes, |config| config.groups = groups).await
    }

    /// Starts a cluster of `nodes` nodes with a custom configuration.
    pub(crate) async fn of_with(nodes: u64, configure: impl Fn(&mut Config)) -> Self {
        let start = |config| {
            let mut config = Config { groups: data_groups(), ..with_front_ends(config) };
            configure(&mut config);
            Server::start(config)
        };
        let servers = testing::form(nodes as usize, start).await;
        for server in &servers {
            server.ready().await;
        }
        Self { servers }
    }

    /// Starts one more node, which joins through the first.
    pub(crate) async fn join(&mut self) -> &Server {
        let seed = self.servers[0].node.status().nodes().await.unwrap()[0].peer.clone();
        let config = Config { seeds: vec![seed], ..fresh_config(self.servers.len() as u64 + 1) };
        let server = Server::start(config).await.unwrap();
        server.ready().await;
        self.servers.push(server);
        &self.servers[self.servers.len() - 1]
    }

    /// Returns the HTTP client of the node at `index`.
    pub(crate) fn client(&self, index: usize) -> &Client {
        &self.servers[index].client
    }

    /// Checks that `requests` append nothing to any log. Ticks and other upkeep only add entries, so the
    /// cheapest of several runs counts.
    pub(crate) async fn assert_unlogged(&self, what: &str, mut requests: impl AsyncFnMut()) {
        let written =
            || self.servers.iter().map(|server| server.node.storage().entries_written()).sum::<u64>();
        let mut counts = Vec::new();
        while counts.len() < 10 && !counts.contains(&0) {
            let before = written();
            requests().await;
            counts.push(written() - before);
        }
        assert!(counts.contains(&0), "log operations of {what}: {counts:?}");
    }

    /// Stops every node.
    pub(crate) async fn stop(self) {
        for server in self.servers {
            server.stop().await;
        }
    }
}

/// Binds a listener that is not yet registered with a runtime. Also returns its address.
async fn bind(address: SocketAddr) -> anyhow::Result<(std::net::TcpListener, SocketAddr)> {
    let listener = TcpListener::bind(address).await?.into_std()?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Resolves once the servers are to stop.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stop| *stop).await;
}
