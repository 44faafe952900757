//! Files that a command reports as written survive a power loss, and a failed write leaves the old file.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use quorate_primitives::durable::{self, NewFile};

use crate::support::Cluster;

/// Runs `quorate` in `dir`, and returns its syncs and renames in order. A sync is the path within `dir`.
fn syncs_and_renames(cluster: &Cluster, dir: &Path, arguments: &[&str]) -> Vec<String> {
    let trace = tempfile::NamedTempFile::new().unwrap();
    let output = Command::new("strace")
        .args(["-f", "-y", "-e", "trace=/^(fsync|rename)", "-o"])
        .arg(trace.path())
        .arg(env!("CARGO_BIN_EXE_quorate"))
        .arg(format!("--endpoint={}", cluster.servers[0].http))
        .args(arguments)
        .current_dir(dir)
        .output()
        .expect("strace is installed");
    assert!(output.status.success(), "{output:?}");

    let dir = format!("<{}", dir.canonicalize().unwrap().display());
    let call = |line: &str| {
        if line.contains(" rename") && !line.contains("resumed") {
            return Some("rename".to_owned());
        }
        Some(format!(".{}", line.split_once(&dir)?.1.split_once('>')?.0))
    };
    fs::read_to_string(trace.path()).unwrap().lines().filter_map(call).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn commands_sync_their_files_and_every_directory_that_they_change() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let calls = |arguments: &[&str]| syncs_and_renames(&cluster, dir.path(), arguments);

    assert_eq!(calls(&["export", "--rdb", "dump.rdb"]), ["./.quorate-0.tmp", "rename", "."]);

    let backup = calls(&["backup", "create", "new/backups"]);
    assert_eq!(backup[..2], ["./new", "."]);
    assert!(backup[2].ends_with(".unfinished"), "{backup:?}");
    assert_eq!(backup[3..], ["rename", "./new/backups"]);

    let tls = calls(&["tls", "init", "certs"]);
    assert_eq!(tls[0], ".");
    assert!(tls.len() > 1 && tls[1..].chunks(3).all(|file| file[1..] == ["rename", "./certs"]), "{tls:?}");
}

#[test]
fn only_a_committed_file_replaces_its_destination() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let path = dir.path().join("file");
    durable::write(&path, b"old", 0o600).unwrap();

    let [mut abandoned, mut committed] = [(); 2].map(|()| NewFile::create(&path, 0o600).unwrap());
    abandoned.write_all(b"abandoned").unwrap();
    committed.write_all(b"new").unwrap();
    drop(abandoned);
    assert_eq!(fs::read(&path).unwrap(), b"old");

    committed.commit().unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
}
