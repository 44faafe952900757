//! Starts the Valkey with which a benchmark compares Quorate.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context as _;
use quorate_harness::cluster::READY_TIMEOUT;
use quorate_harness::process::{Launch, Process};
use quorate_harness::{ports, wait};
use quorate_test_resp::Connection;

/// Starts a server with these lines in its configuration file. It runs until the process is dropped.
pub(crate) async fn start(
    program: &Path,
    dir: &Path,
    settings: &str,
) -> anyhow::Result<(SocketAddr, Process)> {
    let address = ports::free()?;
    let file = dir.join("valkey.conf");
    fs::write(&file, format!("bind {}\nport {}\ndir {dir:?}\n{settings}", address.ip(), address.port()))?;

    let arguments = vec![file.display().to_string()];
    let launch = Launch { program: program.to_owned(), arguments, ..Launch::default() };
    let process = Process::start(&launch, &dir.join("valkey.log")).context("name Valkey with --valkey")?;
    wait::until("Valkey listens", READY_TIMEOUT, async || Connection::connect(address).await.ok()).await?;
    Ok((address, process))
}
