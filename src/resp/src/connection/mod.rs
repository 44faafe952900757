//! One connection: reads commands, has them carried out, and writes the answers.
//!
//! Relies on the parser for commands and on [`crate::executor`] for what they do. Guarantees:
//!
//! - Commands are carried out and answered in the order in which they came.
//! - A connection holds a bounded amount of memory: one incomplete command, one batch of commands, and
//!   `RESP_OUTPUT_BYTES_MAX` of answers plus what one batch adds to them. Above that it reads no more
//!   commands until the client has read its answers.
//! - A client that reads no answers for `RESP_STALL_MAX` is disconnected.
//! - An idle connection holds no buffers.
//! - All buffers are charged to the node's limit for client memory. An evicted connection closes at once.

mod buffers;
mod linger;
mod receive;
mod buffer_pool;
mod streamed;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::RespShared;
use crate::blocking::BlockedCommand;
use crate::clients::RespClient;
use crate::acl;
use crate::pubsub::PushedMessage;
use quorate_redis::protocol::parse::{Frame, Limits, Parser, ProtocolError};
use crate::session::{ARGUMENT_BYTES, Face, Session};
use quorate_redis::protocol::Value;
use quorate_common::client_memory::MemoryCharge;
use quorate_common::limits::{RESP_AHEAD_BYTES_MAX, RESP_BATCH_BYTES_MAX, RESP_BATCH_COMMANDS_MAX, RESP_LINGER_TIMEOUT, RESP_OUTPUT_BYTES_MAX, RESP_OUTPUT_PAUSE_BYTES, RESP_OUTPUT_PAUSE_TIMEOUT, RESP_READ_BYTES, RESP_SPARE_BUFFER_BYTES_MAX, RESP_STALL_MAX, SUBSCRIBER_OUTPUT_BYTES_MAX, TRACKING_WITHIN};
use quorate_net::tls::Stream;
use quorate_common::yield_budget::Turn;
use streamed::StreamedMessage;

/// Why a connection ends.
#[derive(Debug)]
enum End {
    /// The client left, or the connection broke.
    Gone,
    /// The connection was killed, or the listener is stopping.
    Ordered,
    /// The client sent something that is not a request.
    Malformed(ProtocolError),
    /// The client asked for it.
    Asked,
    /// The client does not read its answers.
    Stalled,
    /// The buffers of all clients exceed their limit, and those of this one are among the largest.
    Evicted,
}

/// A connection with its buffers.
struct Connection {
    stream: Stream,
    parser: Parser,
    input: BytesMut,
    output: BytesMut,
    /// The rest of a large message, which follows `output`.
    streamed: Option<StreamedMessage>,
    /// The peak size of `input` since it was allocated.
    input_charge: MemoryCharge,
    /// The memory of the arguments that were taken from `input`.
    arguments_charge: MemoryCharge,
    /// Whether the client has read nothing since a pause of its pipeline timed out.
    is_not_reading: bool,
    /// The deadline by which the client must have read some of its answers.
    stalled_at: Option<Instant>,
    /// Whether the listener is stopping.
    stopping: bool,
    /// Whether commands came after the listener began to stop.
    late: bool,
    session: Session,
    shared: Arc<RespShared>,
    /// The connection's turn on its thread. It began when the connection last stopped waiting for the client.
    turn: Turn,
}

/// Serves a client until it leaves, is killed, or `stopping` becomes `true`. In the last two cases the client
/// still gets its remaining answers.
pub(crate) async fn serve(
    stream: Stream,
    face: Face,
    shared: Arc<RespShared>,
    stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    let clients = shared.clients(face);
    let client = clients.enter(stream.peer_addr()?, stream.local_addr()?);
    let listed = Leave(shared.clone(), face, client.id);
    let session = Session::new(client.clone(), face, &shared.config);
    let mut connection = Connection::new(stream, session, shared);
    let served = async {
        let end = connection.serve(pin!(orders(&client, stopping))).await;
        drop(listed);
        connection.end(end).await
    };
    // Eviction cancels a running command too, because it may wait for a long time and keep its memory.
    let result = tokio::select! {
        biased;
        () = client.account.evicted() => Ok(()),
        result = client.account.scope(served) => result,
    };
    if client.account.is_evicted() {
        tracing::warn!(addr = %client.addr, "disconnected a Redis client: client buffers exceed --client-memory-max");
    }
    result
}

/// Removes the client from the list of connections when dropped, however the connection ends.
pub(crate) struct Leave(pub(crate) Arc<RespShared>, pub(crate) Face, pub(crate) u64);

impl Drop for Leave {
    fn drop(&mut self) {
        self.0.clients(self.1).leave(self.2);
    }
}

/// An order from outside the connection.
enum Order {
    /// The connection must end.
    End,
    /// The listener is stopping.
    Stop,
}

/// Waits for an order to the connection. The future lives as long as the connection, so that a wait need not
/// subscribe again.
async fn orders(client: &RespClient, mut stopping: watch::Receiver<bool>) -> Order {
    tokio::select! {
        () = client.killed() => Order::End,
        _ = stopping.wait_for(|stopping| *stopping) => Order::Stop,
    }
}

impl Connection {
    fn new(stream: Stream, session: Session, shared: Arc<RespShared>) -> Self {
        let parser = Parser::new(Limits::for_values(shared.config.value_max));
        let (input, output) = (BytesMut::new(), BytesMut::new());
        Self {
            stream,
            parser,
            input,
            output,
            input_charge: session.client.account.buffer(),
            arguments_charge: session.client.account.buffer(),
            streamed: None,
            is_not_reading: false,
            stalled_at: None,
            stopping: false,
            late: false,
            session,
            shared,
            turn: Turn::begin(),
        }
    }

    async fn serve(&mut self, mut orders: Pin<&mut impl Future<Output = Order>>) -> End {
        loop {
            self.input_charge.grow_to(self.input.len());
            let (frames, fault) = self.batch();
            self.charge_arguments(&frames);
            let idle = frames.is_empty() && fault.is_none();
            if let Err(end) = self.carry_out(&frames, orders.as_mut()).await {
                return end;
            }
            buffer_pool::hand_on_frames(frames);
            match fault {
                Some(error) if error.ends_connection() => return End::Malformed(error),
                Some(error) => self.refuse(error),
                None => {}
            }
            if idle {
                self.give_back();
                if let Err(end) = self.wait(orders.as_mut()).await {
                    return end;
                }
                self.turn = Turn::begin();
            }
        }
    }

    /// Takes the complete commands from the input, as many as may be carried out together.
    fn batch(&mut self) -> (Vec<Frame>, Option<ProtocolError>) {
        let (mut frames, mut bytes) = (Vec::new(), 0);
        if self.output.len() >= RESP_OUTPUT_BYTES_MAX {
            return (frames, None);
        }
        let commands_max = self.limit();
        while frames.len() < commands_max && bytes < RESP_BATCH_BYTES_MAX {
            match self.parser.next_in(&mut self.input, buffer_pool::frame).and_then(no_http) {
                Ok(Some(frame)) => {
                    bytes += frame.iter().map(|argument| argument.len()).sum::<usize>();
                    frames.push(frame);
                }
                Ok(None) => break,
                // The client speaks another protocol, so nothing that came with it was meant for Redis.
                Err(error @ ProtocolError::Foreign) => return (Vec::new(), Some(error)),
                Err(error) => return (frames, Some(error)),
            }
        }
        (frames, None)
    }

    /// Charges the commands of a batch and the incomplete command after them.
    fn charge_arguments(&mut self, frames: &[Frame]) {
        let (mut count, mut bytes) = self.parser.stored_arguments();
        let mut batch_bytes = 0;
        for frame in frames {
            count += frame.len();
            batch_bytes += frame.iter().map(|argument| argument.len()).sum::<usize>();
        }
        // Commands that arrived in one piece are still in the allocation of `input`.
        bytes += batch_bytes.saturating_sub(self.input_charge.bytes());
        self.arguments_charge.set(bytes + count * ARGUMENT_BYTES);
    }

    /// Answers a command that was too long to be kept.
    fn refuse(&mut self, error: ProtocolError) {
        self.session.spoil_transaction();
        self.session.commands += 1;
        let answer = Value::err(error);
        self.shared.metrics.refused(None, &answer);
        self.prepare_output();
        self.session.answer(&answer, &mut self.output);
    }

    /// Sets the limits of the parser, and returns how many commands the next batch may have. A client that
    /// has not authenticated yet gets low limits and one command at a time, because the commands after the
    /// one that authenticates run with the rights of its token.
    fn limit(&mut self) -> usize {
        let is_stranger = self.is_stranger();
        let limits = match is_stranger {
            true => Limits::for_strangers(),
            false => Limits::for_values(self.shared.config.value_max),
        };
        self.parser.limit(limits);
        if is_stranger { 1 } else { RESP_BATCH_COMMANDS_MAX }
    }

    /// Returns whether the client still has to authenticate.
    fn is_stranger(&self) -> bool {
        let is_gated = self.shared.node().is_some_and(|node| node.gate().is_on());
        is_gated && self.session.grant.is_none()
    }

    /// Returns the most bytes to read before the commands in them are parsed.
    fn ahead_max(&self) -> usize {
        let is_limited = self.is_stranger() || self.shared.starting.client_memory().is_under_pressure();
        if is_limited { RESP_READ_BYTES } else { RESP_AHEAD_BYTES_MAX }
    }

    /// Carries out commands and sends as much of the answers as the client takes.
    async fn carry_out(
        &mut self,
        frames: &[Frame],
        mut orders: Pin<&mut impl Future<Output = Order>>,
    ) -> Result<(), End> {
        let mut at = 0;
        if !frames.is_empty() {
            self.prepare_output();
        }
        while at < frames.len() {
            at = crate::executor::advance(&self.shared, &mut self.session, frames, at, &mut self.output).await;
            self.session.charge_state();
            self.send()?;
            if self.session.closing {
                return Err(End::Asked);
            }
            self.wait_for_parts(orders.as_mut()).await?;
            while self.output.len() >= RESP_OUTPUT_BYTES_MAX {
                self.sent_more().await?;
            }
            if at < frames.len() || !self.input.is_empty() {
                self.pause_for_reader().await?;
                self.turn.give_way().await;
            }
        }
        Ok(())
    }

    /// Pauses a pipeline while the client reads its replies, so that a client that reads uses little memory.
    async fn pause_for_reader(&mut self) -> Result<(), End> {
        while self.output.len() >= RESP_OUTPUT_PAUSE_BYTES && !self.is_not_reading {
            match timeout(RESP_OUTPUT_PAUSE_TIMEOUT, self.sent_more()).await {
                Ok(sent) => sent?,
                Err(_) => self.is_not_reading = true,
            }
        }
        Ok(())
    }

    /// Waits until a blocked command should be tried again, if there is one. What the client sends meanwhile is kept.
    async fn wait_for_parts(&mut self, mut orders: Pin<&mut impl Future<Output = Order>>) -> Result<(), End> {
        let Some(mut blocked) = self.session.blocked.take() else { return Ok(()) };
        while let Some(message) = self.wait_for_part(&mut blocked, orders.as_mut()).await? {
            self.hear(message)?;
        }
        self.session.blocked = Some(blocked);
        Ok(())
    }

    /// Waits until a blocked command should be tried again. Returns a message if one comes before.
    async fn wait_for_part(
        &mut self,
        blocked: &mut BlockedCommand,
        orders: Pin<&mut impl Future<Output = Order>>,
    ) -> Result<Option<PushedMessage>, End> {
        while self.unsent() {
            self.sent_more().await?;
        }
        let ahead_max = self.ahead_max();
        let (stream, parser, input) = (&mut self.stream, &self.parser, &mut self.input);
        let input_charge = &mut self.input_charge;
        let left = poll_fn(|cx| {
            while input.len() < ahead_max {
                match ready!(receive::poll_receive(stream, parser, input, ahead_max, cx)) {
                    Ok(1..) => input_charge.grow_to(input.len()),
                    Ok(0) | Err(_) => return Poll::Ready(()),
                }
            }
            Poll::Pending
        });
        let (client, subscriptions) = (self.session.client.clone(), &mut self.session.subscriptions);
        let message = poll_fn(|cx| subscriptions.as_mut().map_or(Poll::Pending, |some| some.poll(cx)));
        let Some(node) = self.shared.node() else { return Err(End::Ordered) };
        tokio::select! {
            () = blocked.wait(node) => {}
            answer = client.unblocked() => blocked.end(answer),
            message = message => return Ok(Some(message)),
            _ = orders => return Err(End::Ordered),
            () = left => return Err(End::Gone),
        }
        Ok(None)
    }

    /// Waits until the client can take more answers, and sends them.
    async fn sent_more(&mut self) -> Result<(), End> {
        let stalled_at = self.stalled_at.unwrap_or_else(|| Instant::now() + RESP_STALL_MAX);
        tokio::select! {
            ready = poll_fn(|cx| self.stream.poll_writable(cx)) => ready.map_err(|_| End::Gone)?,
            () = sleep_until(stalled_at) => return Err(End::Stalled),
        }
        self.send()
    }

    /// Sends what can be sent without waiting.
    fn send(&mut self) -> Result<(), End> {
        // Behind what the client does not take, it would not hear in time of the keys that it keeps.
        let stall_max = if self.session.tracking.is_some() { TRACKING_WITHIN } else { RESP_STALL_MAX };
        // The replies of an evicted client may be incomplete.
        if !self.session.reserve_output(self.output.len()) {
            return Err(End::Evicted);
        }
        match self.send_now() {
            Ok(()) => self.stalled_at = None,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.stalled_at.get_or_insert_with(|| Instant::now() + stall_max);
            }
            Err(_) => return Err(End::Gone),
        }
        buffers::shrink(&mut self.output, &mut self.session.output_charge, RESP_OUTPUT_PAUSE_BYTES);
        Ok(())
    }

    fn send_now(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match self.stream.try_write(&self.output)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => {
                    self.output.advance(sent);
                    (self.stalled_at, self.is_not_reading) = (None, false);
                    self.shared.metrics.bytes_out.fetch_add(sent as u64, Relaxed);
                }
            }
            if let Some(streamed) = self.streamed.take_if(|_| self.output.is_empty()) {
                self.streamed = streamed.write_chunk(&mut self.output);
                self.session.output_charge.grow_to(self.output.len());
            }
        }
        self.stream.try_flush()
    }

    /// Returns whether some answers have not left yet.
    fn unsent(&self) -> bool {
        !self.output.is_empty() || self.stream.holds_back()
    }

    /// Waits until the client sends something, can take more answers, or an order comes.
    async fn wait(&mut self, mut orders: Pin<&mut impl Future<Output = Order>>) -> Result<(), End> {
        if self.stopping {
            return self.take_last().await;
        }
        let (unsent, waiting, ahead_max) = (self.unsent(), self.output.len(), self.ahead_max());
        let (stream, parser, input) = (&mut self.stream, &self.parser, &mut self.input);
        // Invalidations have a deadline, so they do not stay in the queue while a large reply is being sent.
        let takes_messages = self.session.tracking.is_some()
            || waiting < SUBSCRIBER_OUTPUT_BYTES_MAX && self.streamed.is_none();
        let subscriptions = &mut self.session.subscriptions;
        let ready = poll_fn(|cx| {
            if let Poll::Ready(order) = orders.as_mut().poll(cx) {
                return Poll::Ready(Ok(Ready::Ordered(order)));
            }
            if unsent && stream.poll_writable(cx)?.is_ready() {
                return Poll::Ready(Ok(Ready::Writable));
            }
            if takes_messages
                && waiting < RESP_OUTPUT_BYTES_MAX
                && let Some(subscriptions) = subscriptions
                && let Poll::Ready(message) = subscriptions.poll(cx)
            {
                return Poll::Ready(Ok(Ready::Message(message)));
            }
            match waiting {
                ..RESP_OUTPUT_BYTES_MAX => {
                    receive::poll_receive(stream, parser, input, ahead_max, cx).map_ok(Ready::Received)
                }
                _ => Poll::Pending,
            }
        });
        let ready: io::Result<Ready> = match self.stalled_at {
            Some(stalled_at) => timeout_at(stalled_at, ready).await.map_err(|_| End::Stalled)?,
            None => ready.await,
        };
        match ready {
            Ok(Ready::Ordered(Order::End)) => Err(End::Ordered),
            Ok(Ready::Ordered(Order::Stop)) => {
                self.stopping = true;
                self.take_last().await
            }
            Ok(Ready::Writable) => self.send(),
            Ok(Ready::Message(message)) => self.hear(message),
            Ok(Ready::Received(received @ 1..)) => {
                self.shared.metrics.bytes_in.fetch_add(received as u64, Relaxed);
                Ok(())
            }
            Ok(Ready::Received(0)) | Err(_) => Err(End::Gone),
        }
    }

    /// Sends a message to the client.
    fn hear(&mut self, message: PushedMessage) -> Result<(), End> {
        if !self.shared.node().is_some_and(|node| acl::may_receive(node.gate(), &self.session)) {
            return Err(End::Ordered);
        }
        self.prepare_output();
        match message {
            PushedMessage::Published(message) if message.text_bytes() > SUBSCRIBER_OUTPUT_BYTES_MAX => {
                self.streamed = Some(StreamedMessage::begin(message, &self.session, &mut self.output));
            }
            message => self.session.hear(message, &self.shared.hub, &mut self.output),
        }
        self.send()
    }

    /// Makes `output` ready for the next reply or message.
    fn prepare_output(&mut self) {
        buffer_pool::furnish(&mut self.output);
        if let Some(streamed) = self.streamed.take() {
            streamed.write_remaining(&mut self.output);
        }
    }

    /// Reads what the client had sent when the listener began to stop. If a command is incomplete, waits a
    /// moment for the rest, so that it is answered too.
    async fn take_last(&mut self) -> Result<(), End> {
        let rest_within = if self.input.is_empty() { Duration::ZERO } else { RESP_LINGER_TIMEOUT };
        let ahead_max = self.ahead_max();
        let (stream, parser, input) = (&mut self.stream, &self.parser, &mut self.input);
        let receive = poll_fn(|cx| receive::poll_receive(stream, parser, input, ahead_max, cx));
        match timeout(rest_within, receive).await {
            Ok(Ok(received @ 1..)) => {
                self.late = true;
                self.shared.metrics.bytes_in.fetch_add(received as u64, Relaxed);
                Ok(())
            }
            _ => Err(End::Ordered),
        }
    }

    /// Gives back the buffers that an idle connection does not need.
    fn give_back(&mut self) {
        let input = (&mut self.input, &mut self.input_charge);
        for (buffer, charge) in [input, (&mut self.output, &mut self.session.output_charge)] {
            if buffer.is_empty() {
                buffer_pool::hand_on(buffer);
                charge.set(0);
            } else {
                buffers::shrink(buffer, charge, RESP_SPARE_BUFFER_BYTES_MAX);
            }
        }
    }

    /// Sends the last answers and closes.
    async fn end(&mut self, end: End) -> io::Result<()> {
        (self.session.tracking, self.session.subscriptions) = (None, None);
        let addr = self.session.client.addr;
        match end {
            End::Gone | End::Evicted => return Ok(()),
            End::Stalled => {
                self.shared.metrics.stalled.fetch_add(1, Relaxed);
                let bytes = self.output.len();
                tracing::warn!(%addr, bytes, "disconnected a client of the Redis protocol that reads no answers");
                return Ok(());
            }
            End::Malformed(error) => {
                self.shared.metrics.malformed.fetch_add(1, Relaxed);
                match error {
                    ProtocolError::Foreign if self.shared.metrics.may_warn_of_foreign() => tracing::warn!(
                        %addr,
                        "closed a connection on which HTTP or another protocol came in place of Redis's: a web page \
                         or another program may be used to attack this node (said once a minute at most)"
                    ),
                    _ => tracing::debug!(%addr, %error, "closing a connection of the Redis protocol"),
                }
                self.prepare_output();
                self.session.answer(&Value::err(error), &mut self.output);
            }
            // An idle client has no command under way, so closing the connection cannot cost it an answer.
            End::Ordered if !self.late => return self.finish().await,
            End::Ordered | End::Asked => {}
        }
        self.finish().await?;
        linger::linger(&mut self.stream).await;
        Ok(())
    }

    /// Sends the remaining answers and shuts down the stream.
    async fn finish(&mut self) -> io::Result<()> {
        while self.unsent() {
            if self.sent_more().await.is_err() {
                return Ok(());
            }
        }
        self.stream.shutdown().await
    }
}

/// Refuses the words that only HTTP clients send, as Redis does. In an HTTP request, `Host:` comes before
/// anything that a web page can choose.
fn no_http(frame: Option<Frame>) -> Result<Option<Frame>, ProtocolError> {
    match frame.as_ref().and_then(|frame| frame.first()) {
        Some(name) if name.eq_ignore_ascii_case(b"host:") || name.eq_ignore_ascii_case(b"post") => {
            Err(ProtocolError::Foreign)
        }
        _ => Ok(frame),
    }
}

/// The reason why a wait ended.
enum Ready {
    /// An order came.
    Ordered(Order),
    /// The client can take more answers.
    Writable,
    /// A message came for the client.
    Message(PushedMessage),
    /// This many bytes came. 0 means that the client left.
    Received(usize),
}

#[cfg(test)]
mod tests;
