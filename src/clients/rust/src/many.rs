//! Reads and writes of any number of keys. They are divided into batches within the server's limits, which
//! are sent one after another, each as a call with its own timeout.

use std::ops::Range;
use std::sync::Arc;

use crate::operation::bodies;
use crate::routing::Endpoint;
use crate::{
    Client, ClientError, Consistency, FetchedEntry, Operation, OperationResult, Outcome, ProblemType, Put,
    PutResult, to_json,
};

/// The most operations that a node accepts in one batch.
const BATCH_OPERATIONS_MAX: usize = 1000;
/// The size of the operations in one batch. A larger operation is sent alone.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;

type ReadResult = Result<Option<FetchedEntry>, ClientError>;

/// The operations that have not been sent yet.
struct Batches<'a> {
    client: &'a Client,
    operations: &'a [Operation],
    consistency: Consistency,
    /// The size of each operation as JSON.
    sizes: Vec<usize>,
    start: usize,
    bytes_max: usize,
    /// The endpoint that has served the latest batch.
    responder: Option<Arc<Endpoint>>,
}

impl<'a> Batches<'a> {
    /// Checks all operations, so that an invalid one fails the call before any is sent.
    fn new(
        client: &'a Client,
        operations: &'a [Operation],
        consistency: Consistency,
    ) -> Result<Self, ClientError> {
        let bodies = bodies(operations, &client.namespace)?;
        let sizes = bodies.iter().map(|body| Ok(to_json(body)?.len())).collect::<Result<_, ClientError>>()?;
        Ok(Self {
            client,
            operations,
            consistency,
            sizes,
            start: 0,
            bytes_max: BATCH_BYTES_MAX,
            responder: None,
        })
    }

    /// Sends the next batch and returns its results, or `None` if no operation is left. If the whole batch
    /// fails, its error is the result of all operations that are left.
    async fn send_next(&mut self) -> Option<Vec<Result<OperationResult, ClientError>>> {
        while self.start < self.operations.len() {
            let range = self.next_range();
            let results =
                match self.client.send_batch(&self.operations[range.clone()], self.consistency).await {
                    Ok((results, responder)) => {
                        self.responder = responder;
                        results
                    }
                    // A node with a low `--value-max`, or a proxy, accepts only smaller bodies.
                    Err(error) if range.len() > 1 && is_body_too_large(&error) => {
                        self.bytes_max = self.sizes[range].iter().sum::<usize>() / 2;
                        continue;
                    }
                    Err(error) => vec![Err(error); self.operations.len() - self.start],
                };

            self.start += results.len();
            return Some(results);
        }
        None
    }

    /// Like [`Self::send_next`] for reads. A node refuses the reads that exceed its limit on a response, so
    /// the next batch starts with the first of those. The refusal of a batch's first read is final.
    async fn send_next_reads(&mut self) -> Option<Vec<ReadResult>> {
        let mut results = self.send_next().await?;

        let is_refused = |result: &Result<OperationResult, ClientError>| {
            result.as_ref().is_err_and(|error| error.is_definitely(ProblemType::TooLarge))
        };
        if let Some(position) = results.iter().position(is_refused) {
            let kept = position.max(1);
            self.start -= results.len() - kept;
            results.truncate(kept);
        }

        let entry = |result| match result {
            OperationResult::Get(entry) => entry,
            _ => unreachable!("a result has the type of its operation"),
        };
        Some(results.into_iter().map(|result| result.map(entry)).collect())
    }

    fn next_range(&self) -> Range<usize> {
        let mut bytes = 0;
        let fitting = self.sizes[self.start..].iter().take(BATCH_OPERATIONS_MAX).take_while(|&&size| {
            bytes += size;
            bytes <= self.bytes_max
        });
        self.start..self.start + fitting.count().max(1)
    }
}

fn is_body_too_large(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected(problem) if problem.status == 413)
        && error.outcome() == Outcome::NotApplied
}

impl Client {
    /// Reads any number of keys in batches, and returns their entries in the same order. Each read is
    /// linearizable, but together they are not a snapshot.
    ///
    /// # Errors
    /// As for [`Self::get`], if any read fails.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<FetchedEntry>>, ClientError> {
        self.get_many_with(keys, Consistency::Linearizable).await
    }

    /// Like [`Self::get_many`], at this consistency level.
    ///
    /// # Errors
    /// As for [`Self::get_many`].
    pub async fn get_many_with<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        consistency: Consistency,
    ) -> Result<Vec<Option<FetchedEntry>>, ClientError> {
        let reads: Vec<_> = keys.into_iter().map(Operation::get).collect();
        let mut entries = Vec::with_capacity(reads.len());
        let mut batches = Batches::new(self, &reads, consistency)?;
        while let Some(results) = batches.send_next_reads().await {
            for result in results {
                entries.push(result?);
            }
        }
        Ok(entries)
    }

    /// Like [`Self::get_many`], with a separate result for each key. Also returns the endpoint that has
    /// served the last batch.
    pub(crate) async fn get_each(&self, keys: &[String]) -> (Vec<ReadResult>, Option<Arc<Endpoint>>) {
        let reads: Vec<_> = keys.iter().map(Operation::get).collect();
        let mut batches = match Batches::new(self, &reads, Consistency::Linearizable) {
            Ok(batches) => batches,
            Err(error) => return (vec![Err(error); keys.len()], None),
        };

        let mut all = Vec::with_capacity(keys.len());
        while let Some(results) = batches.send_next_reads().await {
            all.extend(results);
        }
        (all, batches.responder)
    }

    /// Sets any number of keys in batches, and returns the results in the same order. The writes are not
    /// atomic.
    ///
    /// # Errors
    /// As for [`Self::put`], if any write fails. The later batches are then not sent. The
    /// [outcome](ClientError::outcome) is `NotApplied` only if no write was applied.
    pub async fn set_many<K: AsRef<[u8]>, P: Into<Put>>(
        &self,
        entries: impl IntoIterator<Item = (K, P)>,
    ) -> Result<Vec<PutResult>, ClientError> {
        let writes: Vec<_> = entries.into_iter().map(|(key, put)| Operation::put(key, put)).collect();
        let written = self.write_many(&writes).await?.into_iter().map(|result| match result {
            OperationResult::Put(written) => written,
            _ => unreachable!("a result has the type of its operation"),
        });
        Ok(written.collect())
    }

    /// Deletes any number of keys in batches, and returns how many existed. The deletions are not atomic.
    ///
    /// # Errors
    /// As for [`Self::set_many`].
    pub async fn delete_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<usize, ClientError> {
        let writes: Vec<_> = keys.into_iter().map(Operation::delete).collect();
        let results = self.write_many(&writes).await?;
        Ok(results.iter().filter(|result| matches!(result, OperationResult::Delete(true))).count())
    }

    async fn write_many(&self, writes: &[Operation]) -> Result<Vec<OperationResult>, ClientError> {
        let mut batches = Batches::new(self, writes, Consistency::Linearizable)?;
        let mut all = Vec::with_capacity(writes.len());
        let mut may_be_applied = false;
        while let Some(results) = batches.send_next().await {
            may_be_applied |= results
                .iter()
                .any(|result| result.as_ref().err().is_none_or(|error| error.outcome() == Outcome::Unknown));

            for result in results {
                all.push(
                    result
                        .map_err(|error| if may_be_applied { error.with_unknown_outcome() } else { error })?,
                );
            }
        }
        Ok(all)
    }
}
