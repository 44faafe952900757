//! Ends a connection without destroying the replies that its client has yet to receive.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::ProtocolError;
use tokio::io::AsyncWriteExt;

use super::{CloseReason, Connection, receive};

impl Connection {
    /// Ends the connection. If the client can still receive the remaining replies, sends them first. It
    /// then discards input for a while (*lingers*), because closing a socket with unread input would
    /// destroy them.
    pub(super) async fn close(&mut self, reason: CloseReason) -> io::Result<()> {
        self.section = None;
        self.session.tracking = None;
        self.session.subscriptions = None;
        let addr = self.session.client.addr;
        let mut is_idle = matches!(reason, CloseReason::ByServer) && !self.received_during_shutdown;

        match reason {
            CloseReason::Disconnected | CloseReason::Evicted => return Ok(()),
            CloseReason::Truncated(error) => {
                tracing::warn!(%addr, %error, "disconnected a Redis client in the middle of a large reply");
                return Ok(());
            }
            CloseReason::Stalled => {
                self.shared.metrics.stalled.fetch_add(1, Relaxed);
                let bytes = self.output.len();
                tracing::warn!(%addr, bytes, "disconnected a Redis client that is not reading its replies");
                return Ok(());
            }
            CloseReason::Malformed(error) => {
                self.shared.metrics.malformed.fetch_add(1, Relaxed);
                match error {
                    ProtocolError::Foreign if self.shared.metrics.may_warn_of_foreign() => tracing::warn!(
                        %addr,
                        "closed a Redis connection that received HTTP or another protocol: possible \
                         cross-protocol attack from a web page or another program (logged at most once a \
                         minute)"
                    ),
                    _ => tracing::debug!(%addr, %error, "closing a Redis connection after a protocol error"),
                }
                self.prepare_output();
                self.session.write_reply(&Value::err(error), &mut self.output);
            }
            CloseReason::ByServer | CloseReason::ByCommand => {}
        }

        while self.has_unsent_output() {
            if self.send_when_writable().await.is_err() {
                return Ok(());
            }
        }
        if self.stream.has_unacknowledged_output() {
            is_idle = false;
            receive::await_delivery(&mut self.stream).await;
        }

        self.stream.shutdown().await?;
        if is_idle {
            receive::linger_unless_idle(&mut self.stream).await;
        } else {
            receive::linger(&mut self.stream).await;
        }
        Ok(())
    }
}
