//! Full and incremental backups restore whole.

use std::fs;
use std::path::Path;

use super::contents::{NAMES, assert_contents, assert_namespaces};
use super::{all_fixtures, files_in, unpack};
use crate::backup::text;
use crate::support::{Cluster, Redis};

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_every_version_are_restored() {
    for fixtures in all_fixtures() {
        let dir = unpack(&fixtures, "backup.tar.gz");
        let location = dir.path().join("backup");
        assert_last_backup_has(&location, &NAMES).await;

        let is_incremental =
            |file: &Path| file.file_name().unwrap().to_str().unwrap().contains("-incremental-");
        let incremental = files_in(&location).into_keys().find(|file| is_incremental(file)).unwrap();
        fs::remove_file(incremental).unwrap();
        assert_last_backup_has(&location, &NAMES[..1]).await;
    }
}

/// Restores the last backup of a location into a new cluster, and asserts its contents.
async fn assert_last_backup_has(location: &Path, names: &[(&str, u32)]) {
    let cluster = Cluster::single().await;
    text(&cluster, &["backup", "restore", location.to_str().unwrap()], b"");

    assert_namespaces(cluster.client(0), names).await;
    assert_contents(&mut Redis::connect(cluster.servers[0].resp).await, names).await;
}
