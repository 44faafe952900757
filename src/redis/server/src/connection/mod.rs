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
mod close;
mod execute;
mod outage_check;
mod parse;
mod receive;
mod send;
mod wait;

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::BytesMut;
use quorate_api::error::Error;
use quorate_commands::protocol::parse::{Limits, Parser, ProtocolError};
use quorate_node::routing::Ending;
use quorate_runtime::client_memory::MemoryCharge;
use quorate_runtime::task_supervision::{YieldBudget, poll_only_when_woken};
use quorate_telemetry::trace;
use quorate_telemetry::trace::Protocol;
use quorate_transport::admission::Ticket;
use quorate_transport::tls::Stream;
use tokio::sync::watch;
use tokio::time::Instant;

use self::outage_check::CheckedPipeline;
use crate::RespShared;
use crate::client_registry::RespClient;
use crate::execution_memory::Section;
use crate::pubsub::StreamedMessage;
use crate::session::{ListenerKind, Session};
use crate::slot_maps::ClientMap;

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
    session.replies.may_stream = true;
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
    client.presence.record(Ending::Left);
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
        () = client.presence.await_any(&[Ending::Killed, Ending::Left]) => Signal::Kill,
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
        if let Some(node) = self.shared.node() {
            self.session.client.presence.open(&node.requests().router);
        }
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

    fn release_buffers(&mut self) {
        buffers::release(&mut self.input, &mut self.input_charge);
        buffers::release(&mut self.output, &mut self.session.output_charge);
    }
}

#[cfg(test)]
mod tests;
