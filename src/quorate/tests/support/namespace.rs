//! One single-node cluster for all tests that only send commands. Each test gets a namespace of its own.

use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::OnceCell;

use super::{Client, Cluster, Redis, Server};

struct SharedCluster {
    cluster: Cluster,
    /// A static is never dropped, so a child shell removes the data directory when this process exits and
    /// thereby closes this pipe.
    _cleanup: ChildStdin,
}

impl SharedCluster {
    async fn start() -> Self {
        let cluster = Cluster::single().await;
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"read -r _; rm -rf "$0""#]).arg(&cluster.servers[0].node.config().data_dir);
        Self { cluster, _cleanup: shell.stdin(Stdio::piped()).spawn().unwrap().stdin.take().unwrap() }
    }
}

/// An empty namespace of the shared cluster. A test that changes anything else starts a [`Cluster`].
pub(crate) struct Namespace {
    pub(crate) name: String,
    /// A client for which `$ns` in a path is this namespace.
    pub(crate) client: Client,
    server: &'static Server,
    database: u32,
}

impl Namespace {
    pub(crate) async fn new() -> Self {
        static SHARED: OnceCell<SharedCluster> = OnceCell::const_new();
        static NEXT_DATABASE: AtomicU32 = AtomicU32::new(1);
        let server = &SHARED.get_or_init(SharedCluster::start).await.cluster.servers[0];
        let database = NEXT_DATABASE.fetch_add(1, Ordering::Relaxed);
        let name = format!("db{database}");
        let client = Client::new(server.http).in_namespace(&name);
        client.put("/v1/namespaces/$ns", &format!(r#"{{"db":{database}}}"#)).await.json(200);
        Self { name, client, server, database }
    }

    /// Opens a connection that has selected this namespace.
    pub(crate) async fn redis(&self) -> Redis {
        let mut redis = Redis::connect(self.server.resp).await;
        assert_eq!(redis.call(&format!("SELECT {}", self.database)).await, "+OK");
        redis
    }
}
