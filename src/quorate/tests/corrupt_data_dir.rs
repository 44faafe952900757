//! Startup with a corrupt or incomplete data directory.

use quorate_cluster::ClusterNode;
use quorate_cluster::recovery::lost_wal::{examine, set_aside};
use quorate_config::Config;

use crate::support::{eventually, fresh_config};

/// The log contains the node's votes, so with an empty log the node could vote twice in one term.
#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_missing_log_does_not_start() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let config = Config { data_dir: dir.path().to_owned(), bootstrap_expect: 1, ..fresh_config(1) };
    let http = config.http;
    let node = ClusterNode::start(config.clone(), http).await.unwrap();
    eventually("the node is ready", async || node.status().ready().ready.then_some(())).await;
    node.shutdown().await;
    drop(node);
    let log = dir.path().join("log");
    let aside = dir.path().join("aside");
    std::fs::rename(&log, &aside).unwrap();
    let refused = ClusterNode::start(config.clone(), http).await.unwrap_err();
    assert!(format!("{refused:#}").contains("it is missing"), "{refused:#}");
    assert!(!log.exists(), "no new log may be created");
    std::fs::rename(&aside, &log).unwrap();
    let node = ClusterNode::start(config, http).await.unwrap();
    eventually("the node is ready again", async || node.status().ready().ready.then_some(())).await;
    node.shutdown().await;
}

/// Starts a node, lets it write a few log batches, and stops it.
async fn stopped_node(config: &Config) {
    let node = ClusterNode::start(config.clone(), config.http).await.unwrap();
    eventually("the node is ready", async || node.status().ready().ready.then_some(())).await;
    node.shutdown().await;
}

/// Corrupts the first batch of the only log segment. Valid batches follow it.
fn corrupt_log(dir: &std::path::Path) {
    let segments = std::fs::read_dir(dir.join("log")).unwrap().map(|file| file.unwrap().path());
    let oldest =
        segments.filter(|path| path.extension().is_some_and(|ending| ending == "wal")).min().unwrap();
    let mut bytes = std::fs::read(&oldest).unwrap();
    let first = bytes.windows(4).position(|window| window == b"QRBa").unwrap();
    bytes[first + 20] ^= 1;
    std::fs::write(&oldest, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_log_prevents_startup_and_can_be_set_aside() {
    let parent = quorate_test_dir::tempdir().unwrap();
    let dir = parent.path().join("data");
    let config = Config { data_dir: dir.clone(), bootstrap_expect: 1, ..fresh_config(1) };
    stopped_node(&config).await;
    assert_eq!(examine(&dir).unwrap(), None, "nothing is wrong yet");
    corrupt_log(&dir);
    let refused = format!("{:#}", ClusterNode::start(config.clone(), config.http).await.unwrap_err());
    assert!(refused.contains(".wal is corrupt at byte ") && refused.contains("under its id"), "{refused}");
    let lost = examine(&dir).unwrap().expect("the log is lost");
    assert_eq!(lost.node, 1);
    assert!(refused.contains(&lost.lost.why), "{refused}: {lost:?}");
    let aside = set_aside(&dir).unwrap();
    assert!(!dir.exists() && aside.join("node.json").exists(), "{}", aside.display());
    assert!(examine(&dir).is_err(), "the data directory is gone");
}
