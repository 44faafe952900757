//! Reads the past changes of one key, so that a watcher of that key can catch up from its cursor. It reads
//! only the groups that have owned the key since then.
//!
//! When slots migrate, the destination's change feed records the source group, and the *revision* (the
//! value of the source's change counter) at which the source released them. These records lead from the
//! key's present owner back to its owner at the cursor.

use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_group::limits::CHANGES_PAGE_MAX;
use quorate_group::{ChangePosition, ChangesAfter, ChangesPage, PositionedChange, WatchedKeys};
use quorate_primitives::GroupId;
use quorate_state::map::{ChangeKind, Revision};
use tokio::time::Instant;

use super::WatchCursor;
use super::merger::{SourcedChange, read_page, unknown_owner};
use crate::requests::Requests;

/// The changes of one key, up to a position in the group that owned it then.
pub(super) struct KeyHistory {
    key: WatchedKeys,
    owner: GroupId,
    pub(super) end: ChangePosition,
    /// The revision of `owner` at `end`.
    revision: Revision,
    /// A group whose changes the watcher has received up to a revision. That group may have been removed.
    reached: Option<(GroupId, Revision)>,
}

impl KeyHistory {
    /// Returns the history up to the present. Fails unless `owner` confirms that it owns the key.
    pub(super) async fn until_now(
        requests: &Requests,
        key: WatchedKeys,
        owner: GroupId,
        reached: Option<(GroupId, Revision)>,
        deadline: Instant,
    ) -> Result<Self> {
        let page = read(requests, owner, ChangesAfter::new(None, key.clone()), deadline).await?;
        let owns_key =
            |page: &ChangesPage| key.slot().is_some_and(|slot| page.ownership.owned.contains(slot));
        let page = page.filter(owns_key).ok_or_else(unknown_owner)?;
        Ok(Self { key, owner, end: page.end, revision: page.revision, reached })
    }

    /// Returns the next changes and moves `cursor` past them. Returns `None` if some are no longer available.
    pub(super) async fn read(
        &self,
        requests: &Requests,
        cursor: &mut WatchCursor,
        deadline: Instant,
    ) -> Result<Option<Vec<SourcedChange>>> {
        let mut group = self.owner;
        let mut until = self.revision;
        // The history continues here after the changes in `group`.
        let mut next_group = self.owner;
        let mut next_position = self.end;

        // Follow the migrations of the key's slot backwards, to the earliest group that has unread changes.
        loop {
            let request = ChangesAfter { last_migration_until: Some(until), ..self.request(cursor, group) };
            let Some(mut page) = read(requests, group, request, deadline).await? else { return Ok(None) };
            let Some(PositionedChange { position, change }) = page.changes.pop() else { break };
            let ChangeKind::AcquiredSlots(source, released, _) = change.kind else { break };
            if self.reached.is_some_and(|(known, revision)| known == source && revision >= released) {
                cursor.advance_to(group, position);
                return Ok(Some(Vec::new()));
            }
            next_group = group;
            next_position = position;
            group = source;
            until = released;
        }

        let Some(page) = read(requests, group, self.request(cursor, group), deadline).await? else {
            return Ok(None);
        };
        let mut changes = Vec::new();
        for PositionedChange { position, change } in page.changes {
            // The key has left and returned, so the changes in other groups come first.
            if matches!(change.kind, ChangeKind::AcquiredSlots(..)) {
                break;
            }
            cursor.advance_to(group, position);
            changes.push(SourcedChange { group, position, change });
        }

        if changes.len() < CHANGES_PAGE_MAX {
            cursor.advance_to(next_group, next_position);
        }
        Ok(Some(changes))
    }

    fn request(&self, cursor: &WatchCursor, group: GroupId) -> ChangesAfter {
        ChangesAfter::new(Some(cursor.position(group)), self.key.clone())
    }
}

/// Reads a page linearizably. Returns `None` if its changes have been compacted, or removed with their group.
async fn read(
    requests: &Requests,
    group: GroupId,
    request: ChangesAfter,
    deadline: Instant,
) -> Result<Option<ChangesPage>> {
    match read_page(requests, group, request, Consistency::Linearizable, deadline).await {
        Err(_) if requests.router.is_removed(group) => Ok(None),
        page => page,
    }
}
