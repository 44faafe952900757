//! Waits between two batches for the client's next input, or between two attempts of a blocked command.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use quorate_commands::protocol::Value;
use quorate_node::routing::Ending;
use tokio::time::{Instant, timeout, timeout_at};

use super::{CloseReason, Connection, Signal, receive};
use crate::blocking::BlockedCommand;
use crate::limits::{
    RESP_LINGER_TIMEOUT, RESP_OUTPUT_BYTES_MAX, RESP_STALL_MAX, SUBSCRIBER_OUTPUT_BYTES_MAX,
};
use crate::pubsub::PushMessage;

impl Connection {
    /// Returns the time at which the connection closes unless the client sends something. Subscribers and
    /// monitors only listen, so they have no idle timeout.
    fn idle_deadline(&self) -> Option<Instant> {
        let timeout_s = self.shared.config.timeout;
        let is_monitor = || self.session.subscriptions.as_ref().is_some_and(|own| own.is_monitor());
        let is_exempt = timeout_s == 0 || self.session.is_subscribed() || is_monitor();
        (!is_exempt).then(|| Instant::now() + Duration::from_secs(timeout_s))
    }

    /// Waits for one event and handles it: a signal, space in the socket, a push message or more input.
    pub(super) async fn wait(
        &mut self,
        mut signals: Pin<&mut impl Future<Output = Signal>>,
    ) -> Result<(), CloseReason> {
        if let Some(read_deadline) = self.read_deadline {
            return self.drain_input(read_deadline).await;
        }

        let unsent = self.has_unsent_output();
        let idle_deadline = self.idle_deadline();
        let output_len = self.output.len();
        let read_ahead_max = self.read_ahead_max();
        let stream = &mut self.stream;
        let parser = &self.parser;
        let input = &mut self.input;

        // Invalidation messages must reach a tracking client in time, so they are taken from the
        // queue even while a large reply is being sent.
        let takes_messages = self.session.tracking.is_some()
            || output_len < SUBSCRIBER_OUTPUT_BYTES_MAX && self.streamed.is_none();
        let subscriptions = &mut self.session.subscriptions;

        let ready = poll_fn(|cx| {
            if let Poll::Ready(signal) = signals.as_mut().poll(cx) {
                return Poll::Ready(Ok(Ready::Signal(signal)));
            }
            if unsent && stream.poll_writable(cx).is_ready() {
                return Poll::Ready(Ok(Ready::Writable));
            }
            if takes_messages
                && output_len < RESP_OUTPUT_BYTES_MAX
                && let Some(subscriptions) = subscriptions
                && let Poll::Ready(message) = subscriptions.poll(cx)
            {
                return Poll::Ready(Ok(Ready::Message(message)));
            }
            match output_len {
                ..RESP_OUTPUT_BYTES_MAX => {
                    receive::poll_receive(stream, parser, input, read_ahead_max, cx).map_ok(Ready::Received)
                }
                _ => Poll::Pending,
            }
        });

        let ready: io::Result<Ready> = match (self.stall_deadline, idle_deadline) {
            (Some(deadline), _) => timeout_at(deadline, ready).await.map_err(|_| CloseReason::Stalled)?,
            (None, Some(deadline)) => timeout_at(deadline, ready).await.map_err(|_| CloseReason::ByServer)?,
            (None, None) => ready.await,
        };

        match ready {
            Ok(Ready::Signal(Signal::Kill)) => Err(CloseReason::ByServer),
            Ok(Ready::Signal(Signal::Stop(read_deadline))) => {
                self.read_deadline = Some(read_deadline);
                self.drain_input(read_deadline).await
            }
            Ok(Ready::Writable) => self.send(),
            Ok(Ready::Message(message)) => self.push_message(message),
            Ok(Ready::Received(received @ 1..)) => {
                self.shared.metrics.bytes_in.add(received as u64);
                Ok(())
            }
            Ok(Ready::Received(0)) | Err(_) => Err(CloseReason::Disconnected),
        }
    }

    /// During shutdown, reads what the client has already sent, and waits for the rest of what it has begun.
    async fn drain_input(&mut self, read_deadline: Instant) -> Result<(), CloseReason> {
        if self.output.len() >= RESP_OUTPUT_BYTES_MAX {
            return self.send_when_writable().await;
        }

        let is_in_transaction = self.session.queue.is_some();
        // A client that never pauses must not keep the connection open until the listener aborts it.
        if !is_in_transaction && Instant::now() >= read_deadline {
            return Err(CloseReason::ByServer);
        }

        let unsent = self.has_unsent_output();
        let grace_period = if is_in_transaction || unsent {
            RESP_STALL_MAX
        } else if !self.input.is_empty()
            || self.parser.is_within_command()
            || !self.session.watched.is_empty()
        {
            RESP_LINGER_TIMEOUT
        } else {
            Duration::ZERO
        };

        let read_ahead_max = self.read_ahead_max();
        let stream = &mut self.stream;
        let parser = &self.parser;
        let input = &mut self.input;
        let ready = poll_fn(|cx| {
            if unsent && stream.poll_writable(cx)?.is_ready() {
                return Poll::Ready(Ok(Ready::Writable));
            }
            receive::poll_receive(stream, parser, input, read_ahead_max, cx).map_ok(Ready::Received)
        });
        let ready: Result<io::Result<Ready>, _> = timeout(grace_period, ready).await;

        match ready {
            Ok(Ok(Ready::Writable)) => self.send(),
            Ok(Ok(Ready::Received(received @ 1..))) => {
                self.received_during_shutdown = true;
                self.shared.metrics.bytes_in.add(received as u64);
                Ok(())
            }
            _ => Err(CloseReason::ByServer),
        }
    }

    /// If a command is blocked, waits until it should be retried. Input received meanwhile stays buffered.
    pub(super) async fn wait_if_blocked(
        &mut self,
        mut signals: Pin<&mut impl Future<Output = Signal>>,
    ) -> Result<(), CloseReason> {
        let Some(mut blocked) = self.session.blocked.take() else { return Ok(()) };
        while let Some(message) = self.wait_for_retry(&mut blocked, signals.as_mut()).await? {
            self.push_message(message)?;
        }
        self.session.blocked = Some(blocked);
        Ok(())
    }

    /// Waits until the blocked command should be retried, or returns a push message that arrives first.
    async fn wait_for_retry(
        &mut self,
        blocked: &mut BlockedCommand,
        signals: Pin<&mut impl Future<Output = Signal>>,
    ) -> Result<Option<PushMessage>, CloseReason> {
        while self.has_unsent_output() {
            self.send_when_writable().await?;
        }

        if self.session.client.presence.has(Ending::Broken) {
            return Err(CloseReason::Disconnected);
        }
        if self.read_deadline.is_some() {
            return unblock_at_shutdown(blocked).map(|()| None);
        }

        let read_ahead_max = self.read_ahead_max();
        let stream = &mut self.stream;
        let parser = &self.parser;
        let input = &mut self.input;
        let input_charge = &mut self.input_charge;
        let disconnected = async {
            while input.len() < read_ahead_max {
                match poll_fn(|cx| receive::poll_receive(stream, parser, input, read_ahead_max, cx)).await {
                    Ok(1..) => input_charge.grow_to(input.len()),
                    Ok(0) | Err(_) => return,
                }
            }
            // The read-ahead limit is reached, so reads can no longer detect the end of the input. Wait for
            // the socket itself to report that the client has closed it.
            stream.closed().await;
        };

        let client = self.session.client.clone();
        let subscriptions = &mut self.session.subscriptions;
        let message = poll_fn(|cx| subscriptions.as_mut().map_or(Poll::Pending, |some| some.poll(cx)));
        let Some(node) = self.shared.node() else { return Err(CloseReason::ByServer) };

        tokio::select! {
            // Check for a disconnect first: an attempt for a client that has left would lose the element or
            // the lock that it takes.
            biased;
            () = disconnected => return Err(CloseReason::Disconnected),
            signal = signals => match signal {
                Signal::Kill => return Err(CloseReason::ByServer),
                Signal::Stop(read_deadline) => {
                    self.read_deadline = Some(read_deadline);
                    unblock_at_shutdown(blocked)?;
                }
            },
            reply = client.unblocked() => blocked.finish_with(reply),
            () = blocked.wait(node, &self.shared.blocked) => {}
            message = message => return Ok(Some(message)),
        }
        Ok(None)
    }
}

/// Ends a blocked command as if it had timed out. A client that set no timeout expects no null reply, so its
/// connection closes instead. The command is between two attempts, so it has popped nothing.
fn unblock_at_shutdown(blocked: &mut BlockedCommand) -> Result<(), CloseReason> {
    if !blocked.has_timeout() {
        return Err(CloseReason::ByServer);
    }
    blocked.finish_with(Value::NullArray);
    Ok(())
}

/// The event that ended a connection's wait.
enum Ready {
    Signal(Signal),
    Writable,
    Message(PushMessage),
    /// This many bytes were read. 0 means that the client disconnected.
    Received(usize),
}
