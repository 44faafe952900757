//! A server whose memory is measured. Both kinds get the same Redis commands.

use std::net::SocketAddr;

use anyhow::{Context as _, bail, ensure};
use quorate_test_resp::{Connection, Value, push_command};

use super::values::Values;
use crate::test_data::mix;

/// The length of every key.
pub(super) const KEY_BYTES: usize = 28;
/// A pipeline ends at this size.
const PIPELINE_BYTES: usize = 64 << 10;
/// The TTL in seconds, which no run reaches.
const TTL: &[u8] = b"86400";
/// The number of writes between two checks whether a snapshot has ended.
const WRITES_PER_CHECK: u64 = 2000;

#[derive(Debug)]
pub(super) struct Cache {
    connection: Connection,
    pid: u32,
    /// The anonymous memory of the empty server.
    empty_bytes: u64,
}

/// The memory of a server at one time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) keys: u64,
    /// The anonymous memory beyond that of the empty server.
    pub(super) grown_bytes: u64,
    /// All resident memory, with the program's code.
    pub(super) resident_bytes: u64,
}

impl Cache {
    pub(super) async fn connect(address: SocketAddr, pid: u32) -> anyhow::Result<Self> {
        let connection = Connection::connect(address).await?;
        Ok(Self { connection, pid, empty_bytes: status_bytes(pid, "RssAnon:")? })
    }

    pub(super) async fn measure(&mut self) -> anyhow::Result<Reading> {
        let grown_bytes = status_bytes(self.pid, "RssAnon:")?.saturating_sub(self.empty_bytes);
        let resident_bytes = status_bytes(self.pid, "VmRSS:")?;
        match self.connection.request(&["DBSIZE"]).await? {
            Value::Integer(keys @ 1..) => Ok(Reading { keys: keys as u64, grown_bytes, resident_bytes }),
            other => bail!("DBSIZE returned {other:?}; raise --memory-max, or use smaller values"),
        }
    }

    pub(super) async fn write(
        &mut self,
        numbers: impl Iterator<Item = u64>,
        values: &Values,
    ) -> anyhow::Result<()> {
        let set = |number, out: &mut Vec<u8>| {
            push_command(&[b"SET", key(number).as_bytes(), &values.of(number), b"EX", TTL], out);
        };
        self.pipeline(numbers, set).await
    }

    pub(super) async fn delete(&mut self, numbers: impl Iterator<Item = u64>) -> anyhow::Result<()> {
        self.pipeline(numbers, |number, out| push_command(&["DEL", &key(number)], out)).await
    }

    /// Overwrites random keys from the start of a snapshot until its end, and at least a third of them.
    pub(super) async fn snapshot_under_writes(&mut self, keys: u64, values: &Values) -> anyhow::Result<()> {
        // An error means that the server has just started a snapshot automatically.
        self.connection.request(&["BGSAVE"]).await?;

        let mut written = 0;
        loop {
            self.write((written..written + WRITES_PER_CHECK).map(|turn| mix(turn) % keys), values).await?;
            written += WRITES_PER_CHECK;

            let info = self.connection.request(&["INFO", "persistence"]).await?;
            let info = info.bulk_text().context("INFO returned no text")?;
            if written >= keys / 3 && info.contains("rdb_bgsave_in_progress:0") {
                return Ok(());
            }
        }
    }

    /// Sends the command that `push` encodes for each number. Fails at the first error.
    async fn pipeline(
        &mut self,
        numbers: impl Iterator<Item = u64>,
        push: impl Fn(u64, &mut Vec<u8>),
    ) -> anyhow::Result<()> {
        let mut numbers = numbers.peekable();
        while numbers.peek().is_some() {
            let (mut bytes, mut count) = (Vec::new(), 0);
            while let Some(number) = numbers.next_if(|_| bytes.len() < PIPELINE_BYTES) {
                push(number, &mut bytes);
                count += 1;
            }

            self.connection.send(&bytes).await?;
            for _ in 0..count {
                let (_, errors) = self.connection.skip_reply().await?;
                ensure!(errors.is_empty(), "{}", errors[0]);
            }
        }
        Ok(())
    }
}

fn key(number: u64) -> String {
    format!("session:{:020}", mix(number))
}

/// Reads a size from `/proc/PID/status`.
fn status_bytes(pid: u32, field: &str) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let size = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
    Ok(size.with_context(|| format!("process {pid} has no {field}"))?.trim().parse::<u64>()? << 10)
}
