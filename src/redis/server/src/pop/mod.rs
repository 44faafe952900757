//! Pops from the first non-empty of some keys, as `LMPOP` and `BLPOP` do, for one caller or for several with
//! the same command.
//!
//! The keys are read first, so that no log entry is written if all are empty. The pops are then one
//! transaction, with the condition that each takes from the first key that exists when its turn comes. A pop
//! from a single key, which includes a move such as `LMOVE`, needs no condition.
//!
//! After conflicts, the next attempt *latches* the keys before it reads them, which makes other writes to
//! them wait.

mod queue;

use std::iter::repeat_n;

use quorate_api::error::Result;
use quorate_cluster::ClusterNode;
use quorate_config::Consistency;
use quorate_node::errors::contention_timeout;
use quorate_node::{Acknowledge, Latches, Order, Read, ReadOk, RequestContext, WriteOk};
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::Key;
use quorate_primitives::{Few, mutant};
use quorate_state::collection::{CollectionCall, CollectionCommand, CollectionKind, CollectionReply};
use quorate_state::command::{Command, Condition, OnCollection, Rejection, Reply, Txn};
use quorate_state::map::{Entry, ValuePart};
use tokio::time::Instant;

pub(crate) use self::queue::{PopQueues, PopRequest};
use crate::executor::may_be_torn;
use crate::limits::{POP_BATCH_BYTES_MAX, POP_CONFLICTS_MAX, POP_ELEMENT_EXTRA_BYTES};

/// The result of one caller's pop.
#[derive(Debug, Clone)]
pub(crate) struct Popped {
    /// The position of the key among those of the command.
    pub(crate) key_index: usize,
    pub(crate) written: Result<WriteOk>,
}

/// Attempts pops of one command. An attempt is a [`Self::read`], and then a [`Self::commit`].
pub(crate) struct Popper<'a> {
    node: &'a ClusterNode,
    /// The store command for each key, in the order of the keys' priority.
    pops: &'a [Command],
    keys: Few<Key>,
    /// The number of leading keys that the last attempt could read. Only these are latched, because the
    /// others may be in a group that is unavailable.
    readable: usize,
    /// The number of consecutive attempts that have had a conflict.
    conflicts: usize,
    latches: Option<Latches>,
}

impl<'a> Popper<'a> {
    pub(crate) fn new(node: &'a ClusterNode, pops: &'a [Command]) -> Self {
        let keys = pops.iter().filter_map(Command::key).cloned().collect();
        Self { node, pops, keys, readable: 0, conflicts: 0, latches: None }
    }

    /// Makes attempts until one has popped. Returns the results of at least the first of `count` pops, or
    /// `None` if all keys are empty.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub(crate) async fn pop(
        mut self,
        count: usize,
        consistency: Consistency,
        read_deadline: Instant,
        context: RequestContext<'_>,
    ) -> Result<Option<Vec<Popped>>> {
        while let Some(found) = self.read(consistency, context.until(read_deadline)).await? {
            let popped = self.commit(&found, count, context).await;
            if !popped.is_empty() {
                return Ok(Some(popped));
            }
        }
        Ok(None)
    }

    /// Reads the keys, up to the first whose read fails. Returns `None` if all were empty at one moment.
    ///
    /// # Errors
    /// If a key before the first non-empty one cannot be read, or conflicts last until the deadline.
    async fn read(
        &mut self,
        consistency: Consistency,
        context: RequestContext<'_>,
    ) -> Result<Option<Vec<ReadOk>>> {
        let part = self.length_call().map_or(ValuePart::Metadata, ValuePart::Call);
        loop {
            let latches = self.latch_after_conflicts(context.deadline).await?;
            let reads = self.keys.iter().map(|key| Read::new(key.clone(), consistency, part.clone()));
            let found = self.node.read_many(reads.collect(), context).await;
            self.readable = found.iter().take_while(|found| found.is_ok()).count();

            if has_element(&found)? {
                self.latches = latches;
                return Ok(Some(found.into_iter().map_while(Result::ok).collect()));
            }

            // The keys may have been read at different times, so finding each one empty does not prove that
            // they were ever empty at the same time.
            if mutant!(PopIgnoresOtherKeys) || self.is_snapshot(&found, context).await? {
                self.conflicts = 0;
                return Ok(None);
            }
            self.conflicts += 1;
        }
    }

    /// Executes up to `count` pops on the keys that were `found`, and returns their results in order. The
    /// pops without a result, which after a conflict are all of them, have had no effect.
    async fn commit(&mut self, found: &[ReadOk], count: usize, context: RequestContext<'_>) -> Vec<Popped> {
        if let [pop] = self.pops {
            let writes = vec![pop.clone(); count];
            let written =
                self.node.write_pipeline(&writes, Order::Pipeline, Acknowledge::AfterCommit, context).await;
            return written.results.into_iter().map(|written| Popped { key_index: 0, written }).collect();
        }

        let (mut watched, key_indexes) = self.assign_keys(found, count);
        if mutant!(PopIgnoresOtherKeys) {
            watched.clear();
        }
        let txn = Txn::new(watched, key_indexes.iter().map(|&index| self.pops[index].clone()).collect());

        let popped: Vec<Popped> = match self.node.commit(txn, self.latches.take(), None, context).await {
            Ok(WriteOk {
                reply: Reply::Rejected(Rejection::VersionMismatch { .. } | Rejection::Locked),
                ..
            }) => {
                self.conflicts += 1;
                return Vec::new();
            }
            Ok(WriteOk { reply: Reply::Many(replies), group, time_ms, .. }) => {
                let results = key_indexes.into_iter().zip(replies).enumerate();

                // A pop that found nothing may precede one that has taken an element, as when the command
                // names a key twice. The pops are identical, so the results go to the first callers.
                let served = results.filter(|(position, (key_index, reply))| {
                    *position == 0 || !self.must_retry(*key_index, reply)
                });
                served
                    .map(|(_, (key_index, reply))| Popped {
                        key_index,
                        written: Ok(WriteOk::new(group, time_ms, reply)),
                    })
                    .collect()
            }
            failed => key_indexes
                .into_iter()
                .map(|key_index| Popped { key_index, written: failed.clone() })
                .collect(),
        };
        self.conflicts = 0;

        // The transaction itself was charged as one operation.
        let admission = &self.node.requests().writer.admission;
        admission.charge_executed(self.keys[0].namespace(), popped.len().saturating_sub(1));
        popped
    }

    /// Makes the next read latch the keys, as after a conflict. Returns `false` if they are latched already,
    /// or if the pop has no conditions that latches would protect.
    fn expect_conflict(&mut self) -> bool {
        let needs_latches = self.keys.len() > 1 && self.conflicts == 0;
        self.conflicts += usize::from(needs_latches);
        needs_latches
    }

    async fn latch_after_conflicts(&mut self, deadline: Instant) -> Result<Option<Latches>> {
        // Holding the old latches while waiting for the new ones could deadlock.
        self.latches = None;
        if self.conflicts == 0 {
            return Ok(None);
        }
        if Instant::now() >= deadline {
            return Err(contention_timeout());
        }

        // A conflict in several groups costs prepares and aborts, so one is enough.
        if self.conflicts < POP_CONFLICTS_MAX && !self.node.spans_groups(&self.keys) {
            return Ok(None);
        }
        self.node.latch(&self.keys[..self.readable], deadline).await.map(Some)
    }

    /// Returns whether there was a moment at which all keys were as they have been read.
    async fn is_snapshot(&self, found: &[Result<ReadOk>], context: RequestContext<'_>) -> Result<bool> {
        if !may_be_torn(found) {
            return Ok(true);
        }
        let watched: Vec<_> =
            self.keys.iter().cloned().zip(found.iter().flatten().map(ReadOk::unchanged)).collect();
        self.node.are_unchanged(&watched, context).await
    }

    /// Chooses the key of each of up to `count` pops. Also returns the conditions under which the pops would
    /// choose these keys if they ran one after the other.
    ///
    /// Only the keys that the pops drain must be unchanged. On the last key, concurrent pushes and pops cause
    /// a conflict only if they leave no element for the first pop.
    fn assign_keys(&self, found: &[ReadOk], count: usize) -> (Vec<(Key, Condition)>, Vec<usize>) {
        let last = found.iter().rposition(|found| found.entry.is_some()).unwrap_or(0);
        let mut watched = Vec::new();
        let mut key_indexes = Vec::with_capacity(count);
        let mut bytes_left = POP_BATCH_BYTES_MAX;

        for (index, (key, found)) in self.keys.iter().zip(found).enumerate() {
            let Some(entry) = &found.entry else {
                watched.push((key.clone(), Condition::Absent));
                continue;
            };
            let wanted = count - key_indexes.len();

            // A key of another type is never drained, and its pops fail.
            let (pops, bytes) = self.cost_of_draining(entry).unwrap_or((usize::MAX, 0));
            if index < last && pops < wanted && bytes <= bytes_left {
                watched.push((key.clone(), Condition::Version(entry.version)));
                key_indexes.extend(repeat_n(index, pops));
                bytes_left -= bytes;
                continue;
            }

            if key_indexes.is_empty() {
                watched.push((key.clone(), Condition::Present));
            }
            let fitting = bytes_left / (bytes / pops).max(1);
            key_indexes.extend(repeat_n(index, fitting.clamp(1, wanted)));
            break;
        }
        (watched, key_indexes)
    }

    /// Returns the number of pops that empty a key, and the estimated size of their replies. Returns `None`
    /// if the key has another type.
    fn cost_of_draining(&self, entry: &Entry) -> Option<(usize, usize)> {
        let Ok(CollectionReply::Int(len @ 1..)) = entry.clone().call_reply(&self.length_call()?) else {
            return None;
        };
        let len = usize::try_from(len).ok()?;
        let per_pop = self.call()?.arguments.first().map_or(Some(1), |count| parse_integer(count))?;
        let pops = len.div_ceil(usize::try_from(per_pop).ok()?.max(1));
        Some((pops, entry.len as usize + len * POP_ELEMENT_EXTRA_BYTES))
    }

    /// Returns whether a pop has got nothing only because of the earlier pops of its transaction: they have
    /// drained its key while a later one may have elements, or have used up the limit on replies.
    fn must_retry(&self, key_index: usize, reply: &Reply) -> bool {
        match reply {
            Reply::Collection(encoded) if key_index + 1 < self.keys.len() => {
                match CollectionReply::decode(encoded.clone()) {
                    Ok(CollectionReply::Null | CollectionReply::NullArray) => true,
                    Ok(CollectionReply::List(elements)) => elements.is_empty(),
                    Ok(CollectionReply::Pairs(members)) => members.is_empty(),
                    _ => false,
                }
            }
            reply => matches!(reply, Reply::Rejected(Rejection::OverBudget)),
        }
    }

    /// Returns the call that pops from a key, if there are several keys to choose from.
    fn call(&self) -> Option<&CollectionCall> {
        if let [Command::OnCollection(OnCollection { call, .. }), _, ..] = self.pops {
            Some(call)
        } else {
            None
        }
    }

    /// Returns the call that counts the elements of a key, if there are several keys to choose from.
    fn length_call(&self) -> Option<CollectionCall> {
        let name = if self.call()?.command.kind() == CollectionKind::List { "llen" } else { "zcard" };
        Some(CollectionCall { command: CollectionCommand::find(name.as_bytes())?, arguments: Vec::new() })
    }
}

/// Returns whether one of the keys exists. The keys after it do not matter, even if their reads have failed.
fn has_element(found: &[Result<ReadOk>]) -> Result<bool> {
    for found in found {
        if found.as_ref().map_err(Clone::clone)?.entry.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
