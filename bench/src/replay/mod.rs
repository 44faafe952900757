//! Measures the hit ratio of a cache. [`run`] is the entry point.
//!
//! One connection replays a [`workload`] with the cache-aside pattern: it reads a key with `GET`, and writes
//! it with `SET` after a miss. Quorate and Valkey therefore receive the same reads. The server should start
//! empty, and the caller sets its memory limit and its eviction policy.

mod arguments;
#[cfg(test)]
mod tests;
mod workload;

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_test_resp::{Connection, Value, push_command};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep_until};

pub(crate) use self::arguments::ReplayArguments;
use self::workload::{Item, Request};

/// Replays the workload, and prints the hit ratios.
pub(crate) fn run(arguments: &ReplayArguments) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let counts = runtime.block_on(measure(arguments))?;

    let percent = |count: u64, total: u64| 100.0 * count as f64 / total as f64;
    let mut out = std::io::stdout().lock();
    writeln!(out, "requests        {}", counts.requests)?;
    writeln!(out, "reads           {}", counts.reads)?;
    writeln!(out, "hits            {}", counts.hits)?;
    if counts.reads > 0 {
        writeln!(out, "hit ratio       {:.1} %", percent(counts.hits, counts.reads))?;
        writeln!(out, "byte hit ratio  {:.1} %", percent(counts.hit_bytes, counts.read_bytes))?;
    }
    Ok(writeln!(out, "elapsed         {:.2} s", counts.elapsed.as_secs_f64())?)
}

/// The result of replaying some requests. The sizes are those of the values.
#[derive(Debug, Default)]
struct Counts {
    requests: u64,
    reads: u64,
    hits: u64,
    read_bytes: u64,
    hit_bytes: u64,
    elapsed: Duration,
}

/// Replays the warm-up, and then returns the counts of the remaining requests.
async fn measure(arguments: &ReplayArguments) -> anyhow::Result<Counts> {
    let requests = workload::requests(arguments)?;
    ensure!(
        arguments.warmup < requests.len(),
        "the workload has only {} requests, but --warmup is {}; shorten the warm-up",
        requests.len(),
        arguments.warmup
    );
    let (warmup, measured) = requests.split_at(arguments.warmup);

    let mut client = Client::connect(arguments).await?;
    client.replay(warmup).await?;
    client.replay(measured).await
}

/// A cache-aside client.
struct Client<'a> {
    arguments: &'a ReplayArguments,
    connection: Connection,
    /// Every value is a prefix of these random bytes, so the server cannot compress it.
    random_bytes: Vec<u8>,
}

impl<'a> Client<'a> {
    async fn connect(arguments: &'a ReplayArguments) -> anyhow::Result<Self> {
        let mut connection = Connection::new(arguments.endpoint.connect().await?);
        if let Some(database) = arguments.db {
            let reply = connection.request(&["SELECT", &database.to_string()]).await?;
            ensure!(matches!(reply, Value::Simple(_)), "SELECT {database} failed: {reply}");
        }

        let mut random_bytes = vec![0; arguments.value_size.max(arguments.large_size) as usize];
        SmallRng::seed_from_u64(arguments.seed).fill_bytes(&mut random_bytes);
        Ok(Self { arguments, connection, random_bytes })
    }

    async fn replay(&mut self, mut requests: &[Request]) -> anyhow::Result<Counts> {
        let started = Instant::now();
        let mut counts = Counts::default();

        while !requests.is_empty() {
            if let Some(rate) = self.arguments.rate {
                sleep_until(started + Duration::from_secs(counts.requests) / rate).await;
            }

            let (batch, rest) = requests.split_at(batch_len(requests, self.arguments.pipeline.into()));
            let writes = self.read(batch, &mut counts).await?;
            self.write(&writes).await?;
            counts.requests += batch.len() as u64;
            requests = rest;
        }

        Ok(Counts { elapsed: started.elapsed(), ..counts })
    }

    /// Sends the reads of a batch in one pipeline. Returns the items that the caller must write: those that
    /// were missing, and those that are never read.
    async fn read(&mut self, batch: &[Request], counts: &mut Counts) -> anyhow::Result<Vec<Item>> {
        let mut commands = Vec::new();
        for request in batch {
            if let Request::Read(item) = request {
                push_command(&["GET", &item.name()], &mut commands);
            }
        }
        self.connection.send(&commands).await.context("send GET")?;

        let mut writes = Vec::new();
        for &request in batch {
            match request {
                Request::Read(item) if self.receive_hit(item, counts).await? => {}
                Request::Read(item) | Request::Write(item) => writes.push(item),
            }
        }
        Ok(writes)
    }

    /// Receives and counts the reply to a `GET`. Returns whether it was a hit.
    async fn receive_hit(&mut self, item: Item, counts: &mut Counts) -> anyhow::Result<bool> {
        counts.reads += 1;
        counts.read_bytes += u64::from(item.value_bytes);

        match self.connection.read_reply().await.context("receive the reply to GET")? {
            Value::Null => Ok(false),
            Value::Bulk(value) => {
                ensure!(
                    value.len() == item.value_bytes as usize,
                    "{} has {} bytes instead of {}; start with an empty server",
                    item.name(),
                    value.len(),
                    item.value_bytes
                );
                counts.hits += 1;
                counts.hit_bytes += u64::from(item.value_bytes);
                Ok(true)
            }
            reply => bail!("GET {} failed: {reply}", item.name()),
        }
    }

    /// Writes the items in one pipeline.
    async fn write(&mut self, items: &[Item]) -> anyhow::Result<()> {
        let ttl_ms = self.arguments.ttl_ms.map(|ttl_ms| ttl_ms.to_string());
        let mut commands = Vec::new();
        for item in items {
            let name = item.name();
            let mut command = vec![b"SET", name.as_bytes(), &self.random_bytes[..item.value_bytes as usize]];
            if let Some(ttl_ms) = &ttl_ms {
                command.extend([b"PX", ttl_ms.as_bytes()]);
            }
            push_command(&command, &mut commands);
        }
        self.connection.send(&commands).await.context("send SET")?;

        for item in items {
            let reply = self.connection.read_reply().await.context("receive the reply to SET")?;
            ensure!(
                matches!(reply, Value::Simple(_)),
                "SET {} with {} bytes failed: {reply}",
                item.name(),
                item.value_bytes
            );
        }
        Ok(())
    }
}

/// Returns the length of the next batch. A batch ends before a key repeats, because the second read must see
/// the value that is written after the first one has missed.
fn batch_len(requests: &[Request], len_max: usize) -> usize {
    let len = requests.len().min(len_max);
    (1..len).find(|&index| requests[..index].contains(&requests[index])).unwrap_or(len)
}
