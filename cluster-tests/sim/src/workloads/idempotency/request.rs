//! A request of the idempotency workload. Several *copies* of it, which have the same idempotency key, are
//! sent to different nodes. This file sends a copy, and collects the results that the copies have got.
//! The cluster stores the first result of a write in an *idempotency record*, from which later copies get
//! it.

use std::slice;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::error::{Error, Outcome, Result};
use quorate_api::idempotency::{IdempotencyKey, RecordScope};
use quorate_cluster::ClusterNode;
use quorate_node::{Acknowledge, Fence, LockWait, RequestContext, WriteOk};
use quorate_primitives::time::ClusterTime;
use quorate_state::command::{Command, Guarded, LockValue, Rejection, Reply};
use tokio::time::{Instant, sleep};

/// The timeout of one copy.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a copy waits for a busy lock.
const LOCK_WAIT: Duration = Duration::from_millis(150);

/// The form of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// One command on one key.
    Single,
    /// One command on several keys, which are usually in several groups.
    Transaction,
    /// A read and an append to the same key, and a write of another one. Some copies come from a node whose
    /// records are too small for the read's result.
    ReadingTransaction,
    /// The read of a batch, whose copies have such records too. The next request appends to its key.
    BatchRead,
    /// The append that follows the record of a `BatchRead`.
    BatchWrite,
}

impl Kind {
    /// Returns whether the copies need terms or a predecessor that `Node::write` would not give them.
    pub(super) fn is_sent_in_steps(self) -> bool {
        !matches!(self, Self::Single | Self::Transaction)
    }
}

/// How a copy that is sent in steps differs from the others.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Deviation {
    /// How long the node waits between accepting the copy and proposing it, in ms.
    pub(super) stall_ms: u64,
    /// The budget for records, in place of the node's. The free memory still takes those of a legal size.
    pub(super) budget_bytes: Option<u64>,
}

/// What all copies of a request have in common.
#[derive(Debug)]
pub(super) struct Request {
    /// The number of the request, which is also its idempotency key.
    pub(super) number: usize,
    pub(super) kind: Kind,
    pub(super) write: Write,
    /// The lock and fencing token under which the request writes, if any.
    pub(super) fence: Option<Fence>,
    /// How long the request is valid, in ms, or `None` if it does not state that. Later copies are refused.
    pub(super) validity_ms: Option<u64>,
    /// The end of the validity that all copies state, in ms. The first node that runs a copy computes it
    /// from its cluster time.
    pub(super) valid_until_ms: OnceLock<u64>,
}

/// The command of a request, and the results of its copies.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) command: Command,
    pub(super) results: Mutex<Results>,
}

/// The results that the copies of a write have got.
#[derive(Debug, Clone, Default)]
pub(super) struct Results {
    /// The results that the node reported as stored in the idempotency record.
    pub(super) stored: Vec<WriteOk>,
    /// The replies that the node reported as not stored. They describe only their own copy.
    pub(super) unstored: Vec<Reply>,
    /// The number of copies that were sent, and are not known to have changed nothing.
    pub(super) possible_executions: usize,
    pub(super) last_error: Option<Error>,
}

impl Request {
    /// Sends a copy to a node, and records its results.
    pub(super) async fn send(&self, node: &ClusterNode) {
        let Some(key) = self.begin_copy(node) else { return };
        let deadline = Instant::now() + COPY_TIMEOUT;

        let write = &self.write;
        let copy = quorate_node::Write {
            fence: self.fence.clone().map(Box::new),
            idempotency: Some(key.request(scope_of(&write.command), b"")),
            ..write.command.clone().into()
        };
        write.record(match write.command {
            Command::AcquireLock(_) => {
                node.locks()
                    .acquire(
                        copy,
                        LockWait::until(Instant::now() + LOCK_WAIT),
                        RequestContext::internal(deadline),
                    )
                    .await
            }
            _ => node.write(copy, RequestContext::internal(deadline)).await,
        });
    }

    /// Like [`Self::send`], with a deviation.
    pub(super) async fn send_in_steps(&self, node: &ClusterNode, deviation: Deviation) {
        let Some(key) = self.begin_copy(node) else { return };
        self.write.record(self.write_in_steps(node, &key, deviation).await);
    }

    /// Performs the steps of `Node::write` one by one, and sleeps between them. Computation
    /// takes no simulated time, so a pause of the process could never fall between these steps.
    async fn write_in_steps(
        &self,
        node: &ClusterNode,
        key: &IdempotencyKey,
        deviation: Deviation,
    ) -> Result<WriteOk> {
        let command = self.write.command.clone();
        let mut request = key.request(scope_of(&command), b"");
        if self.kind == Kind::BatchWrite {
            let read = IdempotencyKey { name: name_of(self.number - 1), ..IdempotencyKey::default() };
            request.follows = Some(read.request(scope_of(&command), b"").record_key);
        }

        let mut command =
            Command::Guarded(Guarded::new(command, self.fence.clone().map(Box::new), Some(request)));
        node.set_record_terms(&mut command)?;
        if let Command::Guarded(Guarded { request: Some(request), .. }) = &mut command {
            request.terms.budget_bytes = deviation.budget_bytes.unwrap_or(request.terms.budget_bytes);
        }

        sleep(Duration::from_millis(deviation.stall_ms)).await;

        let deadline = Instant::now() + COPY_TIMEOUT;
        let mut result = node
            .requests()
            .write(&command, Acknowledge::AfterCommit, RequestContext::internal(deadline))
            .await;
        node.unwrap_results(&[command], slice::from_mut(&mut result), RequestContext::internal(deadline))
            .await;
        result
    }

    /// Counts a copy as sent, and returns its key. Returns `None` if the request needs the cluster time
    /// first, and this node does not know it.
    fn begin_copy(&self, node: &ClusterNode) -> Option<IdempotencyKey> {
        if let Some(validity_ms) = self.validity_ms
            && self.valid_until_ms.get().is_none()
        {
            self.valid_until_ms.set(node.cluster_clock().now()?.plus_ms(validity_ms).as_ms()).ok()?;
        }

        self.write.results.lock().possible_executions += 1;

        let name = name_of(self.number);
        let valid_until_ms = self.valid_until_ms.get().copied();
        Some(IdempotencyKey {
            name,
            valid_until: valid_until_ms.map(ClusterTime::from_ms),
            ..IdempotencyKey::default()
        })
    }

    /// Returns the lock that the request has acquired, according to its first stored result.
    pub(super) fn granted_lock(&self) -> Option<LockValue> {
        let write = &self.write;
        match (&write.command, &write.results.lock().stored.first()?.reply) {
            (Command::AcquireLock(_), Reply::Written(written)) => {
                LockValue::parse(written.value.as_ref()?).ok()
            }
            _ => None,
        }
    }
}

impl Write {
    fn record(&self, result: Result<WriteOk>) {
        let mut results = self.results.lock();
        match result {
            Ok(written) if written.is_stored => results.stored.push(written),
            Ok(written) => {
                results.possible_executions -= usize::from(is_refusal_of_copy(&written.reply));
                results.unstored.push(written.reply);
            }
            Err(error) => {
                results.possible_executions -= usize::from(error.outcome == Some(Outcome::NotApplied));
                results.last_error = Some(error);
            }
        }
    }
}

fn name_of(number: usize) -> Vec<u8> {
    format!("request-{number}").into_bytes()
}

fn scope_of(command: &Command) -> RecordScope<'_> {
    let first_key = command.key().expect("every request has a key");
    RecordScope { namespace: "default", first_key, position: None }
}

/// Returns whether a reply refuses only one copy, so that it need not be stored.
pub(super) fn is_refusal_of_copy(reply: &Reply) -> bool {
    match reply {
        Reply::Rejected(rejection) => {
            rejection.is_transient() || matches!(rejection, Rejection::RequestExpired { .. })
        }
        Reply::Many(replies) | Reply::Branched { replies, .. } => {
            !replies.is_empty() && replies.iter().all(is_refusal_of_copy)
        }
        _ => false,
    }
}
