//! A running replica takes over the state of a snapshot that another node sent.
//!
//! The replica's map is freed before the new one is built, so that memory never holds both. Until the new map
//! is there, nothing is applied, no entry counts as applied, and readers find a map that owns no slots.
//! openraft goes on meanwhile. While it installs a snapshot itself, its task for the group answers no append
//! requests and grants no votes.
//!
//! openraft may in the end have no use for the snapshot, as when its sender was deposed. The state counts
//! nevertheless, because a snapshot holds only committed entries. openraft then applies some entries that the
//! state already contains, and these are skipped.

use std::io;

use tokio::sync::oneshot;

use super::install::load;
use super::{GroupStateMachine, META_GROUP, meta, free};
use quorate_state::map::TtlMap;
use crate::types::*;
use quorate_snapshots::StoredSnapshot;

/// The number of threads that read a snapshot while the node serves clients, which need the other cores.
const READERS: u32 = 2;

/// The map that will be the state, and what it will contain.
pub(super) struct ComingMap {
    meta: SnapshotMeta,
    /// The last entry that was applied to the map given up.
    after: Option<LogId>,
    map: oneshot::Receiver<TtlMap>,
}

/// The part of a takeover that takes long.
#[derive(Debug)]
pub struct Takeover {
    old: TtlMap,
    snapshot: StoredSnapshot,
    new: oneshot::Sender<TtlMap>,
}

impl Takeover {
    /// Frees the old map, and builds the new one for the state machine. Blocks on the disk.
    ///
    /// # Errors
    /// If the snapshot cannot be read or is not valid. The replica has no state then until another takeover,
    /// and stops if openraft applies an entry before that.
    pub fn finish(self) -> io::Result<()> {
        free(self.old.into_dropped());
        let map = load(&self.snapshot, READERS, &[])?;
        // Nobody waits for it if the replica was closed.
        let _ = self.new.send(map);
        Ok(())
    }
}

impl GroupStateMachine {
    /// Gives up the map for that of a complete snapshot in this replica's own store. The caller must finish
    /// the takeover that is returned. Returns `None` if the snapshot contains nothing new. Also returns `None`
    /// for the group with the cluster's own state, which is small, and which the node must always find.
    ///
    /// # Errors
    /// If the snapshot does not say what it covers.
    pub fn take_over(&mut self, snapshot: &StoredSnapshot) -> io::Result<Option<Takeover>> {
        let meta = meta::snapshot_meta(snapshot)?;
        let after = self.coming.as_ref().map_or_else(|| self.last_applied(), |coming| coming.after);
        if self.group == META_GROUP || meta.last_log_id <= after {
            return Ok(None);
        }
        let (new, map) = oneshot::channel();
        // The map of a takeover that failed, or that openraft had no use for.
        let unused = self.coming.replace(ComingMap { meta, after, map });
        quorate_base::blocking::free(unused);
        let mut current = self.map.write();
        self.applied.send_replace(None);
        let old = std::mem::take(&mut *current);
        Ok(Some(Takeover { old, snapshot: snapshot.clone(), new }))
    }

    /// If the map was given up, waits for the new one and makes it the state.
    pub(super) async fn arrive(&mut self) -> io::Result<()> {
        let Some(coming) = &mut self.coming else { return Ok(()) };
        let Ok(map) = (&mut coming.map).await else {
            return Err(
                self.corrupt(format_args!("its map was given up for a snapshot that could not be read"))
            );
        };
        if let Some(ComingMap { meta, .. }) = self.coming.take() {
            self.taken_over = meta.last_log_id;
            self.replace(map, &meta);
        }
        Ok(())
    }

    /// Returns whether the state is that of a snapshot which openraft may not know yet.
    pub(super) fn is_ahead(&self) -> bool {
        self.coming.is_some() || (self.taken_over.is_some() && self.taken_over == self.last_applied())
    }
}
