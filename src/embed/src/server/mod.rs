//! The steps that start and stop a node. They are public for `quorate serve`, which does the work of a
//! process, such as setting up logging, between them. Applications use [`Builder`](crate::Builder) instead,
//! because this module exposes the types of the inner crates, and changes with them.
//!
//! 1. [`complete_settings`], [`set_aside_removed_node`] and [`fit_settings`] prepare the settings.
//! 2. [`Listeners::bind`] takes the client ports, and [`Server::listen`] reports the startup progress
//!    there.
//! 3. [`Server::open`] opens the data directory, and starts the node.
//! 4. [`Server::stop_cause`] waits until the node must stop, and [`Server::shutdown`] stops it.

mod certificates;
mod dumps;
mod resp_listeners;
mod settings;
mod shutdown;
mod startup_report;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use quorate_cluster::{ClusterNode, Starting};
use quorate_config::Config;
use quorate_config::settings::Settings;
use quorate_http::ServedRoutes;
use quorate_redis_server::DumpWriter;
use quorate_transport::tls::{ClientListener, Security};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tracing::info;

use self::certificates::CertificateWatcher;
use self::dumps::Dumps;
use self::resp_listeners::RespListeners;
pub(crate) use self::settings::is_given;
pub use self::settings::{
    complete_settings, fit_settings, log_plan, set_aside_removed_node, settings_warnings, warn_set_aside,
};
pub use self::shutdown::StopCause;
use self::shutdown::{ClientListeners, ShutdownBudget};
pub use self::startup_report::report_until_ready;
use crate::limits::STARTUP_HOLD_MAX;

/// The functions that only the binary adds to a node.
#[derive(Default)]
pub struct Hooks {
    /// The function that writes the file of `--dbfilename`.
    pub dump_writer: Option<DumpWriter>,
    /// Each item makes the node reload its certificates at once, in addition to the regular checks.
    pub reload_requests: Option<BoxStream<'static, ()>>,
}

/// The client listeners of a node, which are bound but do not serve yet.
pub struct Listeners {
    http: Option<TcpListener>,
    http_address: SocketAddr,
    resp: RespListeners,
}

impl Listeners {
    /// Binds the client addresses in `config`, and replaces the Redis addresses with the actual ones.
    ///
    /// # Errors
    /// Fails if an address cannot be bound. The message names the flag that chooses another.
    pub fn bind(config: &mut Config) -> anyhow::Result<Self> {
        let http = config.serves_http.then(|| bind_http(config.http)).transpose()?;
        let http_address = http.as_ref().map_or(Ok(config.http), TcpListener::local_addr)?;

        Ok(Self { http, http_address, resp: RespListeners::bind(config)? })
    }

    /// Returns the address of the HTTP listener. It has no meaning if the node does not serve HTTP.
    pub fn http(&self) -> SocketAddr {
        self.http_address
    }
}

fn bind_http(http: SocketAddr) -> anyhow::Result<TcpListener> {
    let port = http.port();
    quorate_transport::listener::bind(http).with_context(|| {
        format!("cannot listen on {http}; is the address local, and port {port} free? --http chooses another address")
    })
}

/// The listeners of a node while they serve, and the task that reloads their certificates.
pub struct Server {
    /// The listeners' handle to the node, which exists before the node has started.
    starting: Starting,
    http: SocketAddr,
    routes: Arc<ServedRoutes>,
    clients: ClientListeners,
    /// How the shutdown timeout is divided between client requests and the node.
    budget: ShutdownBudget,
    dumps: Option<Dumps>,
    _certificates: CertificateWatcher,
}

impl Server {
    /// Starts serving clients. This comes before [`Self::open`], which may take a while, so that clients can
    /// see the startup progress.
    pub fn listen(listeners: Listeners, settings: &Settings, security: Security, hooks: Hooks) -> Self {
        let Listeners { http: listener, http_address: http, resp } = listeners;
        let config = &settings.node;
        let budget = ShutdownBudget::of(settings);
        let starting = Starting::secured(security.clone()).holding_requests(STARTUP_HOLD_MAX);
        startup_report::warn_unencrypted(config);

        let (stop_http, stopped) = oneshot::channel();
        let stopped = async { stopped.await.unwrap_or_default() };
        let routes = Arc::new(ServedRoutes::new(starting.clone(), config.http_connections));
        let serving = match listener {
            Some(listener) => tokio::spawn(quorate_http::serve_with_grace_period(
                ClientListener::new(listener, security.clients()),
                routes.clone(),
                stopped,
                budget.clients(),
            )),
            // Without HTTP, a task that only waits for the stop signal stands in for the listener.
            None => tokio::spawn(stopped.map(Ok)),
        };

        let resp = resp.serve(config, &security, &starting, budget.clients(), hooks.dump_writer);
        let clients = ClientListeners::new(serving, stop_http, resp);
        info!(node = config.id, http = %shown_http(config, http), "starting");

        let certificates = CertificateWatcher::spawn(security, hooks.reload_requests);
        let dumps = Dumps::of(config, hooks.dump_writer);
        Self { starting, http, routes, clients, budget, dumps, _certificates: certificates }
    }

    pub(crate) fn routes(&self) -> Arc<ServedRoutes> {
        self.routes.clone()
    }

    /// Opens the data directory, starts the node and connects the listeners to it. The node then forms or
    /// joins its cluster in the background.
    ///
    /// # Errors
    /// As for [`ClusterNode::start`].
    pub fn open(&self, config: Config) -> BoxFuture<'_, anyhow::Result<ClusterNode>> {
        Box::pin(async move {
            let http = shown_http(&config, self.http);
            let node = self.starting.start(config, self.http).await?;

            self.clients.resp.attach(&node);
            self.routes.build();
            info!(node = node.id(), %http, "serving");
            Ok(node)
        })
    }
}

fn shown_http(config: &Config, http: SocketAddr) -> String {
    if config.serves_http { http.to_string() } else { "none".to_owned() }
}
