//! The two listeners of the Redis protocol, as `serve` starts and stops them.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::info;

use quorate_common::config::Config;
use quorate_node::{Node, Starting};
use quorate_resp::{Face, Resp};
use quorate_net::tls::{ClientListener, Security};

/// Listeners that are bound but do not serve yet.
pub(super) struct RespListeners {
    bound: Vec<(Face, TcpListener)>,
}

/// Listeners that serve.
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
    pub(super) async fn bind(config: &mut Config) -> anyhow::Result<Self> {
        let mut bound = Vec::new();
        for (face, flag, address) in [
            (Face::Plain, "--resp", &mut config.resp),
            (Face::Cluster, "--resp-cluster", &mut config.resp_cluster),
        ] {
            if let Some(address) = address {
                let listener = bind(*address, flag).await?;
                *address = listener.local_addr()?;
                bound.push((face, listener));
            }
        }
        Ok(Self { bound })
    }

    /// Serves clients. Until the node has started, they get the answer that it is loading. After a stop,
    /// running commands may take `patience` to finish.
    pub(super) fn serve(
        self,
        config: &Config,
        security: &Security,
        starting: &Starting,
        patience: Duration,
    ) -> RespServing {
        let resp = Resp::new(config.clone(), starting.clone());
        let (stop, stopping) = watch::channel(false);
        let mut listeners = JoinSet::new();
        for (face, listener) in self.bound {
            let (resp, mut stopping) = (resp.clone(), stopping.clone());
            let listener = ClientListener::new(listener, security.clients());
            listeners.spawn(async move {
                // If the sender was dropped, the listener stops too.
                let stopped = async { drop(stopping.wait_for(|stop| *stop).await) };
                resp.serve_within(listener, face, stopped, patience).await
            });
        }
        if let Some(resp) = config.resp {
            info!(%resp, "speaking the Redis protocol");
        }
        RespServing { resp, stop, listeners }
    }
}

impl RespServing {
    /// Makes the Redis protocol known to the node.
    pub(super) fn join(&self, node: &Node) {
        self.resp.join(node);
    }

    /// Resolves if a listener ends before [`Self::stop`], which only a panic causes.
    pub(super) async fn failed(&mut self) {
        if self.listeners.join_next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Accepts no more connections, and lets running commands finish within the `patience` given to `serve`.
    pub(super) async fn stop(mut self) {
        self.stop.send_replace(true);
        while self.listeners.join_next().await.is_some() {}
    }
}

async fn bind(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    let port = address.port();
    TcpListener::bind(address).await.with_context(|| {
        format!("cannot listen on {address}; is port {port} taken? {flag} chooses another address, or none")
    })
}
