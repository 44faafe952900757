//! The connection loop: reads commands, executes them and writes the replies.
//!
//! The loop parses the commands that have arrived into a *batch*. The executor then executes the batch in
//! *runs*: consecutive commands that form one request to the node.
//!
//! Guarantees:
//!
//! - Commands are executed and replied to in arrival order.
//! - Commands that were received are executed even if the client has left, up to the first blocking one.
//!   After an interruption of the node, they are executed only if the client is still
//!   [present](quorate_node::routing::Presence).
//! - Memory is bounded: one incomplete command, one batch of commands, and `RESP_OUTPUT_BYTES_MAX` of
//!   replies plus the replies of one batch. Above that limit, no more commands are read until the client
//!   has read its replies.
//! - A client that reads no replies for `RESP_STALL_MAX` is disconnected.
//! - An idle connection has no buffers. It is closed after `--timeout`, unless it waits for messages.
//! - All buffers count towards the node's client memory limit. If the node exceeds it, the connections with
//!   the largest buffers are *evicted*: they close immediately.
//! - A batch with many arguments first [reserves](crate::execution_memory) the memory for its execution.
//! - At shutdown, a connection closes between commands and outside of `MULTI`. Every command that it has
//!   executed gets its reply.

mod buffers;
mod outage_check;
mod receive;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::{Either, select};
use quorate_api::error::Error;
use quorate_commands::planners::args::above_value_max;
use quorate_commands::planners::collections::block_timeout;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::{Frame, Limits, Parser, ProtocolError};
use quorate_primitives::Few;
use quorate_runtime::client_memory::MemoryCharge;
use quorate_runtime::clock;
use quorate_runtime::task_supervision::{YieldBudget, poll_only_when_woken};
use quorate_telemetry::trace;
use quorate_telemetry::trace::Protocol;
use quorate_transport::admission::Ticket;
use quorate_transport::tls::Stream;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use self::outage_check::CheckedPipeline;
use crate::arguments::ARGUMENT_BYTES;
use crate::blocking::BlockedCommand;
use crate::client_registry::RespClient;
use crate::execution_memory::Section;
use crate::executor::execute_run;
use crate::large_reply::LargeReply;
use crate::limits::{
    RESERVING_STATE_BYTES_MIN, RESP_BATCH_BYTES_MAX, RESP_BATCH_COMMANDS_MAX, RESP_LINGER_TIMEOUT,
    RESP_OUTPUT_BYTES_MAX, RESP_OUTPUT_PAUSE_BYTES, RESP_OUTPUT_PAUSE_TIMEOUT, RESP_READ_AHEAD_BYTES_MAX,
    RESP_READ_BYTES, RESP_STALL_MAX, SUBSCRIBER_OUTPUT_BYTES_MAX, UNRESERVED_ARGUMENTS_MAX,
    UNRESERVED_COMMAND_ARGUMENTS_MAX,
};
use crate::pubsub::{PushMessage, StreamedMessage};
use crate::session::{ListenerKind, Session};
use crate::slot_maps::ClientMap;
use crate::{RespShared, acl, command_table};

/// The reason why a connection closes.
#[derive(Debug)]
enum CloseReason {
    /// The client left, or the connection broke.
    Disconnected,
    /// The connection was killed or idle for too long, or the listener is stopping.
    ByServer,
    Malformed(ProtocolError),
    /// A command closed the connection, for example `QUIT`.
    ByCommand,
    /// The client does not read its replies.
    Stalled,
    /// Client buffers exceed their total memory limit, and this client's are among the largest.
    Evicted,
    /// The rest of a partly sent reply is unavailable. RESP has no way to report that.
    Truncated(Box<Error>),
}

/// A connection with its buffers.
struct Connection {
    stream: Stream,
    parser: Parser,
    input: BytesMut,
    output: BytesMut,
    /// The rest of a large Pub/Sub message, which is sent after `output`.
    streamed: Option<StreamedMessage>,
    /// The peak size of `input` since it was allocated.
    input_charge: MemoryCharge,
    /// The memory of the arguments that were taken from `input`.
    arguments_charge: MemoryCharge,
    /// Set if the current batch must reserve the memory for its execution.
    section: Option<Box<Section>>,
    /// Whether `pause_for_reader` has timed out, and the client has read nothing since. Its pipeline is
    /// then not paused again.
    is_not_reading: bool,
    /// The deadline by which the client must have read some of its replies.
    stall_deadline: Option<Instant>,
    /// Set once the listener is stopping: the time after which only an open transaction can send more
    /// commands.
    read_deadline: Option<Instant>,
    /// Whether commands arrived after the listener began to stop.
    received_during_shutdown: bool,
    /// What `check_outages` has found out about the current pipeline, if that began while a group had no
    /// quorum.
    checked: Option<Box<CheckedPipeline>>,
    session: Session,
    shared: Arc<RespShared>,
    /// Makes the connection yield its thread after a while. The time restarts after each wait for the
    /// client.
    time_slice: YieldBudget,
}

/// Serves a client until it disconnects, is killed, or `stopping` provides a read deadline. In the last two
/// cases, pending replies are still sent. The `ticket` is the connection's claim on the limit of open
/// connections.
pub(crate) async fn serve(
    stream: Stream,
    ticket: Ticket,
    listener_kind: ListenerKind,
    shared: Arc<RespShared>,
    stopping: watch::Receiver<Option<Instant>>,
) -> io::Result<()> {
    let clients = shared.clients(listener_kind);
    let client = clients.register(stream.peer_addr()?, stream.local_addr()?);
    let registration = Registration(shared.clone(), listener_kind, client.id);
    let mut session = Session::new(client.clone(), listener_kind, &shared.config);
    session.streams_replies = true;
    session.ticket = Some(ticket);
    if listener_kind == ListenerKind::Cluster {
        session.slot_map = Some(Arc::new(ClientMap::new(&shared, client.addr.ip())));
    }
    let mut connection = Connection::new(stream, session, shared);
    let served = async {
        let reason = connection.serve(pin!(poll_only_when_woken(next_signal(&client, stopping)))).await;
        drop(registration);
        connection.close(reason).await
    };
    // Eviction cancels a running command too, because it may wait for a long time and keep its memory.
    let result = tokio::select! {
        biased;
        () = client.account.evicted() => Ok(()),
        result = client.account.scope(trace::scope(Protocol::Resp, served)) => result,
    };
    client.presence.end();
    if client.account.is_evicted() {
        tracing::warn!(addr = %client.addr, "disconnected a Redis client: client buffers exceed --client-memory-max");
    }
    result
}

/// Removes the client from the list of connections when dropped, however the connection ends.
pub(crate) struct Registration(pub(crate) Arc<RespShared>, pub(crate) ListenerKind, pub(crate) u64);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.clients(self.1).unregister(self.2);
    }
}

/// A control signal from outside the connection.
enum Signal {
    Kill,
    /// The listener is stopping. Contains the read deadline.
    Stop(Instant),
}

/// Waits for a control signal. The future lives as long as the connection, which avoids subscribing again for
/// every wait.
async fn next_signal(client: &RespClient, mut stopping: watch::Receiver<Option<Instant>>) -> Signal {
    tokio::select! {
        () = client.killed() => Signal::Kill,
        () = client.presence.ended() => Signal::Kill,
        deadline = stopping.wait_for(Option::is_some) => {
            Signal::Stop(deadline.ok().and_then(|deadline| *deadline).unwrap_or_else(Instant::now))
        }
    }
}

impl Connection {
    fn new(stream: Stream, session: Session, shared: Arc<RespShared>) -> Self {
        let parser = Parser::new(Limits::for_values(shared.config.value_max));
        let input = BytesMut::new();
        let output = BytesMut::new();
        Self {
            stream,
            parser,
            input,
            output,
            input_charge: session.client.account.buffer(),
            arguments_charge: session.client.account.buffer(),
            section: None,
            streamed: None,
            is_not_reading: false,
            stall_deadline: None,
            read_deadline: None,
            received_during_shutdown: false,
            checked: None,
            session,
            shared,
            time_slice: YieldBudget::start(),
        }
    }

    async fn serve(&mut self, mut signals: Pin<&mut impl Future<Output = Signal>>) -> CloseReason {
        self.renew_presence();
        loop {
            match self.execute_input(signals.as_mut()).await {
                Ok(true) if !self.input.is_empty() => continue,
                Ok(_) => {}
                Err(reason) => return reason,
            }
            self.charge_arguments(0, 0);
            self.release_buffers();

            // Before reading the rest of a request, which may be large, wait briefly if the heap is nearly
            // full.
            if self.has_more_input()
                && let Some(node) = self.shared.node()
            {
                // Boxing keeps the timer out of the future of every connection.
                Box::pin(node.storage().await_heap()).await;
            }

            let is_idle = !self.has_more_input();
            if let Err(reason) = self.wait(signals.as_mut()).await {
                return reason;
            }
            if is_idle {
                self.renew_presence();
            }
            self.time_slice = YieldBudget::default();
        }
    }

    fn renew_presence(&self) {
        if let Some(node) = self.shared.node() {
            self.session.client.presence.renew(&node.requests().router);
        }
    }

    #[inline]
    fn doubts_presence(&self) -> bool {
        self.shared
            .node()
            .is_some_and(|node| self.session.client.presence.is_in_doubt(&node.requests().router))
    }

    /// Ends the connection if its client has moved on during an interruption of the node.
    async fn check_presence(&mut self) -> Result<(), CloseReason> {
        let Some(node) = self.shared.node() else { return Ok(()) };
        let has_left =
            receive::has_left(&mut self.stream, &self.parser, &mut self.input, &mut self.input_charge);
        let is_present = self.session.client.presence.check(&node.requests().router, has_left);
        if is_present.await { Ok(()) } else { Err(CloseReason::ByServer) }
    }

    /// Returns whether any part of a command has arrived after the parsed ones.
    fn has_more_input(&self) -> bool {
        self.parser.is_within_command() || !self.input.is_empty()
    }

    /// Parses and executes one batch of commands. Returns whether there was any.
    async fn execute_input(
        &mut self,
        signals: Pin<&mut impl Future<Output = Signal>>,
    ) -> Result<bool, CloseReason> {
        self.input_charge.grow_to(self.input.len());
        let mut frames = Few::new();
        let buffered = self.input.len();
        let protocol_error = self.next_batch(&mut frames).err();
        let has_commands = !frames.is_empty() || protocol_error.is_some();
        if self.needs_outage_check(&frames) {
            let frame_bytes = buffered - self.input.len();
            Box::pin(self.check_outages(&frames, frame_bytes)).await;
        }
        self.execute(&frames, signals).await?;
        self.advance_checked_pipeline(frames.len());
        match protocol_error {
            Some(error) if error.ends_connection() => {
                let error = if self.needs_auth() { error.before_authentication() } else { error };
                return Err(CloseReason::Malformed(error));
            }
            Some(error) => self.reject(error),
            None => {}
        }
        Ok(has_commands)
    }

    /// Parses the next batch of commands into `frames`. After an error, `frames` has the preceding
    /// commands, which must still be executed.
    fn next_batch(&mut self, frames: &mut Few<Frame>) -> Result<(), ProtocolError> {
        let mut count = 0;
        let mut bytes = 0;
        let mut result = Ok(());
        let commands_max = if self.output.len() < RESP_OUTPUT_BYTES_MAX { self.apply_limits() } else { 0 };
        while frames.len() < commands_max && bytes < RESP_BATCH_BYTES_MAX && !self.input.is_empty() {
            match self.parser.next(&mut self.input) {
                Ok(Some(frame)) if is_http(&frame) => result = Err(ProtocolError::Foreign),
                Ok(Some(frame)) => {
                    count += frame.len();
                    bytes += frame.iter().map(|argument| argument.len()).sum::<usize>();
                    frames.push(frame);
                    continue;
                }
                Ok(None) => {}
                Err(error) => result = Err(error),
            }
            break;
        }
        // The client speaks another protocol, so discard the commands parsed so far as well.
        if result == Err(ProtocolError::Foreign) {
            frames.clear();
        }
        self.charge_arguments(count, bytes);
        if count > UNRESERVED_ARGUMENTS_MAX + frames.len() * UNRESERVED_COMMAND_ARGUMENTS_MAX
            || self.session.state_bytes() >= RESERVING_STATE_BYTES_MIN
        {
            self.section = Some(Box::default());
        } else if self.section.is_some() {
            self.section = None;
        }
        result
    }

    /// Accounts for the `count` arguments of a batch, which have `bytes`, and for the incomplete command
    /// after them.
    #[inline]
    fn charge_arguments(&mut self, count: usize, bytes: usize) {
        let (stored, stored_bytes) = self.parser.stored_arguments();
        // Commands that arrived in one piece are still in the allocation of `input`.
        let bytes = stored_bytes + bytes.saturating_sub(self.input_charge.bytes());
        self.arguments_charge.set(bytes + (stored + count) * ARGUMENT_BYTES);
    }

    /// Replies to a command that the parser has refused with an error that leaves the connection usable.
    fn reject(&mut self, error: ProtocolError) {
        self.session.mark_transaction_aborted();
        self.session.commands += 1;
        let reply = match error {
            ProtocolError::LongArgument => above_value_max(self.shared.config.value_max),
            error => Value::err(error),
        };
        self.shared.metrics.record_rejection(None, &reply);
        self.prepare_output();
        self.session.write_reply(&reply, &mut self.output);
    }

    /// Sets the parser's limits and returns the maximum size of the next batch. An unauthenticated client
    /// gets low limits and one command per batch, because commands that follow `AUTH` run with the
    /// permissions of its user.
    fn apply_limits(&mut self) -> usize {
        if self.session.caller.is_none()
            && let Some(node) = self.shared.node()
        {
            // Try to sign in as `default`, which succeeds if that user needs no password. An error can be
            // ignored, because the first command reports it.
            let _ = acl::current(node.authenticator(), &mut self.session, clock::wall_ms());
        }
        let needs_auth = self.needs_auth();
        let limits = if needs_auth {
            Limits::unauthenticated()
        } else {
            Limits::for_values(self.shared.config.value_max)
        };
        self.parser.set_limits(limits);
        if needs_auth { 1 } else { RESP_BATCH_COMMANDS_MAX }
    }

    fn needs_auth(&self) -> bool {
        self.session.caller.is_none() && self.shared.node().is_some()
    }

    /// Returns how much input may be buffered before its commands are executed, in bytes.
    fn read_ahead_max(&self) -> usize {
        let is_limited = self.needs_auth() || self.shared.starting.client_memory().is_under_pressure();
        if is_limited { RESP_READ_BYTES } else { RESP_READ_AHEAD_BYTES_MAX }
    }

    /// Executes commands and sends as much of the replies as the socket accepts.
    async fn execute(
        &mut self,
        frames: &[Frame],
        mut signals: Pin<&mut impl Future<Output = Signal>>,
    ) -> Result<(), CloseReason> {
        let mut at = 0;
        if !frames.is_empty() {
            self.prepare_output();
        }

        while at < frames.len() {
            if self.session.client.is_closed() {
                return Err(CloseReason::ByServer);
            }
            // Do not run a blocking command on a broken connection: the element that it pops would
            // be lost.
            if self.session.client.is_broken() && self.session.queue.is_none() && may_block(&frames[at]) {
                return Err(CloseReason::Disconnected);
            }

            let mut reserved = frames;
            if let Some(section) = &mut self.section {
                let reserving =
                    section.reserve(&self.shared, &mut self.session, frames, at, &mut self.output);
                let Some(frames) = Box::pin(reserving).await else {
                    at += 1;
                    self.send()?;
                    if self.session.closing {
                        return Err(CloseReason::ByCommand);
                    }
                    continue;
                };
                reserved = frames;
            }

            if self.doubts_presence() {
                Box::pin(self.check_presence()).await?;
            }

            // Without a reply, a client that is still connected sends a dropped write to the new master.
            let replies_at = self.output.len();
            at = self.execute_run(reserved, at).await;
            if let Some(section) = &mut self.section {
                section.release();
            }
            if self.session.client.presence.has_dropped_write() {
                self.output.truncate(replies_at);
                return Err(CloseReason::ByServer);
            }

            self.session.charge_state();
            self.send()?;
            if let Some(reply) = self.session.large_reply.take() {
                Box::pin(self.stream_reply(reply)).await?;
            }

            if self.session.closing {
                return Err(CloseReason::ByCommand);
            }
            if self.session.blocked.is_some() {
                Box::pin(self.wait_if_blocked(signals.as_mut())).await?;
            }

            while self.output.len() >= RESP_OUTPUT_BYTES_MAX {
                self.send_when_writable().await?;
            }
            if at < frames.len() || !self.input.is_empty() {
                self.pause_for_reader().await?;
                self.time_slice.yield_if_exhausted().await;
            }
        }

        // Input that the kernel has kept meanwhile is not new, although the connection has yet to read it.
        if self
            .shared
            .node()
            .is_some_and(|node| self.session.client.presence.is_outdated(&node.requests().router))
        {
            Box::pin(self.check_presence()).await?;
        }
        Ok(())
    }

    /// Executes one run. While the run computes the reply to a read of large collections, the socket is
    /// watched too, so that a connection reset cancels the computation.
    async fn execute_run(&mut self, frames: &[Frame], at: usize) -> usize {
        let client = self.session.client.clone();
        let mut request = pin!(execute_run(&self.shared, &mut self.session, frames, at, &mut self.output));
        loop {
            let mut run = pin!(client.presence.attend(request.as_mut()));

            // This task sets the `is_computing` flag itself while it polls the run, so no waker is needed to
            // notice it.
            let until_computing = poll_fn(|cx| match run.as_mut().poll(cx) {
                Poll::Pending if client.is_computing() => Poll::Ready(None),
                polled => polled.map(Some),
            });
            let attended = match until_computing.await {
                Some(attended) => attended,
                None => match select(run, Box::pin(self.stream.reset())).await {
                    Either::Left((attended, _)) => attended,
                    Either::Right(((), run)) => {
                        client.mark_broken();
                        run.await
                    }
                },
            };
            if let Some(next) = attended {
                return next;
            }

            let has_left =
                receive::has_left(&mut self.stream, &self.parser, &mut self.input, &mut self.input_charge);
            client.presence.record_check(Box::pin(has_left).await);
        }
    }

    /// Encodes the rest of a large reply as the client reads it.
    async fn stream_reply(&mut self, mut reply: Box<LargeReply>) -> Result<(), CloseReason> {
        // The time spent waiting for the client to read does not count for the slow log.
        let mut encoding = Duration::ZERO;
        while !self.session.client.is_broken() {
            if self.session.client.is_closed() {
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
        if let Some((node, streamed)) = self.shared.node().zip(self.session.streamed_request.take()) {
            let (request, took) = *streamed;
            if node.slow_log().is_slow(took + encoding) {
                node.slow_log().record(request, took + encoding);
            }
        }
        Ok(())
    }

    /// Pauses a pipeline until the client has read most of its replies, which keeps the reply buffer small.
    /// The pause times out, because many clients read nothing until they have sent the whole pipeline.
    async fn pause_for_reader(&mut self) -> Result<(), CloseReason> {
        while self.output.len() >= RESP_OUTPUT_PAUSE_BYTES && !self.is_not_reading {
            match timeout(RESP_OUTPUT_PAUSE_TIMEOUT, self.send_when_writable()).await {
                Ok(sent) => sent?,
                Err(_) => self.is_not_reading = true,
            }
        }
        Ok(())
    }

    /// If a command is blocked, waits until it should be retried. Input received meanwhile stays buffered.
    async fn wait_if_blocked(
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

        if self.session.client.is_broken() {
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

    async fn send_when_writable(&mut self) -> Result<(), CloseReason> {
        let stall_deadline = self.stall_deadline.unwrap_or_else(|| Instant::now() + RESP_STALL_MAX);
        tokio::select! {
            ready = poll_fn(|cx| self.stream.poll_writable(cx)) => if ready.is_err() {
                self.session.client.mark_broken();
            },
            () = sleep_until(stall_deadline) => return Err(CloseReason::Stalled),
        }
        self.send()
    }

    /// Writes as much buffered output to the socket as possible without waiting.
    fn send(&mut self) -> Result<(), CloseReason> {
        // Invalidation messages queue behind unread replies, so a client that uses `CLIENT TRACKING` gets a
        // shorter write timeout.
        let stall_max =
            if self.session.tracking.is_some() { self.shared.tracker.timeout } else { RESP_STALL_MAX };

        // The replies of an evicted client may be incomplete.
        if !self.session.reserve_output(self.output.len()) {
            return Err(CloseReason::Evicted);
        }

        let sent = if self.session.client.is_broken() {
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
                self.session.client.mark_broken();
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

    fn has_unsent_output(&self) -> bool {
        !self.output.is_empty() || self.stream.has_buffered_output() && !self.session.client.is_broken()
    }

    /// Returns the time at which the connection closes unless the client sends something. Subscribers and
    /// monitors only listen, so they have no idle timeout.
    fn idle_deadline(&self) -> Option<Instant> {
        let timeout_s = self.shared.config.timeout;
        let is_monitor = || self.session.subscriptions.as_ref().is_some_and(|own| own.is_monitor());
        let is_exempt = timeout_s == 0 || self.session.is_subscribed() || is_monitor();
        (!is_exempt).then(|| Instant::now() + Duration::from_secs(timeout_s))
    }

    /// Waits for one event and handles it: a signal, space in the socket, a push message or more input.
    async fn wait(&mut self, mut signals: Pin<&mut impl Future<Output = Signal>>) -> Result<(), CloseReason> {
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

    fn push_message(&mut self, message: PushMessage) -> Result<(), CloseReason> {
        // A subscriber sends no commands, so its user is checked before each message.
        let caller = self
            .shared
            .node()
            .map(|node| acl::current(node.authenticator(), &mut self.session, clock::wall_ms()));
        if !matches!(caller, Some(Ok(_))) || self.session.closing {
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
    fn prepare_output(&mut self) {
        buffers::acquire(&mut self.output);
        if let Some(streamed) = self.streamed.take() {
            streamed.write_remaining(&mut self.output);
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

    fn release_buffers(&mut self) {
        buffers::release(&mut self.input, &mut self.input_charge);
        buffers::release(&mut self.output, &mut self.session.output_charge);
    }

    /// Ends the connection. If the client can still receive the remaining replies, sends them first. It
    /// then discards input for a while (*lingers*), because closing a socket with unread input would
    /// destroy them.
    async fn close(&mut self, reason: CloseReason) -> io::Result<()> {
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

fn may_block(frame: &Frame) -> bool {
    command_table::find(&frame[0]).is_some_and(|entry| {
        entry.spec.accepts_arity(frame.len()) && block_timeout(entry.spec, &frame[1..]).is_some()
    })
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

/// Recognises the `POST` and `Host:` commands, which only HTTP clients send, as Redis does. In an HTTP
/// request, `Host:` precedes anything that a web page controls.
fn is_http(frame: &Frame) -> bool {
    frame
        .first()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"host:") || name.eq_ignore_ascii_case(b"post"))
}

/// The event that ended a connection's wait.
enum Ready {
    Signal(Signal),
    Writable,
    Message(PushMessage),
    /// This many bytes were read. 0 means that the client disconnected.
    Received(usize),
}

#[cfg(test)]
mod tests;
