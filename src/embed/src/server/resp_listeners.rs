//! Starts and stops the Redis listeners (standalone, cluster and Unix socket).

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use quorate_cluster::{ClusterNode, Starting};
use quorate_config::Config;
use quorate_config::load::{Origin, RawSetting};
use quorate_redis_server::{DumpWriter, ListenerKind, Resp};
use quorate_transport::listener::{bind, bind_one_family, bind_unix};
use quorate_transport::tls::{ClientListener, Security};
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
        let is_from_redis =
            |raw: &RawSetting| raw.name == "resp" && matches!(raw.origin, Origin::RedisDirective(_));
        // With several addresses, or with Redis's configuration, an IPv6 address accepts only IPv6 clients.
        // That matches Redis, where `bind ::` admits no IPv4 client.
        let is_one_family = !config.resp_others.is_empty() || config.sources.iter().any(is_from_redis);
        let bind_resp = if is_one_family { bind_one_family } else { bind };

        if let Some(first) = &mut config.resp {
            let listener = bind_resp(*first).with_context(|| cannot_listen(*first, "--resp"))?;
            *first = listener.local_addr()?;
            bound.push((ListenerKind::Standalone, listener));
            for &(address, is_optional) in &config.resp_others {
                match bind_resp(address) {
                    Ok(listener) => bound.push((ListenerKind::Standalone, listener)),
                    // An optional address may be unavailable, but not in use: its clients would then reach
                    // another server.
                    Err(error) if is_optional && error.kind() != ErrorKind::AddrInUse => {
                        info!(%address, %error, "not listening on this optional address");
                    }
                    Err(error) => return Err(error).context(cannot_listen(address, "--resp")),
                }
            }
        }

        if let Some(address) = &mut config.resp_cluster {
            let listener = bind(*address).with_context(|| cannot_listen(*address, "--resp-cluster"))?;
            *address = listener.local_addr()?;
            bound.push((ListenerKind::Cluster, listener));
        }

        let mut unix = None;
        if let Some(path) = &config.unixsocket {
            let listener = bind_unix(path, config.unixsocketperm).with_context(|| {
                format!(
                    "cannot listen on {}; --unixsocket needs an unused path in a writable directory",
                    path.display()
                )
            })?;
            unix = Some((listener, SocketFile(path.clone())));
        }

        Ok(Self { bound, unix })
    }

    /// Starts serving clients. Until the node has started, commands wait briefly and then get a `LOADING`
    /// error. At shutdown, running commands have `grace_period` to finish.
    pub(super) fn serve(
        self,
        config: &Config,
        security: &Security,
        starting: &Starting,
        grace_period: Duration,
        dump_writer: Option<DumpWriter>,
    ) -> RespServing {
        let mut resp = Resp::new(config.clone(), starting.clone());
        if let Some(writer) = dump_writer {
            resp = resp.with_dump_writer(writer);
        }

        let (stop, stopping) = watch::channel(false);
        let mut listeners = JoinSet::new();
        for (port_kind, listener) in self.bound {
            let resp = resp.clone();
            let stopped = stopped(stopping.clone());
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
    /// Lets the started node expose the Redis metrics, and execute Redis commands that arrive over other
    /// protocols.
    pub(super) fn attach(&self, node: &ClusterNode) {
        self.resp.register(node);
    }

    /// Resolves if a listener ends before [`Self::stop`], which only a panic causes.
    pub(super) async fn failed(&mut self) {
        if self.listeners.join_next().await.is_none() {
            // There are no Redis listeners, so none can fail.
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

/// Waits for the stop signal. Also resolves if the sender of the signal was dropped.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stop| *stop).await;
}

fn cannot_listen(address: SocketAddr, flag: &str) -> String {
    let port = address.port();
    format!(
        "cannot listen on {address}; is the address local, and port {port} free? {flag} chooses another address, or none"
    )
}
