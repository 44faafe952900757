//! Clients that write values of all sizes under ever new keys, as many as the cluster takes.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const CLIENTS: u64 = 6;
/// The shortest and the longest value, bytes. Each order of magnitude comes equally often.
const VALUE_BYTES: (f64, f64) = (10.0, 1_048_576.0);
/// Commands that a client sends before it reads their answers, and about how many bytes of them.
const TOGETHER_MAX: usize = 50;
const TOGETHER_BYTES: usize = 1 << 20;
/// How long a client waits for answers.
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client waits when a node cannot be reached.
const PAUSE: Duration = Duration::from_millis(200);
/// How an answer begins that refuses a write for want of memory.
const NO_MEMORY: &str = "-OOM";

/// What the clients wrote.
#[derive(Debug, Default)]
pub(super) struct WrittenValues {
    values: u64,
    bytes: u64,
    /// The other answers, by their first word.
    refused: BTreeMap<String, u64>,
}

/// The clients at work.
pub(super) struct Writers {
    is_over: Arc<AtomicBool>,
    clients: Vec<JoinHandle<WrittenValues>>,
}

impl Writers {
    /// Lets clients write through these nodes.
    pub(super) fn start(nodes: &[(u64, SocketAddr)]) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let client = |number: u64| tokio::spawn(write(number, nodes.to_vec(), is_over.clone()));
        let clients = (0..CLIENTS).map(client).collect();
        Self { is_over, clients }
    }

    /// Lets them finish. Returns what they wrote together.
    pub(super) async fn finish(self) -> anyhow::Result<WrittenValues> {
        self.is_over.store(true, Ordering::Relaxed);
        let mut all = WrittenValues::default();
        for client in self.clients {
            let own = client.await?;
            (all.values, all.bytes) = (all.values + own.values, all.bytes + own.bytes);
            own.refused.into_iter().for_each(|(why, times)| *all.refused.entry(why).or_default() += times);
        }
        Ok(all)
    }
}

impl WrittenValues {
    /// Fails if nothing was written, or if something was refused for want of memory.
    pub(super) fn are_well(&self) -> anyhow::Result<()> {
        ensure!(self.values > 0, "nothing was written");
        ensure!(!self.refused.contains_key(NO_MEMORY), "writes were refused for want of memory");
        Ok(())
    }
}

impl fmt::Display for WrittenValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} values written, {} MiB", self.values, self.bytes >> 20)?;
        self.refused.iter().try_for_each(|(why, times)| writeln!(f, "{times} times {why}"))
    }
}

/// One client. It goes to the next node when one does not answer.
async fn write(number: u64, nodes: Vec<(u64, SocketAddr)>, is_over: Arc<AtomicBool>) -> WrittenValues {
    let mut random = StdRng::seed_from_u64(number);
    // Nothing in it repeats, so that no node can make it smaller.
    let mut text = vec![0; VALUE_BYTES.1 as usize];
    random.fill_bytes(&mut text);
    let mut written = WrittenValues::default();
    for (_, node) in nodes.iter().cycle().skip(number as usize) {
        if let Ok(stream) = TcpStream::connect(node).await {
            let mut stream = BufStream::new(stream);
            while !is_over.load(Ordering::Relaxed) {
                let wrote = write_some(&mut stream, &mut random, &text, &mut written);
                if !matches!(timeout(ANSWERS_TIMEOUT, wrote).await, Ok(Ok(()))) {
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

/// Writes some values with one message, and counts the answers.
async fn write_some(
    stream: &mut BufStream<TcpStream>,
    random: &mut StdRng,
    text: &[u8],
    written: &mut WrittenValues,
) -> io::Result<()> {
    let (mut sizes, mut commands) = (Vec::new(), Vec::new());
    while sizes.len() < TOGETHER_MAX && commands.len() < TOGETHER_BYTES {
        let size = random.random_range(VALUE_BYTES.0.ln()..VALUE_BYTES.1.ln()).exp() as usize;
        let key = format!("{:016x}", random.next_u64());
        commands.extend(format!("*3\r\n$3\r\nSET\r\n$16\r\n{key}\r\n${size}\r\n").bytes());
        commands.extend_from_slice(&text[..size]);
        commands.extend_from_slice(b"\r\n");
        sizes.push(size as u64);
    }
    stream.write_all(&commands).await?;
    stream.flush().await?;
    for size in sizes {
        let mut answer = String::new();
        if stream.read_line(&mut answer).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if answer.starts_with('+') {
            (written.values, written.bytes) = (written.values + 1, written.bytes + size);
        } else {
            let why = answer.split_whitespace().next().unwrap_or_default();
            *written.refused.entry(why.to_owned()).or_default() += 1;
        }
    }
    Ok(())
}
