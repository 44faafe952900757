//! The fill phase: writes every key once before reads are measured.

use anyhow::{Context, bail};
use tokio::task::JoinSet;

use crate::driver::{Connection, Driver, Reply, Request};

/// The maximum number of connections that write the keys.
const CONNECTIONS_MAX: u64 = 64;
/// The writes in flight on each connection.
const PIPELINE: usize = 16;

/// Writes keys `0..keys`. Stops at the first error, since reads would then miss.
pub(crate) async fn fill<D: Driver>(driver: &D, keys: u64) -> anyhow::Result<()> {
    let count = CONNECTIONS_MAX.min(keys);
    let mut writers = JoinSet::new();
    for index in 0..count {
        let mut connection = driver.connect(index).await?;
        let numbers = (index..keys).step_by(count as usize);
        writers.spawn(async move { write_all(&mut connection, numbers).await });
    }
    while let Some(written) = writers.join_next().await {
        written.context("a writer ended early")?.context("write the keys that will be read")?;
    }
    Ok(())
}

async fn write_all(
    connection: &mut impl Connection,
    numbers: impl Iterator<Item = u64>,
) -> anyhow::Result<()> {
    let mut requests = numbers.map(Request::Set).peekable();
    let mut replies = Vec::new();
    while requests.peek().is_some() {
        let batch: Vec<Request> = requests.by_ref().take(PIPELINE).collect();
        replies.clear();
        connection.execute(&batch, &mut replies).await?;
        for timed_reply in &replies {
            if let Reply::Refused(reason) = &timed_reply.reply {
                bail!("{reason}");
            }
        }
    }
    Ok(())
}
