//! Refuses an import from a Redis that has already been cut over. Clients have written to the cluster since,
//! and the import cannot tell which side has the newer state of a key, or on which side it was deleted.
//!
//! A cut-over leaves two traces. The ledger (the import's stored record) lists its namespaces, also after the
//! Redis has restarted or accepts writes again. And the Redis refuses writes, also if the ledger was deleted
//! or the URL is spelt differently.

use quorate_cli_io::error::{Exit, Failure};

use super::cutover::{MIN_REPLICAS, REPLICAS_NEVER};
use super::imported_keys::IMPORTS;
use super::live_redis::RunningImport;
use super::redis_client::{RedisReply, command};

impl RunningImport<'_, '_> {
    /// Fails after a cut-over, unless another migration begins: the Redis accepts writes again, and the
    /// namespaces are empty.
    pub(crate) async fn require_no_earlier_cut_over(&mut self) -> Result<(), Failure> {
        let mut namespaces = self.ledger.cut_over_namespaces().clone();
        namespaces.retain(|namespace| self.source.mapping.includes(namespace));

        // The Redis also refuses writes after a cut-over that was killed, or that covered another database.
        // In both cases the ledger is in use, and lists none of these namespaces as cut over.
        let is_unfinished = namespaces.is_empty() && !self.ledger.is_unused();
        if !is_unfinished && self.is_stopped_by_cut_over().await? {
            let detail = format!(
                "{} refuses writes since a cut-over, so an import could undo the writes of this cluster's clients",
                self.address
            );
            return Err(already_cut_over(detail).hint(format!(
                "if Redis has the current data, empty this cluster's databases and send Redis: CONFIG SET {MIN_REPLICAS} 0"
            )));
        }

        for namespace in &namespaces {
            if self.has_keys(namespace).await? {
                let detail = format!(
                    "namespace {namespace} has keys since the cut-over of {}, which may be newer or older than those in Redis",
                    self.address
                );
                return Err(already_cut_over(detail).hint(format!(
                    "to migrate again, empty this cluster's databases. To merge Redis's keys with theirs instead, \
                     first run: quorate namespace delete {IMPORTS}"
                )));
            }
        }

        self.ledger.forget_cut_over(&namespaces);
        Ok(())
    }

    /// Returns whether the Redis has the setting with which a cut-over stops its writes. Only a cut-over
    /// needs `CONFIG`, so a refusal of that command is no error.
    async fn is_stopped_by_cut_over(&mut self) -> Result<bool, Failure> {
        let replies = self.source.session.pipeline(&[command(&["CONFIG", "GET", MIN_REPLICAS])]).await?;
        let Some(RedisReply::List(pair)) = replies.first() else { return Ok(false) };
        Ok(pair.get(1).and_then(RedisReply::text) == Some(REPLICAS_NEVER))
    }

    /// Scans instead of counting, because a count can include keys that have expired or were invalidated.
    async fn has_keys(&self, namespace: &str) -> Result<bool, Failure> {
        let mut scan = self.importer.target.scan(namespace);
        while let Some(keys) = scan.next_page().await? {
            if !keys.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn already_cut_over(detail: String) -> Failure {
    Failure::new(Exit::Conflict, "This Redis has already been cut over", detail)
}
