//! Executes a batch that has an idempotency key (`docs/design/retries.md#idempotent-writes`).
//!
//! A client repeats such a batch as a whole, so two things differ from a batch without a key:
//! - The batch is charged to the rate limits at once. If each part were charged when it is executed, the
//!   first parts of every copy would use up the limit, and the last would never run.
//! - The operations on one key form a chain, in which each [follows](IdempotentRequest::follows) the record
//!   of the one before. An operation that is refused for good gets a record that [skips](Guarded::skip) it,
//!   so that the rest of the chain can run, and no copy executes it afterwards.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Outcome, Result};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::{Command, Guarded, IdempotentRequest, Rejection, Reply};
use quorate_telemetry::trace;
use quorate_telemetry::trace::AccessKind;

use crate::{Acknowledge, Node, Order, Read, ReadOk, RequestContext, WriteOk};

/// One copy of a batch with an idempotency key. The caller passes the operations on each key in their order.
#[derive(Debug)]
pub struct IdempotentBatch<'a> {
    node: &'a Node,
    /// The namespaces in which this copy only gets stored results, because a rate limit is exceeded.
    throttled: BTreeMap<NamespaceId, Error>,
    /// The operations that were refused for good and have no record, with their keys, by the keys of their
    /// records.
    refused: Mutex<BTreeMap<Key, (Key, Box<IdempotentRequest>)>>,
    context: RequestContext<'a>,
}

impl<'a> IdempotentBatch<'a> {
    /// Charges a batch to the rate limits. `namespaces` has the namespace of each operation. With a
    /// `refusal`, the batch only gets stored results, as in [`Write::refusal`](crate::Write::refusal).
    pub fn admit(
        node: &'a Node,
        namespaces: impl Iterator<Item = NamespaceId>,
        refusal: Option<&Error>,
        context: RequestContext<'a>,
    ) -> Self {
        let mut counts: BTreeMap<NamespaceId, usize> = BTreeMap::new();
        for namespace in namespaces {
            *counts.entry(namespace).or_default() += 1;
        }

        let admission = &node.inner.requests.writer.admission;
        let mut throttled = BTreeMap::new();
        for (namespace, count) in counts {
            let charge = || admission.check_rate_limits(std::iter::repeat_n(namespace, count));
            if let Err(error) = refusal.cloned().map_or_else(charge, Err) {
                throttled.insert(namespace, error);
            }
        }
        Self { node, throttled, refused: Mutex::default(), context }
    }

    /// Executes reads that no later operation of the batch overwrites, like [`Node::read_many`].
    pub async fn read(&self, reads: Vec<Read>) -> Vec<Result<ReadOk>> {
        let refusals: Vec<Option<&Error>> = reads.iter().map(|read| self.throttling_of(&read.key)).collect();
        let admitted: Vec<Read> =
            reads.into_iter().filter(|read| self.throttling_of(&read.key).is_none()).collect();

        trace::record_access(AccessKind::Read, admitted.len(), admitted.first().map(|read| &read.key));
        let found = self.node.inner.requests.reader.read_many(&admitted, self.context).await;
        with_refusals(&refusals, self.node.count_reads(&admitted, found))
    }

    /// Executes commands on one key each, and stores their results, like [`Node::write_many`].
    pub async fn write(&self, operations: Vec<(Command, Box<IdempotentRequest>)>) -> Vec<Result<WriteOk>> {
        let mut writes = Vec::with_capacity(operations.len());
        for (command, request) in operations {
            writes.push(Command::Guarded(Guarded::new(command, None, Some(request))));
        }
        let mut results = self.execute(&mut writes).await;

        // An operation that waits for the record of a refused one is sent again, after the commands that skip
        // those. It may then be refused itself, and its own successors need another pass.
        loop {
            let (mut again, indexes) = self.plan_skips(&writes, &results);
            if !indexes.contains(&None) {
                return results;
            }

            for (index, result) in indexes.into_iter().zip(self.execute(&mut again).await) {
                if let Some(index) = index {
                    results[index] = result;
                }
            }
        }
    }

    /// Notes that an operation on `key` was refused before it could be passed to [`Self::write`]. If the
    /// refusal is final, the later operations on that key can still run.
    pub fn record_refusal(&self, key: &Key, request: &IdempotentRequest, error: &Error) {
        use ErrorKind::{DiskFull, Forbidden, QuotaExceeded, TooLarge};

        // After any other error the client repeats the batch, and the later operations must wait for this
        // one.
        if error.outcome == Some(Outcome::NotApplied)
            && matches!(error.kind, DiskFull | Forbidden | QuotaExceeded | TooLarge)
        {
            self.refused.lock().insert(request.record_key.clone(), (key.clone(), Box::new(request.clone())));
        }
    }

    /// Returns the operations that are waiting for an earlier one, each after the commands that skip its
    /// refused predecessors. The second list has the index of each command in `writes`, or `None` for a skip.
    fn plan_skips(
        &self,
        writes: &[Command],
        results: &[Result<WriteOk>],
    ) -> (Vec<Command>, Vec<Option<usize>>) {
        let mut refused = self.refused.lock();
        let mut commands = Vec::new();
        let mut indexes = Vec::new();

        for (index, (write, result)) in writes.iter().zip(results).enumerate() {
            let is_waiting = matches!(
                result,
                Ok(WriteOk { reply: Reply::Rejected(Rejection::EarlierWriteNotStored), .. })
            );
            let Some(request) = request_of(write).filter(|_| is_waiting) else { continue };

            // The chain is followed backwards, so the skips are reversed afterwards.
            let mut skips = Vec::new();
            let mut earlier = request.follows.clone();
            while let Some((key, request)) = earlier.and_then(|record_key| refused.remove(&record_key)) {
                earlier = request.follows.clone();
                skips.push(Command::Guarded(Guarded::skip(key, request)));
            }

            indexes.extend(skips.iter().map(|_| None));
            commands.extend(skips.into_iter().rev());
            indexes.push(Some(index));
            commands.push(write.clone());
        }
        (commands, indexes)
    }

    /// Sends the commands that are not throttled to their groups, and returns the results of all.
    async fn execute(&self, writes: &mut [Command]) -> Vec<Result<WriteOk>> {
        trace::record_access(AccessKind::Write, writes.len(), writes.first().and_then(Command::key));
        let prepared = writes.iter_mut().try_for_each(|write| self.node.set_record_terms(write));
        let refusal_of = |write: &Command| self.throttling_of(write.key()?).or(prepared.as_ref().err());
        let refusals: Vec<Option<&Error>> = writes.iter().map(refusal_of).collect();

        let requests = &self.node.inner.requests;
        let send =
            |writes| requests.write_pipeline(writes, Order::PerGroup, Acknowledge::AfterCommit, self.context);
        let admitted: Vec<Command>;
        let written = if refusals.iter().all(Option::is_none) {
            send(writes).await
        } else {
            admitted = writes.iter().filter(|write| refusal_of(write).is_none()).cloned().collect();
            send(&admitted).await
        };

        let mut results = with_refusals(&refusals, written.results);
        self.node.unwrap_results(writes, &mut results, self.context).await;

        for (write, result) in writes.iter().zip(&results) {
            // A skip has no commands. If even that is refused, the operations after it stay unexecuted.
            if let (Err(error), Some(request)) = (result, request_of(write))
                && let Some(key) = write.nested().find_map(Command::key)
            {
                self.record_refusal(key, request, error);
            }
        }
        results
    }

    fn throttling_of(&self, key: &Key) -> Option<&Error> {
        self.throttled.get(&key.namespace())
    }
}

fn request_of(write: &Command) -> Option<&IdempotentRequest> {
    if let Command::Guarded(guarded) = write { guarded.request.as_deref() } else { None }
}

/// Returns the results of all operations, given those of the operations that have no refusal.
fn with_refusals<T>(refusals: &[Option<&Error>], admitted: Vec<Result<T>>) -> Vec<Result<T>> {
    let mut admitted = admitted.into_iter();
    let mut results = Vec::with_capacity(refusals.len());
    for refusal in refusals {
        results.push(match refusal {
            Some(refusal) => Err((*refusal).clone()),
            None => admitted.next().expect("invariant 11: each operation gets its own result"),
        });
    }
    results
}
