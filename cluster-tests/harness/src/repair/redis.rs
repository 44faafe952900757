//! Runs the phases of the repair test with Redis, for comparison with Quorate: a primary and one replica,
//! which sync each write to an append-only file.
//!
//! Redis's clients do not survive the loss of the primary, so it is the replica that is replaced and
//! restarted.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::ensure;
use quorate_test_resp::{Connection, Value};
use tokio::time::sleep;

use super::load::{Load, info};
use super::usage::DiskMonitor;
use super::{POLL, Plan};
use crate::memory::memory_usage;
use crate::ports;
use crate::process::{Launch, Process};

pub(super) async fn run(plan: &Plan, out: &mut impl Write) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let [primary_dir, replica_dir] = ["primary", "replica"].map(|name| dir.path().join(name));
    let primary = ports::free()?;
    let replica = ports::free()?;
    let server = start(plan, &primary_dir, primary, None)?;
    let start_replica = || start(plan, &replica_dir, replica, Some(primary));
    let mut follower = start_replica()?;
    caught_up(primary, replica).await?;
    let disks = DiskMonitor::start(vec![primary_dir, replica_dir.clone()]);
    let load = Load::fill(vec![primary], plan, out).await?;

    rewrites(primary, 0).await?;
    let reply = Connection::connect(primary).await?.request(&["BGREWRITEAOF"]).await?;
    ensure!(matches!(reply, Value::Simple(_)), "BGREWRITEAOF: {reply}");
    load.phase("snapshot", rewrites(primary, 0), out).await?;
    load.cycle(2, rewrites(primary, 1), out).await?;

    follower.kill()?;
    std::fs::remove_dir_all(&replica_dir)?;
    let transfers: u64 = info(primary, "sync_full").await?.parse()?;
    follower = start_replica()?;
    load.phase("repair", caught_up(primary, replica), out).await?;
    writeln!(out, "transfers: {}", info(primary, "sync_full").await?.parse::<u64>()? - transfers)?;
    follower.kill()?;
    let _follower = start_replica()?;
    load.phase("restart", caught_up(primary, replica), out).await?;
    load.finish().await?;

    // The memory usage of the parent process does not include the pages that are copied for its child.
    let copied: u64 = info(primary, "aof_last_cow_size").await?.parse()?;
    writeln!(out, "resident memory: at most {} MiB", (memory_usage(server.id())?.peak + copied) >> 20)?;
    Ok(writeln!(out, "disk space: at most {} MiB", disks.peak() >> 20)?)
}

fn start(plan: &Plan, dir: &Path, port: SocketAddr, primary: Option<SocketAddr>) -> anyhow::Result<Process> {
    std::fs::create_dir_all(dir)?;
    // With its default limit of 256 MB for a replica's buffer, Redis would start the transfer again and
    // again.
    let mut config = format!(
        "bind {}\nport {}\ndir {dir:?}\nmaxmemory {}\nmaxmemory-policy volatile-lru\nsave \"\"\nappendonly yes\n\
         appendfsync always\nclient-output-buffer-limit replica 0 0 0\n",
        port.ip(),
        port.port(),
        plan.memory_max
    );
    config.extend(primary.map(|primary| format!("replicaof {} {}\n", primary.ip(), primary.port())));
    let file = dir.join("redis.conf");
    std::fs::write(&file, config)?;
    let launch = Launch {
        program: "redis-server".into(),
        arguments: vec![file.display().to_string()],
        ..Launch::default()
    };
    Process::start(&launch, &dir.with_extension("log"))
}

/// Waits until `count` more rewrites of the append-only file have started, and none is running.
async fn rewrites(port: SocketAddr, count: u64) -> anyhow::Result<()> {
    let started = async || anyhow::Ok(info(port, "aof_rewrites").await?.parse::<u64>()?);
    let awaited = started().await? + count;
    while started().await? < awaited || info(port, "aof_rewrite_in_progress").await? != "0" {
        sleep(POLL).await;
    }
    Ok(())
}

/// Waits until the replica has what the primary had a moment ago.
async fn caught_up(primary: SocketAddr, replica: SocketAddr) -> anyhow::Result<()> {
    let offset = async |port| info(port, "master_repl_offset").await.ok()?.parse::<u64>().ok();
    loop {
        let written = offset(primary).await;
        sleep(POLL).await;
        if info(replica, "master_link_status").await.is_ok_and(|link| link == "up")
            && offset(replica).await >= written
        {
            return Ok(());
        }
    }
}
