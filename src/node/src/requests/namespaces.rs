//! Sends the namespaces of the cluster metadata to data groups. Each group keeps its own copy of their
//! settings, and refuses writes for which that copy is out of date.

use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_primitives::GroupId;
use quorate_state::command::{Command, SetNamespaces};

use super::Requests;
use crate::RequestContext;
use crate::metadata::ClusterMetadata;

impl Requests {
    /// Returns once each of these groups has the namespaces of `metadata` or newer ones, or has been removed.
    /// A group that has them already writes nothing.
    ///
    /// # Errors
    /// `no-leader`, which names the groups that may lack them.
    pub async fn send_namespaces(
        &self,
        metadata: &ClusterMetadata,
        groups: &[GroupId],
        context: RequestContext<'_>,
    ) -> Result<()> {
        let batch =
            Batch::new(&[Command::SetNamespaces(SetNamespaces(Box::new(metadata.namespace_table())))]);
        let writes = groups.iter().map(|&group| self.writer.write_entry(group, batch.clone(), context));
        let mut lacking = Vec::new();
        let mut first_error = None;
        for (&group, written) in groups.iter().zip(join_all(writes).await) {
            if let Err(error) = written
                && !self.router.is_removed(group)
            {
                lacking.push(format!("group {group}"));
                first_error.get_or_insert(error);
            }
        }
        let Some(error) = first_error else { return Ok(()) };
        let detail =
            format!("the new namespace settings have not reached {} ({})", lacking.join(", "), error.detail);
        Err(Error { kind: ErrorKind::NoLeader, detail, ..error })
    }
}
