//! Tests a backup location on every node, because any node may become the leader that takes the backups.
//!
//! The node that receives the schedule writes a file. Every node then writes, lists and deletes a file of
//! its own. It also reads the first node's file, which shows that all nodes use the same directory or
//! bucket.

use quorate_api::error::{Error, Result};
use quorate_node::errors::invalid_value;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::random_id;
use quorate_primitives::NodeId;
use tokio::time::timeout;

use super::Backups;
use crate::admin_requests::AdminRequest;
use crate::backup_repository::{BackupResult, BackupStorage, BackupStorageError};
use crate::limits::BACKUP_TEST_TIMEOUT;

impl Backups {
    /// Tests a location, and returns the nodes that did not respond. They do not fail the test, because
    /// backups matter most while a node is down.
    pub(super) async fn test_location(&self, location: &str) -> Result<Vec<NodeId>> {
        let nodes: Vec<NodeId> = self.requests.router.require_metadata()?.nodes.keys().copied().collect();
        let here = |error: BackupStorageError| unusable(self.storage.id, &error.to_string());
        let destination = BackupStorage::new(location).map_err(here)?;
        let file = format!(".quorate-test-{}", random_id());
        in_time(destination.write_test_file(&file)).await.map_err(here)?;
        let request = AdminRequest::TestBackupLocation { location: location.to_owned(), file: file.clone() };
        let is_responsive =
            |&node: &NodeId| node == self.storage.id || !self.requests.router.is_unresponsive(node);
        let responsive = nodes.iter().copied().filter(is_responsive).collect();
        let within = BACKUP_TEST_TIMEOUT + ADMIN_RPC_TIMEOUT;
        let results = self.admin.call_nodes::<Result<(), String>>(responsive, &request, within).await;
        let removed = in_time(destination.remove(&file)).await;
        let mut untested = Vec::new();
        for node in nodes {
            match results.get(&node) {
                Some(Ok(())) => {}
                Some(Err(reason)) => return Err(unusable(node, reason)),
                None => untested.push(node),
            }
        }
        removed.map_err(here)?;
        Ok(untested)
    }

    /// Tests a location from this node. `file` is the file that the requesting node wrote.
    pub(crate) async fn test_location_local(&self, location: &str, file: &str) -> Result<(), String> {
        let own = format!("{file}-{}", self.storage.id);
        in_time(exercise(location, &own, file)).await.map_err(|error| error.to_string())
    }
}

async fn exercise(location: &str, own: &str, shared: &str) -> BackupResult<()> {
    let destination = BackupStorage::new(location)?;
    destination.write_test_file(own).await?;
    destination.remove(own).await?;
    destination.files().await?;
    destination.read_test_file(shared).await.map_err(|error| {
        BackupStorageError::Storage(format!(
            "cannot read the test file; all nodes must share the location and run as the same user: {error}"
        ))
    })
}

async fn in_time(step: impl Future<Output = BackupResult<()>>) -> BackupResult<()> {
    timeout(BACKUP_TEST_TIMEOUT, step).await.unwrap_or_else(|_| {
        Err(BackupStorageError::Storage(format!(
            "no response within {} s; check the mount, or the S3 endpoint and credentials",
            BACKUP_TEST_TIMEOUT.as_secs()
        )))
    })
}

fn unusable(node: NodeId, reason: &str) -> Error {
    invalid_value(format!("node {node} cannot use the backup location: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn directory_that_is_not_shared_fails_the_test() {
        let dirs = [quorate_test_dir::tempdir().unwrap(), quorate_test_dir::tempdir().unwrap()];
        let [shared, private] = dirs.each_ref().map(|dir| dir.path().to_str().unwrap());
        let destination = BackupStorage::new(shared).unwrap();
        destination.write_test_file("first").await.unwrap();
        exercise(shared, "own", "first").await.unwrap();
        assert_eq!(destination.files().await.unwrap().len(), 1);
        let error = exercise(private, "own", "first").await.unwrap_err().to_string();
        assert!(error.contains("all nodes must share the location"), "{error}");
    }
}
