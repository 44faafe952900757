//! Starts and stops the Redis listeners (standalone, cluster and Unix socket) for `serve`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use quorate_cluster::{ClusterNode, Starting};
use quorate_common::config::Config;
use quorate_net::tls::{ClientListener, Security};
use quorate_redis_server::{ListenerKind, Resp};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{debug, info};

/// Listeners that are bound but do not serve yet.
pub(super) struct RespListeners {
    bound: Vec<(ListenerKind, TcpListener)>,
    unix: Option<(UnixListener, SocketFile)>,
}

/// Removes the file of a Unix socket when it is dropped.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            debug!(%error, "failed to remove the Unix socket");
        }
    }
}

/// Listeners that are serving.
pub(super) struct RespServing {
    resp: Resp,
    stop: watch::Sender<bool>,
    listeners: JoinSet<std::io::Result<()>>,
}

impl RespListeners {
    /// Binds the addresses in `config`, and replaces them with the actual ones.
    ///
    /// # Errors
    /// Fails if an address cannot be bound. The message names the flag that chooses another.
    pub(super) fn bind(config: &mut Config) -> anyhow::Result<Self> {
        let mut bound = Vec::new();
        for (port_kind, flag, address) in [
            (ListenerKind::Standalone, "--resp", &mut config.resp),
            (ListenerKind::Cluster, "--resp-cluster", &mut config.resp_cluster),
        ] {
            if let Some(address) = address {
                let listener = bind(*address, flag)?;
                *address = listener.local_addr()?;
                bound.push((port_kind, listener));
            }
        }
        let mut unix = None;
        if let Some(path) = &config.unixsocket {
            let listener =
                quorate_net::listener::bind_unix(path, config.unixsocketperm).with_context(|| {
                    format!(
                        "cannot listen on {}; --unixsocket needs an unused path in a writable directory",
                        path.display()
                    )
                })?;
            unix = Some((listener, SocketFile(path.clone())));
        }
        Ok(Self { bound, unix })
    }

    /// Starts serving clients. Until the node has started, commands wait briefly and then get a `LOADING` error. At shutdown,
    /// running commands have `grace_period` to finish.
    pub(super) fn serve(
        self,
        config: &Config,
        security: &Security,
        starting: &Starting,
        grace_period: Duration,
    ) -> RespServing {
        let resp = Resp::new(config.clone(), starting.clone());
        let (stop, stopping) = watch::channel(false);
        let mut listeners = JoinSet::new();
        for (port_kind, listener) in self.bound {
            let (resp, stopped) = (resp.clone(), stopped(stopping.clone()));
            let listener = ClientListener::new(listener, security.clients());
            listeners.spawn(async move {
                resp.serve_with_grace_period(listener, port_kind, stopped, grace_period).await
            });
        }
        if let Some((listener, file)) = self.unix {
            let resp = resp.clone();
            listeners.spawn(async move {
                let _file = file;
                resp.serve_unix(listener, stopped(stopping), grace_period).await
            });
        }
        if let Some(resp) = config.resp {
            info!(%resp, "serving the Redis protocol");
        }
        RespServing { resp, stop, listeners }
    }
}

impl RespServing {
    pub(super) fn attach(&self, node: &ClusterNode) {
        self.resp.register(node);
    }

    /// Resolves if a listener ends before [`Self::stop`], which only a panic causes.
    pub(super) async fn failed(&mut self) {
        if self.listeners.join_next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Stops accepting connections, and lets running commands finish within the grace period given to
    /// `serve`.
    pub(super) async fn stop(mut self) {
        self.stop.send_replace(true);
        while self.listeners.join_next().await.is_some() {}
    }
}

/// Also resolves if the sender of the stop signal was dropped.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    drop(stopping.wait_for(|stop| *stop).await);
}

fn bind(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    let port = address.port();
    quorate_net::listener::bind(address).with_context(|| {
        format!("cannot listen on {address}; is port {port} taken? {flag} chooses another address, or none")
    })
}
