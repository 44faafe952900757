//! Reads a long range of a group's log in parts. Each part is read from disk while the caller uses the one
//! before.

use std::io;
use std::ops::Range;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done, poll_immediate};
use futures_util::stream::{self, Stream};

use super::{GroupLog, RaftEntry};

/// The result of one read.
type LogPart = io::Result<Vec<RaftEntry>>;

/// A read that has begun.
type Begun = MaybeDone<BoxFuture<'static, LogPart>>;

/// Returns the entries `range` of `log` in parts. They begin where the range does. If the log is read as a
/// `whole`, they begin where the log does. An error ends the stream.
pub(super) fn parts(
    log: GroupLog,
    range: Range<u64>,
    bytes_max: u64,
    whole: bool,
) -> impl Stream<Item = LogPart> {
    let Range { start, end } = range;
    stream::unfold((start, None::<Begun>), move |(next, begun)| {
        let log = log.clone();
        async move {
            if next >= end {
                return None;
            }
            // A long log is applied part by part. Other tasks can run between the parts, most importantly
            // those that handle heartbeats.
            tokio::task::yield_now().await;
            let part = match begun {
                Some(begun) => ended(begun).await,
                None if whole => log.read(next, end, bytes_max).await,
                None => log.part(next, end, bytes_max).await,
            };
            let last = part.as_ref().ok().and_then(|entries| entries.last());
            let after = last.map_or(end, |entry| entry.log_id.index + 1);
            let ahead = if after < end { Some(begin(log, after..end, bytes_max).await) } else { None };
            Some((part, (after, ahead)))
        }
    })
}

/// Begins to read the first part of `range`. A read from disk continues without being polled again.
async fn begin(log: GroupLog, range: Range<u64>, bytes_max: u64) -> Begun {
    let mut part = maybe_done(async move { log.part(range.start, range.end, bytes_max).await }.boxed());
    poll_immediate(&mut part).await;
    part
}

async fn ended(mut part: Begun) -> LogPart {
    (&mut part).await;
    let read = std::pin::Pin::new(&mut part).take_output();
    read.unwrap_or_else(|| Err(io::Error::other("a part of the log was taken twice")))
}
