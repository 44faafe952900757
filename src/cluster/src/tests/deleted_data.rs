//! Deleted data leaves the disk with the next periodic snapshot, although the nodes are idle afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_config::Config;
use quorate_node::{RequestContext, Scope};
use quorate_runtime::random;
use tokio::time::{Instant, sleep};

use super::fakes::within;
use super::harness::*;

const KEYS: usize = 120;
const VALUE_BYTES: usize = 100_000;
/// The beginning of every value. The rest is random, so that snapshots do not compress.
const MARKER: &str = "this value is deleted";
/// What an empty node may use: the first two segments, and the reserve file of the snapshot store.
const EMPTY_BYTES_MAX: u64 = 11 << 20;

async fn filled_cluster() -> TestCluster {
    let cluster = TestCluster::on_sled(3, |config| {
        config.log_segment = Config::default().log_segment;

        // The interval is in seconds.
        config.snapshot_interval = 1;
    })
    .await;
    let mut value = MARKER.as_bytes().to_vec();
    while value.len() < VALUE_BYTES {
        value.extend(random::bits64().to_le_bytes());
    }
    for number in 0..KEYS {
        write(cluster.at(1), set(&number.to_string(), value.clone())).await.unwrap();
    }
    let has_values = |node| size_of_files(&cluster.dir(node)) > (KEYS * VALUE_BYTES) as u64;
    until("each node has stored the values", || (1..=3).all(has_values)).await;
    cluster
}

/// Ignores errors, because the node removes files meanwhile.
fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

fn size_of_files(dir: &Path) -> u64 {
    files_in(dir).iter().filter_map(|file| fs::metadata(file).ok()).map(|metadata| metadata.len()).sum()
}

fn has_marker(file: &Path) -> bool {
    fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(MARKER))
}

async fn assert_values_leave_the_disks(cluster: &TestCluster) {
    let deadline = Instant::now() + LONG;
    for node in 1..=3 {
        let dir = cluster.dir(node);
        loop {
            let bytes = size_of_files(&dir);
            if bytes <= EMPTY_BYTES_MAX && !files_in(&dir).iter().any(|file| has_marker(file)) {
                break;
            }
            assert!(
                Instant::now() < deadline,
                "node {node} keeps {bytes} bytes in {:?}",
                files_in(&dir.join("log"))
            );
            sleep(20 * POLL).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn periodic_snapshot_frees_the_disk_after_a_flush() {
    let mut cluster = filled_cluster().await;
    cluster.at(1).flush(None, Scope::All, RequestContext::internal(within(LONG))).await.unwrap();
    assert_values_leave_the_disks(&cluster).await;
    // The meta group's entries have moved to the new segments.
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster.ready(1).await;
    write(cluster.at(1), set("key", "value")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn periodic_snapshot_frees_the_disk_after_deletes() {
    let cluster = filled_cluster().await;
    for number in 0..KEYS {
        write(cluster.at(1), delete(&number.to_string())).await.unwrap();
    }
    assert_values_leave_the_disks(&cluster).await;
}
