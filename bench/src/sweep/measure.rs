//! Measures one trial on one server.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use quorate_test_resp::Connection;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::case::{Interface, Listeners, Trial};
use super::client::{self, Client};
use super::server::Server;
use super::template;

/// The number of rounds of a measurement, of which the one with the median CPU time counts. Otherwise a
/// snapshot, or a new thread's first script, would be charged to the few operations that it coincides with.
const ROUNDS: u32 = 3;
/// How much longer than its duration a measurement may take, with the creation of its data.
const OVERTIME_MAX: Duration = Duration::from_secs(60);
/// A server counts as idle once it has used at most [`IDLE_CPU_MAX`] in this time.
const IDLE_WINDOW: Duration = Duration::from_millis(4);
const IDLE_CPU_MAX: Duration = Duration::from_micros(400);
/// The number of windows after which a measurement continues although the server is not idle.
const IDLE_WINDOWS_MAX: u32 = 250;

/// Undoes what earlier trials have left.
const RESET: &str = "FLUSHALL; FUNCTION FLUSH; CONFIG SET notify-keyspace-events ''";

/// The average cost of one operation.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Cost {
    /// The CPU time of all nodes.
    pub(super) cpu_us: f64,
    /// The elapsed time, which includes the client's work.
    pub(super) wall_us: f64,
    pub(super) entries: f64,
    pub(super) syncs: f64,
}

/// Creates the trial's data, and repeats its operation for `duration`.
pub(super) async fn measure(server: &Server, trial: Trial, duration: Duration) -> anyhow::Result<Cost> {
    let limit = duration + OVERTIME_MAX;
    let measurement = async {
        let dir = tempfile::tempdir_in(&server.dir)?;
        let expand = |text| template::expand(text, trial.size, dir.path());

        let mut connection = Connection::connect(server.resp).await?;
        client::create_data(&mut connection, RESET).await.context("delete the previous data")?;
        let reply = match trial.case.data {
            "" => Vec::new(),
            data => client::create_data(&mut connection, &expand(data)).await.context("create the data")?,
        };
        if let (Some(command), Interface::Cli) = (trial.case.file, trial.interface) {
            let mut client = Client::connect(server, Interface::Cli).await?;
            client.execute(&expand(command), &[]).await.context("create the file")?;
        }

        let mut listeners = start_listeners(server, trial).await?;
        let operation = Operation { text: expand(trial.operation), reply, started: Cell::new(0) };
        let cost = operation.measure(server, trial, duration).await?;
        if let Some(ended) = listeners.try_join_next() {
            ended?.context("a listener has failed")?;
        }
        Ok(cost)
    };
    timeout(limit, measurement).await.with_context(|| format!("no result within {limit:?}"))?
}

/// An operation that concurrent clients repeat.
struct Operation {
    text: String,
    /// The value of `{reply}`.
    reply: Vec<u8>,
    /// The number of operations so far, which is the next value of `{i}`.
    started: Cell<u64>,
}

impl Operation {
    async fn measure(&self, server: &Server, trial: Trial, duration: Duration) -> anyhow::Result<Cost> {
        // The first operation of a client is not measured, because it may connect or compile a script.
        let mut clients = Vec::new();
        for _ in 0..trial.case.clients {
            clients.push(Client::connect(server, trial.interface).await?);
        }
        try_join_all(clients.iter_mut().map(|client| self.execute(client))).await?;

        let mut costs = Vec::new();
        for _ in 0..ROUNDS {
            costs.push(self.measure_round(server, &mut clients, duration / ROUNDS).await?);
        }
        costs.sort_by(|a, b| a.cpu_us.total_cmp(&b.cpu_us));
        Ok(costs[costs.len() / 2])
    }

    async fn measure_round(
        &self,
        server: &Server,
        clients: &mut [Client],
        duration: Duration,
    ) -> anyhow::Result<Cost> {
        let earlier = self.started.get();

        // Reading the metrics costs CPU time, so it happens outside of the measured period.
        let log_before = server.log_counters().await?;
        wait_until_idle(server).await?;
        let cpu_before = server.cpu_times()?;
        let start = Instant::now();

        try_join_all(clients.iter_mut().map(|client| self.repeat(client, start + duration))).await?;
        let wall = start.elapsed();

        // Work that the server does after it has replied belongs to the operations too.
        wait_until_idle(server).await?;
        let cpu = server.cpu_times()?.since(&cpu_before);
        let log = server.log_counters().await?;

        let count = (self.started.get() - earlier) as f64;
        Ok(Cost {
            cpu_us: cpu.as_secs_f64() * 1e6 / count,
            wall_us: wall.as_secs_f64() * 1e6 / count,
            entries: (log.entries - log_before.entries) / count,
            syncs: (log.syncs - log_before.syncs) / count,
        })
    }

    /// Executes the operation until `end`, and at least once.
    async fn repeat(&self, client: &mut Client, end: Instant) -> anyhow::Result<()> {
        loop {
            self.execute(client).await?;
            if Instant::now() >= end {
                return Ok(());
            }
        }
    }

    async fn execute(&self, client: &mut Client) -> anyhow::Result<()> {
        let number = self.started.replace(self.started.get() + 1);
        for step in template::steps(&self.text, number) {
            client.execute(&step, &self.reply).await?;
        }
        Ok(())
    }
}

async fn wait_until_idle(server: &Server) -> anyhow::Result<()> {
    for _ in 0..IDLE_WINDOWS_MAX {
        let before = server.cpu_times()?;
        sleep(IDLE_WINDOW).await;
        if server.cpu_times()?.since(&before) <= IDLE_CPU_MAX {
            break;
        }
    }
    Ok(())
}

/// Connects the trial's listeners. They run until the set is dropped, and end earlier only with an error.
async fn start_listeners(server: &Server, trial: Trial) -> anyhow::Result<JoinSet<anyhow::Result<()>>> {
    let mut tasks = JoinSet::new();
    let Some(listeners) = trial.case.listeners else { return Ok(tasks) };

    for _ in 0..trial.size {
        match (listeners, trial.interface) {
            (Listeners::Subscribed(_), Interface::Http | Interface::IdempotentHttp) => {
                tasks.spawn(discard(watch(server).await?));
            }
            (Listeners::Subscribed(commands), _) => {
                let mut connection = Connection::connect(server.resp).await?;
                client::pipeline(&mut connection, commands, &[]).await?;
                tasks.spawn(discard_replies(connection));
            }
            (Listeners::Blocked(command), _) => {
                tasks.spawn(repeat_forever(Connection::connect(server.resp).await?, command));
            }
        }
    }
    Ok(tasks)
}

/// Opens a watch of the default namespace, and reads its status.
async fn watch(server: &Server) -> anyhow::Result<TcpStream> {
    const ACCEPTED: &[u8; 12] = b"HTTP/1.1 200";
    let address = server.first_http()?;
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET /v1/watch/default HTTP/1.1\r\nhost: {address}\r\n\r\n").as_bytes()).await?;

    let mut status = [0; ACCEPTED.len()];
    stream.read_exact(&mut status).await?;
    ensure!(&status == ACCEPTED, "the watch was refused: {}", status.escape_ascii());
    Ok(stream)
}

async fn discard(mut stream: TcpStream) -> anyhow::Result<()> {
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    anyhow::bail!("the server has ended the watch")
}

async fn discard_replies(mut connection: Connection) -> anyhow::Result<()> {
    loop {
        connection.skip_reply().await?;
    }
}

async fn repeat_forever(mut connection: Connection, command: &'static str) -> anyhow::Result<()> {
    loop {
        client::pipeline(&mut connection, command, &[]).await?;
    }
}
