//! Reloads certificate files that have changed, so that a renewed certificate needs no restart.

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use quorate_primitives::{blocking, task};
use quorate_transport::tls::Security;
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use crate::limits::TLS_FILES_INTERVAL;

/// The task that checks the certificate files. It ends when this is dropped.
pub(super) struct CertificateWatcher(AbortHandle);

impl CertificateWatcher {
    /// Checks the files regularly, and for each item of `requests`.
    pub(super) fn spawn(security: Security, requests: Option<BoxStream<'static, ()>>) -> Self {
        let mut requests = requests.unwrap_or_else(|| stream::pending().boxed()).fuse();
        let mut ticks = interval(TLS_FILES_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let watch = async move {
            loop {
                tokio::select! {
                    Some(()) = requests.next() => {}
                    _ = ticks.tick() => {}
                }
                if security.is_enabled() {
                    reload_certificates(security.clone()).await;
                }
            }
        };
        Self(task::spawn(watch).abort_handle())
    }
}

impl Drop for CertificateWatcher {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn reload_certificates(security: Security) {
    let reloaded = blocking::run(move || security.reload()).await;
    if let Err(error) = reloaded {
        warn!(%error, "cannot reload the TLS certificate files");
    }
}
