//! The caller's handle for a call in flight.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::CallError;
use super::link::Link;
use super::pending::CallResult;

/// A queued call. Dropping it cancels the call: if its frame is still queued, it is not sent.
#[derive(Debug)]
pub(super) struct WaitingCall {
    link: Arc<Link>,
    call: u64,
    result: oneshot::Receiver<CallResult>,
    done: bool,
}

impl WaitingCall {
    /// Returns the handle of call number `call` on `link`.
    pub(super) fn new(link: Arc<Link>, call: u64, result: oneshot::Receiver<CallResult>) -> Self {
        Self { link, call, result, done: false }
    }

    /// Waits up to `timeout` for the response.
    pub(super) async fn wait(mut self, timeout: Duration) -> Result<Bytes, CallError> {
        let result = tokio::time::timeout(timeout, &mut self.result).await;
        self.done = result.is_ok();
        match result {
            Ok(result) => result.unwrap_or_else(|_| Err(CallError::Lost("the link is gone".into()))),
            Err(_) => self.timed_out(),
        }
    }

    fn timed_out(&mut self) -> Result<Bytes, CallError> {
        self.done = true;
        match self.link.cancel(self.call) {
            Some(true) => Err(CallError::Lost("response timed out".into())),
            Some(false) => Err(CallError::NotSent("not sent in time".into())),
            // The result arrived just as the time ran out.
            None => {
                self.result.try_recv().unwrap_or_else(|_| Err(CallError::Lost("response timed out".into())))
            }
        }
    }
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        if !self.done {
            self.link.cancel(self.call);
        }
    }
}
