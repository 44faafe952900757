//! Sends replies and push messages at the pace at which the client reads them.

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use bytes::Buf;
use quorate_node::routing::Ending;
use quorate_runtime::clock;
use tokio::time::{Instant, sleep_until, timeout};

use super::{CloseReason, Connection, buffers};
use crate::acl;
use crate::large_reply::LargeReply;
use crate::limits::{
    RESP_OUTPUT_BYTES_MAX, RESP_OUTPUT_PAUSE_BYTES, RESP_OUTPUT_PAUSE_TIMEOUT, RESP_STALL_MAX,
};
use crate::pubsub::{PushMessage, StreamedMessage};
use crate::session::Session;

impl Connection {
    /// Encodes the rest of a large reply as the client reads it.
    pub(super) async fn stream_reply(&mut self, mut reply: Box<LargeReply>) -> Result<(), CloseReason> {
        // The time spent waiting for the client to read does not count for the slow log.
        let mut encoding = Duration::ZERO;
        while !self.session.client.presence.has(Ending::Broken) {
            if self.session.client.presence.has(Ending::Killed) {
                return Err(CloseReason::Disconnected);
            }
            let started_at = Instant::now();
            let piece = reply.next_piece().await.map_err(|error| CloseReason::Truncated(Box::new(error)))?;
            encoding += started_at.elapsed();
            let Some(piece) = piece else { break };
            self.output.extend_from_slice(&piece);
            self.send()?;
            self.pause_for_reader().await?;
            while self.output.len() >= RESP_OUTPUT_BYTES_MAX {
                self.send_when_writable().await?;
            }
        }
        if let Some((node, streamed)) = self.shared.node().zip(self.session.replies.streamed_request.take()) {
            let (request, took) = *streamed;
            if node.slow_log().is_slow(took + encoding) {
                node.slow_log().record(request, took + encoding);
            }
        }
        Ok(())
    }

    /// Pauses a pipeline until the client has read most of its replies, which keeps the reply buffer small.
    /// The pause times out, because many clients read nothing until they have sent the whole pipeline.
    pub(super) async fn pause_for_reader(&mut self) -> Result<(), CloseReason> {
        while self.output.len() >= RESP_OUTPUT_PAUSE_BYTES && !self.is_not_reading {
            match timeout(RESP_OUTPUT_PAUSE_TIMEOUT, self.send_when_writable()).await {
                Ok(sent) => sent?,
                Err(_) => self.is_not_reading = true,
            }
        }
        Ok(())
    }

    pub(super) async fn send_when_writable(&mut self) -> Result<(), CloseReason> {
        let stall_deadline = self.stall_deadline.unwrap_or_else(|| Instant::now() + RESP_STALL_MAX);
        tokio::select! {
            ready = poll_fn(|cx| self.stream.poll_writable(cx)) => if ready.is_err() {
                self.session.client.presence.record(Ending::Broken);
            },
            () = sleep_until(stall_deadline) => return Err(CloseReason::Stalled),
        }
        self.send()
    }

    /// Writes as much buffered output to the socket as possible without waiting.
    pub(super) fn send(&mut self) -> Result<(), CloseReason> {
        // Invalidation messages queue behind unread replies, so a client that uses `CLIENT TRACKING` gets a
        // shorter write timeout.
        let stall_max =
            if self.session.tracking.is_some() { self.shared.tracker.timeout } else { RESP_STALL_MAX };

        // The replies of an evicted client may be incomplete.
        if !self.session.reserve_output(self.output.len()) {
            return Err(CloseReason::Evicted);
        }

        let sent = if self.session.client.presence.has(Ending::Broken) {
            Err(io::ErrorKind::BrokenPipe.into())
        } else {
            self.send_now()
        };
        match sent {
            Ok(()) => self.stall_deadline = None,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.stall_deadline.get_or_insert_with(|| Instant::now() + stall_max);
            }
            // The connection is broken, but it stays open for reading, because the kernel still
            // returns the commands that arrived before the reset.
            Err(_) => {
                self.session.client.presence.record(Ending::Broken);
                self.streamed = None;
                self.stall_deadline = None;
                self.output.clear();
            }
        }

        if let Some(subscriptions) = &self.session.subscriptions {
            let since = self.stall_deadline.and_then(|deadline| deadline.checked_sub(stall_max));
            subscriptions.mailbox().set_socket_full_since(since);
        }

        buffers::shrink(&mut self.output, &mut self.session.output_charge, RESP_OUTPUT_PAUSE_BYTES);
        Ok(())
    }

    fn send_now(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match self.stream.try_write(&self.output)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => {
                    if sent == self.output.len() {
                        self.output.clear()
                    } else {
                        self.output.advance(sent)
                    }
                    self.stall_deadline = None;
                    self.is_not_reading = false;
                    self.shared.metrics.bytes_out.add(sent as u64);
                }
            }
            if let Some(streamed) = self.streamed.take_if(|_| self.output.is_empty()) {
                self.streamed = streamed.write_chunk(&mut self.output);
                self.session.output_charge.grow_to(self.output.len());
            }
        }
        self.stream.try_flush()
    }

    pub(super) fn has_unsent_output(&self) -> bool {
        !self.output.is_empty()
            || self.stream.has_buffered_output() && !self.session.client.presence.has(Ending::Broken)
    }

    pub(super) fn push_message(&mut self, message: PushMessage) -> Result<(), CloseReason> {
        // A subscriber sends no commands, so its user is checked before each message.
        let caller = self
            .shared
            .node()
            .map(|node| acl::current(node.authenticator(), &mut self.session, clock::wall_ms()));
        if !matches!(caller, Some(Ok(_))) || self.session.has_quit() {
            return Err(CloseReason::ByServer);
        }

        self.prepare_output();
        if let Some(large) = self.session.write_burst(message, &self.shared.broker, &mut self.output) {
            let Session { client, protocol, .. } = &self.session;
            self.streamed = Some(StreamedMessage::begin(large, client, *protocol, &mut self.output));
        }
        self.send()
    }

    /// Makes `output` ready for another reply, which must follow the rest of a partly sent Pub/Sub message.
    pub(super) fn prepare_output(&mut self) {
        buffers::acquire(&mut self.output);
        if let Some(streamed) = self.streamed.take() {
            streamed.write_remaining(&mut self.output);
        }
    }
}
