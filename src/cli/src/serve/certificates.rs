//! Reloads certificates that change while the node runs. It checks their files regularly, and at SIGHUP.

use quorate_net::tls::Security;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use crate::limits::TLS_FILES_INTERVAL;

/// Loads changed files until it is dropped. Once it exists, SIGHUP does not end the process.
pub(super) struct CertificateWatcher(AbortHandle);

impl CertificateWatcher {
    /// Starts to watch the files. Without certificates it only handles the signal.
    ///
    /// # Errors
    /// Fails if the signal cannot be handled.
    pub(super) fn new(security: Security) -> std::io::Result<Self> {
        let mut hangup = signal(SignalKind::hangup())?;
        let mut ticks = interval(TLS_FILES_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let watch = async move {
            loop {
                tokio::select! {
                    _ = hangup.recv() => {}
                    _ = ticks.tick() => {}
                }
                if security.is_enabled() {
                    reload(security.clone()).await;
                }
            }
        };
        Ok(Self(tokio::spawn(watch).abort_handle()))
    }
}

impl Drop for CertificateWatcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn reload(security: Security) {
    let reloaded = quorate_base::blocking::run(move || security.reload()).await;
    if let Err(error) = reloaded {
        warn!(%error, "cannot check the certificate files");
    }
}
