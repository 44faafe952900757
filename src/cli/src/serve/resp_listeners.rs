//! Starts and stops the two Redis listeners (standalone and cluster) for `serve`.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use quorate_cluster::{ClusterNode, Starting};
use quorate_common::config::Config;
use quorate_net::tls::{ClientListener, Security};
use quorate_redis_server::{ListenerKind, Resp};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::info;

/// Listeners that are bound but do not serve yet.
pub(super) struct RespListeners {
    bound: Vec<(ListenerKind, TcpListener)>,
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
        Ok(Self { bound })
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
            let (resp, mut stopping) = (resp.clone(), stopping.clone());
            let listener = ClientListener::new(listener, security.clients());
            listeners.spawn(async move {
                // The listener also stops if the sender of the stop signal was dropped.
                let stopped = async { drop(stopping.wait_for(|stop| *stop).await) };
                resp.serve_with_grace_period(listener, port_kind, stopped, grace_period).await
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

fn bind(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    let port = address.port();
    quorate_net::listener::bind(address).with_context(|| {
        format!("cannot listen on {address}; is port {port} taken? {flag} chooses another address, or none")
    })
}
