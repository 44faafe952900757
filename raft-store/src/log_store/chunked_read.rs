//! Batched reading of a long log range. Each batch is prefetched while the caller processes the previous one.

use std::io;
use std::ops::Range;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done, poll_immediate};
use futures_util::stream::{self, Stream};

use super::{GroupLog, RaftEntry};

/// The result of reading one batch of log entries.
type BatchResult = io::Result<Vec<RaftEntry>>;

/// An in-flight read of the next batch of log entries.
type Prefetch = MaybeDone<BoxFuture<'static, BatchResult>>;

/// Streams the entries `range` of `log` in batches. If the start of the range has been purged, the stream
/// fails. An error ends the stream.
pub(super) fn batch_stream(
    log: GroupLog,
    range: Range<u64>,
    bytes_max: u64,
) -> impl Stream<Item = BatchResult> {
    let Range { start, end } = range;
    stream::unfold((start, None::<Prefetch>), move |(next, prefetch)| {
        let log = log.clone();
        async move {
            if next >= end {
                return None;
            }
            // Yield between batches, so that other tasks, above all heartbeats, can run while a long log is
            // applied.
            tokio::task::yield_now().await;
            let batch = match prefetch {
                Some(prefetch) => finish_prefetch(prefetch).await,
                None => log.read_batch(next, end, bytes_max).await,
            };
            let last = batch.as_ref().ok().and_then(|entries| entries.last());
            let after = last.map_or(end, |entry| entry.log_id.index + 1);
            let ahead =
                if after < end { Some(start_prefetch(log, after..end, bytes_max).await) } else { None };
            Some((batch, (after, ahead)))
        }
    })
}

/// Starts reading the first batch of `range`. A disk read continues without being polled again.
async fn start_prefetch(log: GroupLog, range: Range<u64>, bytes_max: u64) -> Prefetch {
    let mut batch =
        maybe_done(async move { log.read_batch(range.start, range.end, bytes_max).await }.boxed());
    poll_immediate(&mut batch).await;
    batch
}

async fn finish_prefetch(mut batch: Prefetch) -> BatchResult {
    (&mut batch).await;
    let read = std::pin::Pin::new(&mut batch).take_output();
    read.unwrap_or_else(|| Err(io::Error::other("internal error: a prefetched log batch was taken twice")))
}
