//! Raises the versions of all data groups above those of another cluster, whose ETags and fencing tokens
//! clients may still have. A restore begins with this, and so does the switch to a mirror's standby.

use futures_util::future::join_all;
use quorate_api::error::Result;
use quorate_group::Batch;
use quorate_primitives::GroupId;
use quorate_primitives::limits::RAISED_VERSION_MAX;
use quorate_runtime::clock;
use quorate_state::command::{Command, RaiseVersions};

use crate::RequestContext;
use crate::errors::{invalid_value, partly_applied};
use crate::limits::RAISED_VERSION_MARGIN;
use crate::metadata::ClusterMetadata;
use crate::requests::Requests;

impl Requests {
    /// Raises the version of every group in `metadata` to the Unix time in microseconds, and beyond `above`.
    pub(crate) async fn raise_versions(
        &self,
        metadata: &ClusterMetadata,
        above: u64,
        context: RequestContext<'_>,
    ) -> Result<()> {
        if above > RAISED_VERSION_MAX {
            return Err(invalid_value(format!(
                "versions cannot be raised above {above}: the limit is {RAISED_VERSION_MAX}, so that they stay \
                 exact in JSON"
            )));
        }

        let raises = metadata.groups.keys().map(async |&group| {
            let raise = Command::RaiseVersions(RaiseVersions { version: self.raised_version(group, above) });
            match self.writer.write_group(group, Batch::new(&[raise]), context).await {
                Err(error) if !self.router.is_removed(group) => Err(partly_applied(error)),
                _ => Ok(()),
            }
        });
        join_all(raises).await.into_iter().collect()
    }

    /// Returns the version to which a group is raised, by its leader's wall clock.
    fn raised_version(&self, group: GroupId, above: u64) -> u64 {
        let wall_ms = self.router.storage.differing_leader_clock(group).unwrap_or_else(clock::wall_ms);
        let by_clock = RaiseVersions::version_at(wall_ms);

        // The other cluster has written more since it had the version `above`. The clock allows for those
        // writes, unless that cluster was ahead of it.
        if above < by_clock { by_clock } else { above + RAISED_VERSION_MARGIN }
    }
}
