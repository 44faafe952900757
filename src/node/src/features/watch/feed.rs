//! The feeds that watch dispatchers follow. A feed is read page by page, and has either the merged changes
//! of all groups or the changes of one group. The pages of a single group's feed also report migrated
//! slots, because the watchers of those slots must continue in another feed.

use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_group::limits::CHANGES_PAGE_MAX;
use quorate_group::{ChangesAfter, PositionedChange, WatchedKeys};
use quorate_primitives::GroupId;
use quorate_state::map::{ChangeKind, Revision, SlotSet};
use tokio::time::Instant;

use super::WatchCursor;
use super::merger::{ChangeMerger, SourcedChange, read_page, unknown_owner};
use crate::requests::Requests;

const ALL_KEYS: WatchedKeys = WatchedKeys::Prefix(Vec::new());

/// The groups whose changes a feed has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FeedScope {
    /// For the watches of prefixes and namespaces.
    AllGroups,
    /// For the watches of single keys, which must not depend on other groups.
    Group(GroupId),
}

/// How far a feed has been read.
#[derive(Debug, Clone, Default)]
pub(super) struct FeedPosition {
    pub(super) cursor: WatchCursor,
    /// In the feed of one group, that group and the revision (the value of its change counter) up to which
    /// its changes are complete.
    pub(super) reached: Option<(GroupId, Revision)>,
}

/// The result of one read of a feed.
#[derive(Debug, Default)]
pub(super) struct FeedPage {
    pub(super) changes: Vec<SourcedChange>,
    pub(super) end: FeedPosition,
    /// Whether the read may have stopped before the end of a log.
    pub(super) has_more: bool,
    /// The slots that have migrated to the group within this page. The feed lacks their earlier changes.
    pub(super) arrived: Option<SlotSet>,
    /// The slots that the group does not own, so that the feed lacks their later changes. `None` unless the
    /// group's slots have changed since the previous page.
    pub(super) absent: Option<SlotSet>,
}

/// A reader of the changes in a [`FeedScope`].
pub(super) enum Feed {
    AllGroups(ChangeMerger),
    Group(GroupFeed),
}

pub(super) struct GroupFeed {
    group: GroupId,
    cursor: WatchCursor,
    revision: Revision,
    /// The highest slot epoch (the version of the group's set of slots) that a page has reported.
    epoch: u64,
}

impl Feed {
    pub(super) async fn open(requests: &Requests, scope: FeedScope, deadline: Instant) -> Result<Self> {
        match scope {
            FeedScope::AllGroups => ChangeMerger::from_now(requests, deadline).await.map(Self::AllGroups),
            FeedScope::Group(group) => GroupFeed::open(requests, group, deadline).await.map(Self::Group),
        }
    }

    pub(super) fn position(&self) -> FeedPosition {
        match self {
            Self::AllGroups(merger) => FeedPosition { cursor: merger.cursor.clone(), reached: None },
            Self::Group(feed) => {
                FeedPosition { cursor: feed.cursor.clone(), reached: Some((feed.group, feed.revision)) }
            }
        }
    }

    /// Returns whether the last read may have missed a group that this node does not know.
    pub(super) fn lacks_groups(&self) -> bool {
        matches!(self, Self::AllGroups(merger) if !merger.covers_all_slots())
    }

    /// Returns the next changes, or `None` if some have been compacted.
    pub(super) async fn read(
        &mut self,
        requests: &Requests,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Option<FeedPage>> {
        let page = match self {
            Self::AllGroups(merger) => {
                let changes = merger.read(requests, &ALL_KEYS, consistency, deadline).await?;
                changes.map(|changes| FeedPage { changes, has_more: merger.has_more, ..FeedPage::default() })
            }
            Self::Group(feed) => feed.read(requests, consistency, deadline).await?,
        };
        Ok(page.map(|page| FeedPage { end: self.position(), ..page }))
    }
}

impl GroupFeed {
    /// Starts at the position of any replica, which may be stale. A linearizable read would wait for the
    /// undecided transactions on all keys, and thus for other groups. Each watcher makes a linearizable
    /// read of only its own key instead.
    async fn open(requests: &Requests, group: GroupId, deadline: Instant) -> Result<Self> {
        let mut cursor = WatchCursor::new(&requests.router.require_metadata()?.cluster_id);
        let request = ChangesAfter::new(None, ALL_KEYS);
        let page = read_page(requests, group, request, Consistency::Local, deadline).await?;
        let page = page.ok_or_else(unknown_owner)?;
        cursor.advance_to(group, page.end);
        Ok(Self { group, cursor, revision: page.revision, epoch: page.ownership.epoch })
    }

    async fn read(
        &mut self,
        requests: &Requests,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Option<FeedPage>> {
        let group = self.group;
        let request = ChangesAfter::new(Some(self.cursor.position(group)), ALL_KEYS);
        let Some(read) = read_page(requests, group, request, consistency, deadline).await? else {
            return Ok(None);
        };
        let mut page = FeedPage { has_more: read.changes.len() >= CHANGES_PAGE_MAX, ..FeedPage::default() };
        for PositionedChange { position, change } in read.changes {
            if let ChangeKind::AcquiredSlots(_, _, slots) = &change.kind {
                page.arrived = Some(page.arrived.unwrap_or_default().union(slots));
            } else {
                page.changes.push(SourcedChange { group, position, change });
            }
        }
        if read.ownership.epoch > self.epoch {
            self.epoch = read.ownership.epoch;
            page.absent = Some(SlotSet::all().without(&read.ownership.owned));
        }
        self.cursor.advance_to(group, read.end);
        self.revision = self.revision.max(read.revision);
        Ok(Some(page))
    }
}
