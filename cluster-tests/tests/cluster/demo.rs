//! `quorate demo` starts, prints its endpoints, serves requests and cleans up.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::Context;
use quorate_checker::history::Consistency;
use quorate_harness::cluster::{READY_TIMEOUT, acquire_permit};
use quorate_harness::process::{Launch, Process, RunOutput, run, tail};
use quorate_harness::{binary, ports, wait};

use crate::support::{get, set};

/// Maximum shutdown time after SIGTERM.
const STOP_MAX: Duration = Duration::from_secs(20);

fn port(first: SocketAddr, offset: u16) -> SocketAddr {
    SocketAddr::new(first.ip(), first.port() + offset)
}

/// Returns free port ranges for HTTP, peers, the standalone RESP port and the cluster port.
fn port_ranges() -> anyhow::Result<[SocketAddr; 4]> {
    Ok([ports::free_range(3)?, ports::free_range(3)?, ports::free_range(3)?, ports::free_range(3)?])
}

/// Returns the arguments for a demo whose first node uses these ports.
fn demo(first: [SocketAddr; 4]) -> Vec<String> {
    let flags = ["--http-port", "--peer-port", "--resp-port", "--resp-cluster-port"];
    let pairs = flags.into_iter().zip(first);
    let pairs = pairs.flat_map(|(flag, address)| [flag.to_owned(), address.port().to_string()]);
    ["demo".to_owned()].into_iter().chain(pairs).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_serves_and_cleans_up() -> anyhow::Result<()> {
    let _permit = acquire_permit().await?;
    let [http, peer, resp, cluster] = port_ranges()?;
    let dir = quorate_test_dir::tempdir()?;
    let log = dir.path().join("demo.log");
    let arguments = demo([http, peer, resp, cluster]);
    let launch = Launch { program: binary::quorate()?, arguments, ..Launch::default() };
    let mut demo = Process::start(&launch, &log)?;

    // The demo prints its endpoints once they are ready.
    let printed = |at: SocketAddr| {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains(&format!("http://{at}")))
    };
    let all = wait::until("demo prints its endpoints", READY_TIMEOUT, async || {
        ((0..3).all(|i| printed(port(http, i)))).then_some(())
    });
    all.await.with_context(|| tail(&log))?;
    set(http, "user", "Ann").await?;
    let seen = get(port(http, 1), "user", Consistency::Linearizable).await?;
    assert_eq!(seen.map(|seen| seen.value).as_deref(), Some("Ann"));

    let status = demo.terminate(STOP_MAX).await?;
    assert!(status.success(), "{status}: {}", tail(&log));
    for address in (0..3).flat_map(|i| [http, peer, resp, cluster].map(|first| port(first, i))) {
        assert!(TcpStream::connect(address).is_err(), "{address} is still listening");
    }
    let left: Vec<_> = std::fs::read_dir(dir.path())?.filter_map(Result::ok).map(|e| e.path()).collect();
    assert_eq!(left, [log], "only the log is left");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_reports_a_port_in_use() -> anyhow::Result<()> {
    let _permit = acquire_permit().await?;
    let [http, peer, resp, cluster] = port_ranges()?;
    let taken = port(http, 1);
    let _listener = TcpListener::bind(taken)?;
    let arguments = demo([http, peer, resp, cluster]);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let RunOutput { code, stderr, .. } = run(binary::quorate()?, &arguments).await?;
    assert_ne!(code, 0);
    assert!(stderr.contains(&taken.port().to_string()), "{stderr}");
    Ok(())
}
