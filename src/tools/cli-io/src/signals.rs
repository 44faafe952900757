//! The signals that end a command.

use tokio::signal::unix::{SignalKind, signal};

/// The listeners for the termination signals, SIGTERM and SIGINT.
#[derive(Debug)]
pub struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    /// Installs handlers for SIGTERM and SIGINT, which would otherwise terminate the process.
    ///
    /// # Errors
    /// The operating system refuses to register a handler.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for either signal.
    pub async fn next(&mut self) {
        self.next_kind().await;
    }

    /// Waits for either signal, and returns which one has arrived.
    pub async fn next_kind(&mut self) -> SignalKind {
        tokio::select! {
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
        }
    }
}
