//! Live snapshot install: a running replica replaces its state with a snapshot from another node.
//!
//! The new map is loaded before openraft is given the snapshot. openraft keeps running meanwhile, whereas
//! during its own install it would not respond to append or vote requests.
//!
//! The old map is freed before the new one is built, so the two are never in memory at once. Until the new
//! map is ready, nothing is applied, no entry counts as applied, and readers see a map that owns no slots.
//!
//! openraft may end up ignoring the snapshot, for example if its sender was deposed. The state is still
//! valid, because a snapshot contains only committed entries. openraft then applies entries that the state
//! already contains, and the state machine skips those.

use std::io;

use quorate_snapshots::StoredSnapshot;
use quorate_state::map::TtlMap;
use tokio::sync::oneshot;

use super::install::load;
use super::{GroupStateMachine, Leaderships, META_GROUP, free, snapshot_history};
use crate::types::*;

/// The number of threads that read a snapshot while the node serves clients, which need the other cores.
const READERS: u32 = 2;

/// A map that is being loaded, and its snapshot metadata.
pub(super) struct PendingInstall {
    meta: SnapshotMeta,
    leaderships: Leaderships,
    /// The last log entry applied to the old map, which was dropped for this install.
    after: Option<LogId>,
    map: oneshot::Receiver<TtlMap>,
}

/// The slow part of a live install: freeing the old map and loading the new one.
#[derive(Debug)]
pub struct LiveInstall {
    old: TtlMap,
    snapshot: StoredSnapshot,
    new: oneshot::Sender<TtlMap>,
}

impl LiveInstall {
    /// Frees the old map, and builds the new one for the state machine. Blocks on the disk.
    ///
    /// # Errors
    /// If the snapshot cannot be read or is invalid. The replica then has no state until another install
    /// succeeds, and stops if openraft applies an entry before that.
    pub fn finish(self) -> io::Result<()> {
        free(self.old.into_dropped());
        let map = load(&self.snapshot, READERS, &[])?;
        // The receiver is gone if the replica was closed.
        let _ = self.new.send(map);
        Ok(())
    }
}

impl GroupStateMachine {
    /// Drops the map in favour of a complete snapshot in this replica's own store. The caller must finish the
    /// returned install. Returns `None` if the snapshot contains nothing new, and for the meta group, which
    /// is small and must always be readable.
    ///
    /// # Errors
    /// If the snapshot's metadata is invalid.
    pub fn begin_live_install(&mut self, snapshot: &StoredSnapshot) -> io::Result<Option<LiveInstall>> {
        let (meta, leaderships) = snapshot_history(snapshot)?;
        let after =
            self.pending_install.as_ref().map_or_else(|| self.last_applied(), |pending| pending.after);
        if self.group == META_GROUP || meta.last_log_id <= after {
            return Ok(None);
        }
        let (new, map) = oneshot::channel();
        // This may replace the map of an earlier install that failed or that openraft ignored.
        let unused = self.pending_install.replace(PendingInstall { meta, leaderships, after, map });
        quorate_primitives::blocking::free(unused);
        let mut current = self.map.write();
        self.applied.send_replace(None);
        let old = std::mem::take(&mut *current);
        Ok(Some(LiveInstall { old, snapshot: snapshot.clone(), new }))
    }

    /// If a live install is pending, waits for its map and makes that the state.
    pub(super) async fn complete_pending_install(&mut self) -> io::Result<()> {
        let Some(pending) = &mut self.pending_install else { return Ok(()) };
        let Ok(map) = (&mut pending.map).await else {
            return Err(self.corrupt(format_args!(
                "the replica has no in-memory state: it was dropped to install a snapshot that could not be \
                 read"
            )));
        };
        if let Some(PendingInstall { meta, leaderships, .. }) = self.pending_install.take() {
            self.installed_through = meta.last_log_id;
            self.replace(map, meta, leaderships);
        }
        Ok(())
    }

    /// Returns whether the state machine was loaded from a snapshot that openraft may not know yet.
    pub(super) fn is_ahead(&self) -> bool {
        self.pending_install.is_some()
            || (self.installed_through.is_some() && self.installed_through == self.last_applied())
    }
}
