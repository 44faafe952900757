//! A replica's part of the consistency check, which verifies that all replicas of a group have the same
//! state. When the replica applies the check's log entry, it freezes a view of its map and hashes that in
//! the background. The node that runs the check then fetches and compares the resulting digests.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_primitives::blocking;
use quorate_state::map::TtlMap;
use quorate_state::snapshot::Digests;
use raft_store::FrozenReader;
use serde::{Deserialize, Serialize};

use crate::limits::DIGESTS_KEPT_MAX;

/// A replica's result of one consistency check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaDigests {
    /// The index of the entry after which the map was frozen.
    pub index: u64,
    /// `None` while the replica is hashing.
    pub digests: Option<Digests>,
}

#[derive(Debug)]
struct Check {
    id: u64,
    index: u64,
    digests: Arc<OnceLock<Digests>>,
}

/// The latest consistency checks of a replica.
#[derive(Debug, Default)]
pub(crate) struct Checks(Mutex<VecDeque<Check>>);

impl Checks {
    /// Starts hashing for the check `id`, whose log entry is at `index`. The check is skipped if too many
    /// are running, because the frozen view of each keeps old copies of the map's pages that are written
    /// meanwhile. `reader` registers the frozen view with the node's limit on such copies, until it is
    /// dropped.
    pub(crate) fn start(&self, id: u64, index: u64, map: &TtlMap, reader: FrozenReader) {
        let mut checks = self.0.lock();
        // A proposal that was sent again is in the log twice.
        if checks.iter().any(|check| check.id == id) {
            return;
        }
        if checks.len() == DIGESTS_KEPT_MAX {
            let Some(finished) = checks.iter().position(|check| check.digests.get().is_some()) else {
                return;
            };
            checks.remove(finished);
        }
        let frozen = map.freeze();
        let digests = Arc::new(OnceLock::new());
        checks.push_back(Check { id, index, digests: digests.clone() });
        blocking::spawn(move || {
            digests.get_or_init(|| frozen.digests());
            drop(reader);
        });
    }

    pub(crate) fn get(&self, id: u64) -> Option<ReplicaDigests> {
        let checks = self.0.lock();
        let check = checks.iter().find(|check| check.id == id)?;
        Some(ReplicaDigests { index: check.index, digests: check.digests.get().cloned() })
    }
}
