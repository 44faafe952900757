//! Stores the credentials of this node's configuration in its data directory, and makes the authenticator
//! reject those that the configuration has [lost](ConfiguredCredentials).

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use quorate_auth::{Authenticator, ConfiguredCredentials, Credentials, User};
use tokio::sync::Mutex;

use crate::catalog::users::write_file;
use crate::storage::file_modes::CREDENTIALS_FILE;

/// The credentials as a start finds them.
#[derive(Debug)]
pub(super) struct CredentialFile {
    path: PathBuf,
    credentials: ConfiguredCredentials,
    /// The content of the file, if it exists.
    written: Option<Credentials>,
}

impl CredentialFile {
    /// Reads the file in `data_dir`, and compares it with the `configured` users.
    pub(super) fn read(data_dir: &Path, configured: &[User]) -> anyhow::Result<Self> {
        let path = data_dir.join(CREDENTIALS_FILE);
        let written: anyhow::Result<Option<Credentials>> = match std::fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map(Some).map_err(Into::into),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        };
        let written = written.with_context(|| {
            format!(
                "cannot read {}; if you delete it, the node accepts every password that the cluster stores",
                path.display()
            )
        })?;

        let mut credentials = ConfiguredCredentials::default();
        credentials.configure(configured);
        if let Some(written) = &written {
            credentials.remember(written);
        }
        Ok(Self { path, credentials, written })
    }

    /// Returns whether the configuration has, or has lost, a credential of this user.
    pub(super) fn mentions(&self, name: &str) -> bool {
        self.credentials.record().names().any(|other| other == name)
    }
}

/// Keeps the file and the authenticator in step with the configuration.
pub(super) struct LostCredentials {
    file: Mutex<CredentialFile>,
    authenticator: Arc<Authenticator>,
}

impl LostCredentials {
    pub(super) fn new(file: CredentialFile, authenticator: Arc<Authenticator>) -> Self {
        authenticator.reject(file.credentials.lost());
        Self { file: Mutex::new(file), authenticator }
    }

    /// Returns the present state.
    pub(super) async fn get(&self) -> ConfiguredCredentials {
        self.file.lock().await.credentials.clone()
    }

    /// Returns whether the file exists.
    pub(super) async fn is_recorded(&self) -> bool {
        self.file.lock().await.written.is_some()
    }

    /// Forgets the lost credentials that the cluster has revoked too. The authenticator must have the current
    /// registry.
    pub(super) async fn forget_revoked(&self) {
        if self.file.lock().await.credentials.lost().is_empty() {
            return;
        }
        let registry = self.authenticator.subscribe();
        self.update(|credentials| credentials.forget_revoked(&registry.borrow())).await;
    }

    /// Changes the credentials, and stores them. If that fails, the change still applies until the node
    /// stops.
    pub(super) async fn update(&self, change: impl FnOnce(&mut ConfiguredCredentials)) {
        let mut file = self.file.lock().await;
        change(&mut file.credentials);
        self.authenticator.reject(file.credentials.lost());

        let record = file.credentials.record();
        if file.written.as_ref().map_or(record.is_empty(), |written| *written == record) {
            return;
        }
        let json = serde_json::to_string(&record).expect("names and hashes are valid JSON");
        match write_file(file.path.clone(), json).await {
            Ok(()) => file.written = Some(record),
            Err(error) => {
                tracing::warn!(%error, "the next start may accept a password that the configuration has lost")
            }
        }
    }
}
