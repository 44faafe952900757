//! Clients that write values of all sizes to new keys, as fast as the cluster accepts them.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const CLIENTS: u64 = 6;
/// The range of value sizes, in bytes. Sizes are log-uniformly distributed.
const VALUE_BYTES: (f64, f64) = (10.0, 1_048_576.0);
/// Maximum number of commands per pipeline. `PIPELINE_BYTES` is the approximate limit on a pipeline's size.
const PIPELINE_COMMANDS_MAX: usize = 50;
const PIPELINE_BYTES: usize = 1 << 20;
/// How long a client waits for replies.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client waits when a node cannot be reached.
const PAUSE: Duration = Duration::from_millis(200);
/// The prefix of an out-of-memory error reply.
const OOM_PREFIX: &str = "-OOM";

/// What the clients wrote.
#[derive(Debug, Default)]
pub(super) struct WrittenValues {
    values: u64,
    bytes: u64,
    /// The number of error replies, by error code.
    errors: BTreeMap<String, u64>,
}

/// The running writer clients.
pub(super) struct Writers {
    is_over: Arc<AtomicBool>,
    clients: Vec<JoinHandle<WrittenValues>>,
}

impl Writers {
    /// Starts clients that write through these nodes.
    pub(super) fn start(nodes: &[(u64, SocketAddr)]) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let client = |number: u64| tokio::spawn(write(number, nodes.to_vec(), is_over.clone()));
        let clients = (0..CLIENTS).map(client).collect();
        Self { is_over, clients }
    }

    /// Stops the clients and returns their combined totals.
    pub(super) async fn finish(self) -> anyhow::Result<WrittenValues> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut all = WrittenValues::default();
        for client in self.clients {
            let own = client.await?;
            (all.values, all.bytes) = (all.values + own.values, all.bytes + own.bytes);
            for (why, times) in own.errors {
                *all.errors.entry(why).or_default() += times;
            }
        }
        Ok(all)
    }
}

impl WrittenValues {
    /// Fails if nothing was written, or if a write was rejected with `OOM`.
    pub(super) fn verify(&self) -> anyhow::Result<()> {
        ensure!(self.values > 0, "nothing was written");
        ensure!(!self.errors.contains_key(OOM_PREFIX), "writes were rejected with OOM");
        Ok(())
    }
}

impl fmt::Display for WrittenValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} values written, {} MiB", self.values, self.bytes >> 20)?;
        self.errors.iter().try_for_each(|(why, times)| writeln!(f, "{times} times {why}"))
    }
}

/// Runs one client. It moves to the next node when one does not reply.
async fn write(number: u64, nodes: Vec<(u64, SocketAddr)>, is_over: Arc<AtomicBool>) -> WrittenValues {
    let mut random = StdRng::seed_from_u64(number);
    // Random bytes, so that nodes cannot compress the values.
    let mut text = vec![0; VALUE_BYTES.1 as usize];
    random.fill_bytes(&mut text);
    let mut written = WrittenValues::default();
    for (_, node) in nodes.iter().cycle().skip(number as usize) {
        if let Ok(stream) = TcpStream::connect(node).await {
            let mut stream = BufStream::new(stream);
            while !is_over.load(Ordering::Relaxed) {
                let wrote = write_pipeline(&mut stream, &mut random, &text, &mut written);
                if !matches!(timeout(REPLY_TIMEOUT, wrote).await, Ok(Ok(()))) {
                    break;
                }
            }
        }
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        sleep(PAUSE).await;
    }
    written
}

/// Writes one pipeline of values and counts the replies.
async fn write_pipeline(
    stream: &mut BufStream<TcpStream>,
    random: &mut StdRng,
    text: &[u8],
    written: &mut WrittenValues,
) -> io::Result<()> {
    let mut sizes = Vec::new();
    let mut commands = Vec::new();
    while sizes.len() < PIPELINE_COMMANDS_MAX && commands.len() < PIPELINE_BYTES {
        let size = random.random_range(VALUE_BYTES.0.ln()..VALUE_BYTES.1.ln()).exp() as usize;
        let key = format!("{:016x}", random.next_u64());
        commands.extend(format!("*5\r\n$3\r\nSET\r\n$16\r\n{key}\r\n${size}\r\n").bytes());
        commands.extend_from_slice(&text[..size]);
        // Set a TTL, because the nodes evict only keys that have one.
        commands.extend_from_slice(b"\r\n$2\r\nEX\r\n$5\r\n86400\r\n");
        sizes.push(size as u64);
    }

    stream.write_all(&commands).await?;
    stream.flush().await?;

    for size in sizes {
        let mut reply = String::new();
        if stream.read_line(&mut reply).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if reply.starts_with('+') {
            (written.values, written.bytes) = (written.values + 1, written.bytes + size);
        } else {
            let why = reply.split_whitespace().next().unwrap_or_default();
            *written.errors.entry(why.to_owned()).or_default() += 1;
        }
    }
    Ok(())
}
