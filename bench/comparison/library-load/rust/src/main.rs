//! The load program of `bench/compare --libraries` for Rust. `libraries.py` defines its interface.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use redis::AsyncTypedCommands;
use redis::aio::MultiplexedConnection;
use rustix::time::{ClockId, clock_gettime};
use serde::Deserialize;
use serde_json::json;
use tokio::task::JoinSet;

#[derive(Deserialize)]
struct Settings {
    official: bool,
    endpoints: Vec<String>,
    prefix: String,
    keys: usize,
    value_bytes: usize,
    fill: bool,
    callers: usize,
    write_share: f64,
    warmup_s: f64,
    duration_s: f64,
}

/// The clones of a client share its connections.
#[derive(Clone)]
enum Client {
    Official(quorate_client::Client),
    Redis(MultiplexedConnection),
}

impl Client {
    async fn connect(settings: &Settings) -> Result<Self> {
        if settings.official {
            return Ok(Self::Official(quorate_client::Client::connect(&settings.endpoints)?));
        }

        let endpoint = settings.endpoints.first().context("the settings have no endpoint")?;
        let client = redis::Client::open(format!("redis://{endpoint}"))?;
        Ok(Self::Redis(client.get_multiplexed_async_connection().await?))
    }

    async fn write(&mut self, key: &str, value: &str) -> Result<()> {
        match self {
            Self::Official(client) => drop(client.put(key, value).await?),
            Self::Redis(connection) => connection.set(key, value).await?,
        }
        Ok(())
    }

    async fn read(&mut self, key: &str, expected: &str) -> Result<()> {
        let is_expected = match self {
            Self::Official(client) => {
                client.get(key).await?.is_some_and(|entry| entry.value.text() == Some(expected))
            }
            Self::Redis(connection) => connection.get(key).await?.is_some_and(|value| value == expected),
        };
        ensure!(is_expected, "a read of {key} did not return its value");
        Ok(())
    }
}

struct Load {
    settings: Settings,
    client: Client,
    /// Each key, with its value.
    pairs: Vec<(String, String)>,
}

impl Load {
    async fn fill(self: Arc<Self>, caller: usize) -> Result<u64> {
        let mut client = self.client.clone();
        let mut calls = 0;
        for (key, value) in self.pairs.iter().skip(caller).step_by(self.settings.callers) {
            client.write(key, value).await?;
            calls += 1;
        }
        Ok(calls)
    }

    async fn call_until(self: Arc<Self>, end: Instant) -> Result<u64> {
        let mut client = self.client.clone();
        let mut calls = 0;
        while Instant::now() < end {
            let (key, value) = &self.pairs[rand::random_range(0..self.pairs.len())];
            if rand::random_bool(self.settings.write_share) {
                client.write(key, value).await?;
            } else {
                client.read(key, value).await?;
            }
            calls += 1;
        }
        Ok(calls)
    }

    async fn run(self: &Arc<Self>, seconds: f64) -> Result<u64> {
        let end = Instant::now() + Duration::from_secs_f64(seconds);
        self.concurrently(|_| Arc::clone(self).call_until(end)).await
    }

    /// Runs a task for each caller, and returns the sum of their calls.
    async fn concurrently<F>(&self, work: impl Fn(usize) -> F) -> Result<u64>
    where
        F: Future<Output = Result<u64>> + Send + 'static,
    {
        let mut callers: JoinSet<_> = (0..self.settings.callers).map(work).collect();
        let mut calls = 0;
        while let Some(result) = callers.join_next().await {
            calls += result??;
        }
        Ok(calls)
    }
}

fn pair(settings: &Settings, number: usize) -> (String, String) {
    let key = format!("{}{number}", settings.prefix);
    let value = key.clone() + &"x".repeat(settings.value_bytes.saturating_sub(key.len()));
    (key, value)
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[tokio::main]
async fn main() -> Result<()> {
    let argument = std::env::args().nth(1).context("expected the settings as JSON")?;
    let settings: Settings = serde_json::from_str(&argument).context("invalid settings")?;
    let pairs = (0..settings.keys).map(|number| pair(&settings, number)).collect();
    let load = Arc::new(Load { client: Client::connect(&settings).await?, settings, pairs });

    if load.settings.fill {
        load.concurrently(|caller| Arc::clone(&load).fill(caller)).await?;
        return Ok(());
    }

    let warmup_calls = load.run(load.settings.warmup_s).await?;
    let (started, cpu_before_s) = (Instant::now(), cpu_seconds());
    let calls = load.run(load.settings.duration_s).await?;
    let (elapsed_s, cpu_s) = (started.elapsed().as_secs_f64(), cpu_seconds() - cpu_before_s);

    let result =
        json!({ "warmup_calls": warmup_calls, "calls": calls, "elapsed_s": elapsed_s, "cpu_s": cpu_s });
    println!("{result}");
    Ok(())
}
