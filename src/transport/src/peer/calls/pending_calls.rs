//! The pending calls of one link (the outbound connection of one class of traffic to one peer), and the
//! delivery of their results.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::peer::CallError;
use crate::peer::wire::frame::{FrameKind, PeerFrame};

/// The result of a call.
pub(crate) type CallResult = Result<Bytes, CallError>;

/// Converts a `Response` or a `Dropped` frame, by which the peer says why no response will come.
pub(crate) fn result_of(frame: PeerFrame) -> CallResult {
    match frame.kind {
        FrameKind::Dropped => Err(CallError::Lost(String::from_utf8_lossy(&frame.body).into_owned())),
        _ => Ok(frame.body),
    }
}

#[derive(Debug)]
struct PendingCall {
    result_tx: oneshot::Sender<CallResult>,
    /// Whether the frame was handed to the socket. From then on the call may have arrived.
    sent: bool,
    /// When a fragment of a large call or response was last sent or received. Such progress extends the
    /// call's timeout.
    last_fragment: Option<Instant>,
}

/// The calls that await a response, by number.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    calls: BTreeMap<u64, PendingCall>,
}

impl Pending {
    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(crate) fn add(&mut self, call: u64) -> oneshot::Receiver<CallResult> {
        let (result_tx, result) = oneshot::channel();
        self.calls.insert(call, PendingCall { result_tx, sent: false, last_fragment: None });
        result
    }

    /// Marks a call as sent, just before its frame is written. Returns `false` if the call was cancelled, in
    /// which case the frame must not be sent.
    pub(crate) fn mark_sent(&mut self, call: u64) -> bool {
        self.calls.get_mut(&call).map(|call| call.sent = true).is_some()
    }

    pub(crate) fn record_fragment(&mut self, call: u64) {
        if let Some(call) = self.calls.get_mut(&call) {
            call.last_fragment = Some(Instant::now());
        }
    }

    pub(crate) fn last_fragment(&self, call: u64) -> Option<Instant> {
        self.calls.get(&call)?.last_fragment
    }

    /// Completes one call. The response to a cancelled call is dropped.
    pub(crate) fn finish(&mut self, call: u64, result: CallResult) {
        if let Some(call) = self.calls.remove(&call) {
            let _ = call.result_tx.send(result);
        }
    }

    /// Cancels a call. Returns `Some(sent)` if it was still pending.
    pub(crate) fn cancel(&mut self, call: u64) -> Option<bool> {
        self.calls.remove(&call).map(|call| call.sent)
    }

    pub(crate) fn has_any(&self, calls: RangeInclusive<u64>) -> bool {
        self.calls.range(calls).next().is_some()
    }

    /// Removes the calls with these numbers, and returns them.
    pub(crate) fn split_off(&mut self, calls: RangeInclusive<u64>) -> Self {
        let mut removed = self.calls.split_off(calls.start());
        self.calls.append(&mut removed.split_off(&(calls.end() + 1)));
        Self { calls: removed }
    }

    /// Ends every call, in order. Calls that were sent are lost for `reason`, and the others fail with
    /// `unsent`.
    pub(crate) fn fail_all(&mut self, reason: &str, unsent: &CallError) {
        for call in std::mem::take(&mut self.calls).into_values() {
            let error = if call.sent { CallError::Lost(reason.to_owned()) } else { unsent.clone() };
            let _ = call.result_tx.send(Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_that_were_sent_are_lost() {
        let mut pending = Pending::default();
        let mut sent = pending.add(1);
        let mut queued = pending.add(2);
        assert!(pending.mark_sent(1));
        let unsent = CallError::NotSent("down".into());
        pending.fail_all("broke", &unsent);
        assert_eq!(sent.try_recv(), Ok(Err(CallError::Lost("broke".into()))));
        assert_eq!(queued.try_recv(), Ok(Err(unsent)));
        assert_eq!(pending.len(), 0);
    }

    #[test]
    fn call_cancelled_in_the_queue_is_never_sent() {
        let mut pending = Pending::default();
        let _result = pending.add(1);
        assert_eq!(pending.cancel(1), Some(false));
        assert!(!pending.mark_sent(1));
        pending.finish(1, Ok(Bytes::new()));
        assert_eq!(pending.cancel(1), None);
    }
}
