//! The releases of locks and fill leases that run in the background, and that [`Client::close`] waits for.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Client;

/// The longest time for which closing a client waits for its releases.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The pending releases of a client and its clones, each of which has a receiver of this channel. Its value
/// is whether the client has been closed.
#[derive(Debug, Default)]
pub(crate) struct Releases(watch::Sender<bool>);

/// A release counts as pending until this value is dropped.
#[derive(Debug)]
pub(crate) struct PendingRelease(watch::Receiver<bool>);

impl PendingRelease {
    /// Waits until the client has been closed.
    pub(crate) async fn client_closed(&mut self) {
        let _ = self.0.wait_for(|is_closed| *is_closed).await;
    }
}

impl Releases {
    pub(crate) fn begin(&self) -> PendingRelease {
        PendingRelease(self.0.subscribe())
    }

    /// Runs a release in the background. Without a runtime, the lock or the lease expires instead.
    pub(crate) fn spawn(&self, release: impl Future<Output = ()> + Send + 'static) {
        let Ok(runtime) = Handle::try_current() else { return };
        let pending = self.begin();
        runtime.spawn(async move {
            release.await;
            drop(pending);
        });
    }
}

impl Client {
    /// Ends the waits for locks of this client and its clones, and waits for up to a second for the releases
    /// that are pending: those of cancelled waits and loads, and of dropped [guards](crate::LockGuard). Call
    /// it before the program exits, or these locks can stay until their TTL ends.
    ///
    /// From now on, [`Self::lock`] fails with [`ClientError::Closed`](crate::ClientError::Closed). Existing
    /// guards keep their locks, and the connections close when the last clone is dropped.
    pub async fn close(&self) {
        let releases = &self.shared.releases.0;
        releases.send_replace(true);
        let _ = timeout(CLOSE_WAIT_MAX, releases.closed()).await;
    }
}
