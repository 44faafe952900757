//! The load of the repair test: clients that write new keys with TTLs at a fixed rate, and read each one
//! back. `Load::phase` measures their throughput and latency during one phase of the test.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_test_resp::{Connection, Value};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::usage::disk_writes;
use super::{POLL, Plan};

const CLIENTS: u64 = 16;
/// Values are cut from this many random bytes, so that they do not compress.
const RANDOM_BYTES: usize = 16 << 20;
/// One key in this many expires during the run. The others are evicted.
const SHORT_LIVED_EVERY: u32 = 16;

/// What the clients have done since the phase began.
#[derive(Default)]
struct Writes {
    bytes: u64,
    /// The latency of each write, measured from when it was scheduled rather than sent. A pause of the
    /// server thus counts for all the writes that it delays.
    latencies: Vec<Duration>,
}

struct Shared {
    random: Vec<u8>,
    value_bytes: usize,
    /// The time between two writes of one client.
    period: Duration,
    /// Whether the clients keep to `period`, which they do once the cache is full. Until then they write as
    /// fast as they can.
    is_paced: AtomicBool,
    is_over: AtomicBool,
    writes: Mutex<Writes>,
}

pub(super) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<anyhow::Result<()>>,
}

impl Load {
    /// Starts the clients, and returns once keys are being evicted.
    pub(super) async fn fill(
        ports: Vec<SocketAddr>,
        plan: &Plan,
        out: &mut impl Write,
    ) -> anyhow::Result<Self> {
        let mut random = vec![0; RANDOM_BYTES + plan.value_bytes];
        StdRng::seed_from_u64(0).fill_bytes(&mut random);
        let shared = Arc::new(Shared {
            random,
            value_bytes: plan.value_bytes,
            period: Duration::from_secs_f64(
                CLIENTS as f64 * plan.value_bytes as f64 / plan.write_rate as f64,
            ),
            is_paced: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
            writes: Mutex::default(),
        });

        let mut clients = JoinSet::new();
        for (number, &port) in (0..CLIENTS).zip(ports.iter().cycle()) {
            clients.spawn(client(number, port, shared.clone()));
        }
        let load = Self { shared, clients };

        let is_full = async {
            while info(ports[0], "evicted_keys").await? == "0" {
                sleep(POLL).await;
            }
            Ok(())
        };
        load.phase("fill", is_full, out).await?;

        load.shared.is_paced.store(true, Ordering::Relaxed);
        Ok(load)
    }

    /// Prints how long `work` takes, and the rate and latency of the writes meanwhile. Returns the number
    /// of bytes that were written.
    pub(super) async fn phase<T>(
        &self,
        name: &str,
        work: impl Future<Output = anyhow::Result<T>>,
        out: &mut impl Write,
    ) -> anyhow::Result<u64> {
        let started = Instant::now();
        *self.shared.writes() = Writes::default();
        work.await.context(name.to_owned())?;
        let Writes { bytes, mut latencies } = std::mem::take(&mut *self.shared.writes());
        latencies.sort_unstable();
        let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|quantile| {
            let at = (latencies.len().saturating_sub(1) as f64 * quantile) as usize;
            latencies.get(at).map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
        });
        let seconds = started.elapsed().as_secs_f64();
        writeln!(
            out,
            "{name}: {seconds:.1} s; {:.1} MB/s; p50 {p50:.1} ms, p99 {p99:.1} ms, p99.9 {p999:.1} ms, max {max:.1} ms",
            bytes as f64 / seconds / 1e6
        )?;
        Ok(bytes)
    }

    /// Runs a phase from the end of one snapshot to the end of the next. Prints what each of the `servers`
    /// writes to disk for each byte of a value.
    pub(super) async fn cycle(
        &self,
        servers: u64,
        next_snapshot: impl Future<Output = anyhow::Result<()>>,
        out: &mut impl Write,
    ) -> anyhow::Result<()> {
        let before = disk_writes()?;
        let bytes = self.phase("snapshot cycle", next_snapshot, out).await?;
        Ok(writeln!(
            out,
            "write amplification: {:.2}",
            (disk_writes()? - before) as f64 / (servers * bytes) as f64
        )?)
    }

    /// Stops the clients. Fails if any has seen an error.
    pub(super) async fn finish(self) -> anyhow::Result<()> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.clients.join_all().await.into_iter().collect()
    }
}

impl Shared {
    fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs one client until the load is stopped, and returns its first error. The client continues after an
/// error, because the remaining phases need its writes.
async fn client(number: u64, port: SocketAddr, shared: Arc<Shared>) -> anyhow::Result<()> {
    let mut connection = Connection::connect(port).await?;
    let mut random = StdRng::seed_from_u64(number);
    let mut due = None;
    let mut result = Ok(());
    while !shared.is_over.load(Ordering::Relaxed) {
        if shared.is_paced.load(Ordering::Relaxed) {
            // Spread the clients' first writes evenly over one period.
            let first = || Instant::now() + shared.period.mul_f64(number as f64 / CLIENTS as f64);
            sleep_until(*due.insert(due.map_or_else(first, |last| last + shared.period))).await;
        }
        let written = write(&mut connection, &mut random, &shared, due.unwrap_or_else(Instant::now)).await;
        if written.is_err() {
            connection = Connection::connect(port).await?;
        }
        result = result.and(written);
    }
    result.with_context(|| format!("a client of {port}"))
}

async fn write(
    connection: &mut Connection,
    random: &mut StdRng,
    shared: &Shared,
    due: Instant,
) -> anyhow::Result<()> {
    let key = format!("{:016x}", random.next_u64());
    let value = &shared.random[random.random_range(0..RANDOM_BYTES)..][..shared.value_bytes];
    let ttl_s = if random.random_ratio(1, SHORT_LIVED_EVERY) { "5" } else { "86400" };
    let reply = connection.request(&[b"SET", key.as_bytes(), value, b"EX", ttl_s.as_bytes()]).await?;
    ensure!(reply == Value::Simple("OK".to_owned()), "SET: {reply}");
    {
        let mut writes = shared.writes();
        writes.bytes += value.len() as u64;
        writes.latencies.push(due.elapsed());
    }
    match connection.request(&["GET", &key]).await? {
        Value::Bulk(read) if read == value => Ok(()),
        // The key has been evicted or has expired.
        Value::Null => Ok(()),
        other => bail!("GET: {:.100}", other.to_string()),
    }
}

/// Returns a field of `INFO`.
pub(super) async fn info(port: SocketAddr, field: &str) -> anyhow::Result<String> {
    let reply = Connection::connect(port).await?.request(&["INFO"]).await?;
    let lines = reply.bulk_text().with_context(|| format!("INFO: {reply}"))?.lines();
    let value = lines.filter_map(|line| line.split_once(':')).find(|(name, _)| *name == field);
    Ok(value.with_context(|| format!("INFO has no {field}"))?.1.to_owned())
}
