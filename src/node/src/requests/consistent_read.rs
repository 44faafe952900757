//! Reads keys of several groups as of one point in time, as `MGET` requires. It first reads them without
//! locks, and checks that they have not changed meanwhile. If they keep changing, it reads them in a
//! transaction.

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_primitives::limits::REPLY_BYTES_MAX;
use quorate_primitives::mutant;
use quorate_state::command::{Command, Get, Reply, Txn};

use crate::limits::CONSISTENT_READ_ATTEMPTS_MAX;
use crate::requests::Requests;
use crate::txn::{CommitOptions, Work};
use crate::{Read, ReadOk, RequestContext, WriteOk};

impl Requests {
    /// Reads keys as of a single point in time. This guarantee does not apply if any of the reads is
    /// `local`, or fails.
    pub(crate) async fn read_consistent(
        &self,
        reads: &[Read],
        context: RequestContext<'_>,
    ) -> Vec<Result<ReadOk>> {
        if reads.iter().any(|read| read.consistency == Consistency::Local) {
            return self.reader.read_many(reads, context).await;
        }
        match self.read_snapshot(reads, context).await {
            Some(results) => results,
            None => Box::pin(self.read_by_transaction(reads, context)).await,
        }
    }

    /// Like [`Self::read_consistent`], but takes no locks. Returns `None` if the keys keep changing.
    pub(super) async fn read_snapshot(
        &self,
        reads: &[Read],
        context: RequestContext<'_>,
    ) -> Option<Vec<Result<ReadOk>>> {
        for _ in 0..CONSISTENT_READ_ATTEMPTS_MAX {
            // What this node knows of the keys before the read often proves that the results belong to one
            // point in time (`is_snapshot`). Otherwise a second query checks that no key has changed.
            let starts = self.reader.starts_of(reads);
            let results = self.reader.read_many(reads, context).await;
            self.reader.revisions.learn(&results);
            let found: Vec<&ReadOk> = results.iter().flatten().collect();
            let all_succeeded = found.len() == reads.len();
            if !all_succeeded
                || mutant!(ReadBetweenCommits)
                || self.reader.is_snapshot(reads, &starts, &found)
            {
                return Some(results);
            }
            let keys = reads.iter().map(|read| &read.key);
            let found: Vec<_> = keys.cloned().zip(found.iter().map(|found| found.unchanged())).collect();
            // Boxing keeps the state of the rarer cases out of the future of every read.
            if Box::pin(self.reader.are_unchanged(&found, context)).await.unwrap_or(false) {
                return Some(results);
            }

            // Release the frozen views that other nodes keep for the discarded results.
            for result in &results {
                drop(self.views.remote_range_reader(result));
            }
        }
        None
    }

    /// Reads heavily contended keys in a transaction, which locks them briefly.
    pub async fn read_by_transaction(
        &self,
        reads: &[Read],
        context: RequestContext<'_>,
    ) -> Vec<Result<ReadOk>> {
        let commands = reads
            .iter()
            .map(|read| Command::Get(Get { key: read.key.clone(), part: read.part.clone() }))
            .collect();
        let txn = Txn::new(Vec::new(), commands);
        let result = self.coordinator.commit(Work::Txn(&txn), CommitOptions::default(), context).await;
        let (group, time_ms, replies) = match result {
            Ok(WriteOk { group, time_ms, reply: Reply::Many(replies), .. }) => (group, time_ms, replies),
            Ok(_) => return too_large(reads),
            Err(error) => return reads.iter().map(|_| Err(error.clone().without_outcome())).collect(),
        };
        let of = |(read, reply): (&Read, Reply)| {
            let Reply::Found(found) = reply else { return None };
            Some(Ok(ReadOk::of_txn(group, found.map(|entry| *entry), time_ms, read.consistency)))
        };
        let found: Option<Vec<_>> = reads.iter().zip(replies).map(of).collect();
        found.unwrap_or_else(|| too_large(reads))
    }
}

/// Returns the errors for reads that do not fit into a transaction. They cannot fall back to separate
/// reads, which could see only some of the writes of another transaction.
fn too_large(reads: &[Read]) -> Vec<Result<ReadOk>> {
    let detail = format!(
        "the {} keys kept changing, and are too large to read in one transaction (at most \
         {REPLY_BYTES_MAX} bytes); retry, or read fewer keys at once",
        reads.len()
    );
    vec![Err(Error::of_read(ErrorKind::TooLarge, detail)); reads.len()]
}
