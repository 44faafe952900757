//! Reserves the memory for executing commands with many arguments (`docs/design/memory.md#resource-budgets`).
//!
//! A key takes a few bytes on the wire, but hundreds while it is planned, routed and replied to. A batch with
//! many arguments is therefore executed in *sections*: consecutive commands whose estimated memory is
//! reserved before each of their runs. A section waits for its memory, and a command that cannot fit is
//! refused.

use std::sync::Arc;

use bytes::BytesMut;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_cluster::ClusterNode;
use quorate_commands::errors;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_runtime::byte_queue::{AdmittedBytes, ByteQueue};
use quorate_runtime::client_memory::{ClientAccount, MemoryCharge};
use tokio::time::timeout;

use crate::command_table::{CommandEntry, CommandKind};
use crate::limits::{
    EXECUTION_ARGUMENT_BYTES, EXECUTION_COMMAND_BYTES, EXECUTION_FREE_HEAP_DIVISOR, EXECUTION_KEY_BYTES,
    EXECUTION_MEMORY_DIVISOR, EXECUTION_SECTION_BYTES_MAX,
};
use crate::server::ServerCommand;
use crate::session::Session;
use crate::{RespShared, audit, command_table};

/// The memory that the sections of all clients of a node have reserved.
#[derive(Debug, Default)]
pub(crate) struct ExecutionMemory {
    /// The sections that fit into their part of the clients' memory.
    shared: Arc<ByteQueue>,
    /// The larger ones, which execute one at a time. With a queue of their own, they delay no others.
    oversized: Arc<ByteQueue>,
}

type Reservation = (AdmittedBytes, MemoryCharge);

impl ExecutionMemory {
    async fn reserve(
        &self,
        node: &ClusterNode,
        account: &Arc<ClientAccount>,
        bytes: usize,
    ) -> Result<Reservation> {
        let memory = node.client_memory();
        let shared_bytes = memory.limit() / EXECUTION_MEMORY_DIVISOR;
        let queue = if bytes > shared_bytes { &self.oversized } else { &self.shared };
        let admitted =
            timeout(node.request_timeout(), queue.admit(bytes, shared_bytes)).await.map_err(|_| {
                Error::not_applied(
                    ErrorKind::QueueFull,
                    "other commands with many arguments use the clients' memory",
                )
            })?;
        if bytes <= shared_bytes {
            return Ok((admitted, account.charge(bytes, 0)));
        }

        // The default limit is far below what a large machine can spare, so only a configured one is strict.
        let unused = memory.limit().saturating_sub(memory.used());
        let free_heap =
            if node.config().client_memory_max == 0 { node.storage().free_heap_bytes() } else { 0 };
        let available = unused.max((free_heap / EXECUTION_FREE_HEAP_DIVISOR) as usize);
        if bytes > available {
            let detail = format!(
                "executing the command needs about {bytes} bytes, and the clients' memory (--client-memory-max) \
                 has {available} available; send fewer arguments at once"
            );
            return Err(Error::not_applied(ErrorKind::TooLarge, detail));
        }

        // The charge leaves space for replies, which would otherwise evict this client.
        Ok((admitted, account.charge(bytes.min(unused / 2), 0)))
    }
}

/// The current section of a batch.
#[derive(Debug, Default)]
pub(crate) struct Section {
    /// The index after its last command.
    end: usize,
    /// The estimate of its memory.
    bytes: usize,
    reservation: Option<Reservation>,
}

impl Section {
    /// Reserves the memory for the run that begins at index `at`, and returns the commands up to the last
    /// that may join it. Returns `None` if the command at `at` is refused, and appends its reply to `out`.
    pub(crate) async fn reserve<'f>(
        &mut self,
        shared: &RespShared,
        session: &mut Session,
        frames: &'f [Frame],
        at: usize,
        out: &mut BytesMut,
    ) -> Option<&'f [Frame]> {
        let Some(node) = shared.node() else { return Some(frames) };
        if at >= self.end {
            let shared_bytes = node.client_memory().limit() / EXECUTION_MEMORY_DIVISOR;
            *self = Self::starting_at(session, frames, at, shared_bytes.min(EXECUTION_SECTION_BYTES_MAX));
        }

        match shared.execution_memory.reserve(node, &session.client.account, self.bytes).await {
            Ok(reservation) => {
                self.reservation = Some(reservation);
                Some(&frames[..self.end])
            }
            Err(error) => {
                refuse(shared, node, session, &frames[at], &error, out);
                *self = Self::default();
                None
            }
        }
    }

    /// Releases the memory after a run, because the connection may then wait for a long time.
    pub(crate) fn release(&mut self) {
        self.reservation = None;
    }

    /// Returns the longest section that fits into `bytes_max`, or else that of a single command.
    fn starting_at(session: &Session, frames: &[Frame], at: usize, bytes_max: usize) -> Self {
        let mut section = Self { end: at, ..Self::default() };
        let mut has_exec = false;
        for frame in &frames[at..] {
            let mut bytes = estimate(frame);
            if !has_exec && is_exec(command_table::find(&frame[0])) {
                has_exec = true;
                bytes += estimate_transaction(session);
            }
            if section.end > at && section.bytes + bytes > bytes_max {
                break;
            }
            section.end += 1;
            section.bytes += bytes;
        }
        section
    }
}

fn estimate(frame: &Frame) -> usize {
    let keys =
        command_table::find(&frame[0]).map_or(0, |entry| command_table::keys(entry.spec, frame).count());
    EXECUTION_COMMAND_BYTES
        + keys * EXECUTION_KEY_BYTES
        + frame.len().saturating_sub(keys) * EXECUTION_ARGUMENT_BYTES
}

/// Returns the memory that `EXEC` needs for the watched keys, and for the commands that are queued so far.
fn estimate_transaction(session: &Session) -> usize {
    let queued = session.queue.iter().filter(|queue| !queue.is_aborted).flat_map(|queue| &queue.frames);
    queued.map(estimate).sum::<usize>() + session.watched.keys().count() * EXECUTION_KEY_BYTES
}

fn is_exec(entry: Option<&CommandEntry>) -> bool {
    entry.is_some_and(|entry| matches!(entry.kind, CommandKind::Server(ServerCommand::Exec)))
}

/// Replies to a command that is not executed. An open transaction then fails as a whole.
fn refuse(
    shared: &RespShared,
    node: &ClusterNode,
    session: &mut Session,
    frame: &Frame,
    error: &Error,
    out: &mut BytesMut,
) {
    let entry = command_table::find(&frame[0]);
    let source = audit::source(node, session);
    let reply = if is_exec(entry)
        && let Some((queue, _)) = session.end_transaction()
    {
        audit::log_refused(&source, &queue.frames, session.namespace);
        Value::Error(format!("EXECABORT Transaction discarded: {}", error.detail))
    } else {
        audit::log_refused(&source, std::slice::from_ref(frame), session.namespace);
        session.mark_transaction_aborted();
        session.on_transient_rejection(entry);
        errors::to_reply(error)
    };

    session.blocked = None;
    session.commands += 1;
    session.charge_state();
    shared.metrics.record_rejection(entry.map(|entry| entry.row), &reply);
    session.write_reply(&reply, out);
}
