//! Lets the groups of a slot migration purge their invalidations between its steps.
//!
//! A step voids the scans of both groups, so neither purges while steps follow each other. Each step also
//! copies the source's table to the destination. A full table refuses invalidations, and old values then
//! stay.

use futures_util::future::try_join;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::PendingInvalidations;
use quorate_primitives::GroupId;
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::{
    MIGRATION_INVALIDATIONS_MAX_PERCENT, MIGRATION_PURGE_PERCENT, MIGRATION_PURGE_WAIT_MAX,
    MIGRATION_RETRY_PAUSE,
};
use crate::recovery::settlement::OpenState;

/// Waits until the tables of both groups have room for the next step.
pub(super) async fn await_purges(admin: &AdminClient, from: GroupId, to: GroupId) -> Result<()> {
    let deadline = Instant::now() + MIGRATION_PURGE_WAIT_MAX;
    let pending = async |group| {
        let state = admin.query_leader::<OpenState>(group, &AdminRequest::OpenState { group }).await?;
        Ok::<_, Error>(state.invalidations)
    };

    loop {
        let (source, destination) = try_join(pending(from), pending(to)).await?;
        if may_step(source, destination) {
            return Ok(());
        }

        if Instant::now() >= deadline {
            let detail = format!(
                "the tables of invalidations of groups {from} and {to} are {} % and {} % full, and slots move only \
                 while both together stay below {MIGRATION_INVALIDATIONS_MAX_PERCENT} %; invalidate less, and try again",
                source.used_percent, destination.used_percent
            );
            return Err(Error::not_applied(ErrorKind::Timeout, detail));
        }
        sleep(MIGRATION_RETRY_PAUSE).await;
    }
}

fn may_step(source: PendingInvalidations, destination: PendingInvalidations) -> bool {
    // A scan cannot purge what a fill lease still needs, so the step need not wait for empty tables.
    let is_scan_due = source.awaits_scan || destination.awaits_scan;
    let limit = if is_scan_due { MIGRATION_PURGE_PERCENT } else { MIGRATION_INVALIDATIONS_MAX_PERCENT };
    source.used_percent + destination.used_percent < limit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_waits_for_the_scans_of_filling_tables_and_never_overfills_the_destination() {
        let table = |used_percent, awaits_scan| PendingInvalidations { used_percent, awaits_scan };

        assert!(may_step(table(12, true), table(12, true)));
        assert!(!may_step(table(13, true), table(12, false)));
        assert!(!may_step(table(0, false), table(25, true)));
        assert!(may_step(table(49, false), table(25, false)));
        assert!(!may_step(table(50, false), table(25, false)));
    }
}
