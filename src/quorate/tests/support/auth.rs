//! In-process test clusters with authentication enabled.

use std::os::unix::fs::PermissionsExt;

use quorate_config::Config;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{Cluster, HttpResponse, Redis};

/// The root token of every such cluster.
const ROOT: &str = "root-token-of-the-tests-0123456789abcdef";

/// A cluster that requires tokens.
pub(crate) struct AuthCluster {
    pub(crate) cluster: Cluster,
    _root: NamedTempFile,
}

impl AuthCluster {
    /// Starts a single-node cluster.
    pub(crate) async fn single() -> Self {
        Self::single_with(|_| {}).await
    }

    /// Starts a single-node cluster with a custom configuration.
    pub(crate) async fn single_with(configure: impl FnOnce(&mut Config)) -> Self {
        let root = root_file();
        let cluster = Cluster::single_with(|config| {
            enable_auth(config, &root);
            configure(config);
        })
        .await;
        Self { cluster, _root: root }
    }

    /// A cluster of `nodes` nodes.
    pub(crate) async fn of(nodes: u64) -> Self {
        let root = root_file();
        let cluster = Cluster::of_with(nodes, |config| enable_auth(config, &root)).await;
        Self { cluster, _root: root }
    }

    /// Sends a request to the first node, with an optional token.
    pub(crate) async fn call(
        &self,
        token: Option<&str>,
        method: &str,
        path: &str,
        body: &str,
    ) -> HttpResponse {
        self.call_at(0, token, method, path, body).await
    }

    /// Sends a request to the node at `index`.
    pub(crate) async fn call_at(
        &self,
        index: usize,
        token: Option<&str>,
        method: &str,
        path: &str,
        body: &str,
    ) -> HttpResponse {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let headers: Vec<(&str, &str)> = bearer.iter().map(|b| ("authorization", b.as_str())).collect();
        self.cluster.client(index).send(method, path, &headers, body.to_owned()).await
    }

    /// Sends a request to the first node with the root token.
    pub(crate) async fn as_root(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        self.call(Some(ROOT), method, path, body).await
    }

    /// Creates a token with these rules. Returns its id and the token.
    pub(crate) async fn token(&self, name: &str, allow: &[&str]) -> (String, String) {
        self.create_token(&json!({"name": name, "allow": allow})).await
    }

    /// Creates a token from a request body. Returns its id and the token.
    pub(crate) async fn create_token(&self, body: &Value) -> (String, String) {
        let created = self.as_root("POST", "/v1/tokens", &body.to_string()).await.json(201);
        let text = |name: &str| created[name].as_str().unwrap().to_owned();
        (text("id"), text("token"))
    }

    /// Opens a RESP connection authenticated with `token`.
    pub(crate) async fn redis(&self, token: &str) -> Redis {
        let mut redis = Redis::connect(self.cluster.servers[0].resp).await;
        assert_eq!(redis.call(&format!("AUTH {token}")).await, "+OK");
        redis
    }

    /// The root token.
    pub(crate) fn root() -> &'static str {
        ROOT
    }

    /// Stops every node.
    pub(crate) async fn stop(self) {
        self.cluster.stop().await;
    }
}

fn root_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("{ROOT}\n")).unwrap();
    std::fs::set_permissions(file.path(), PermissionsExt::from_mode(0o600)).unwrap();
    file
}

fn enable_auth(config: &mut Config, root: &NamedTempFile) {
    config.auth = true;
    config.root_token_file = Some(root.path().to_owned());
}
