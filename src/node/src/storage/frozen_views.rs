//! The frozen views from which this node streams range reads.
//!
//! A view shares its pages with the map, so it costs nothing until its key is written or deleted. The pages that only views
//! retain are measured periodically, count towards the node's memory, and are limited. Readers have only an ID, so a view
//! can be dropped even if its client has stalled.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::key::Key;
use quorate_base::{GroupId, blocking};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_state::collection::{Collection, Selection};
use quorate_util::random;
use tokio::time::Instant;

use crate::limits::{FROZEN_VIEW_IDLE_TIMEOUT, FROZEN_VIEWS_MAX, FROZEN_VIEWS_MEMORY_DIVISOR};

/// One version of a collection, and the elements that a client reads from it.
#[derive(Debug)]
pub(crate) struct FrozenView {
    pub(crate) group: GroupId,
    pub(crate) key: Key,
    pub(crate) version: u64,
    pub(crate) collection: Collection,
    pub(crate) selection: Selection,
}

#[derive(Debug, Default)]
pub(crate) struct FrozenViews {
    /// Each view by its ID, with the time of its last use.
    views: Mutex<BTreeMap<u64, (Arc<FrozenView>, Instant)>>,
    retained_bytes: AtomicU64,
    /// Locked during [`Self::enforce_limits`].
    measuring: Mutex<()>,
}

impl FrozenViews {
    /// Stores a view and returns its ID, which is random so that it is not reused after a restart.
    pub(crate) fn insert(&self, view: FrozenView) -> Result<u64> {
        let mut views = self.views.lock();
        if views.len() >= FROZEN_VIEWS_MAX {
            let detail =
                format!("the node is already streaming {FROZEN_VIEWS_MAX} large replies; retry later");
            return Err(Error::of_read(ErrorKind::QueueFull, detail));
        }
        let id = random::bits64();
        views.insert(id, (Arc::new(view), Instant::now()));
        Ok(id)
    }

    pub(crate) fn remove(&self, id: u64) {
        let removed = self.views.lock().remove(&id);
        if let Some(view) = removed {
            blocking::free(view);
        }
    }

    /// Returns a [piece](Selection::piece) of a view's reply.
    pub(crate) async fn piece(&self, id: u64, skipped: usize) -> Result<(usize, Bytes)> {
        let view = self.touch(id)?;
        Ok(blocking::compute(move || view.selection.piece(&view.collection, skipped)).await)
    }

    fn touch(&self, id: u64) -> Result<Arc<FrozenView>> {
        let mut views = self.views.lock();
        let Some((view, last_used)) = views.get_mut(&id) else {
            let detail = format!(
                "the large reply was cancelled: it was not read for {} s, or such replies retained more than \
                 1/{FROZEN_VIEWS_MEMORY_DIVISOR} of --memory-max in data that has since changed; retry",
                FROZEN_VIEW_IDLE_TIMEOUT.as_secs()
            );
            return Err(Error::of_read(ErrorKind::Timeout, detail));
        };
        *last_used = Instant::now();
        Ok(view.clone())
    }

    /// Returns the bytes that only views keep in memory, as last measured.
    pub(crate) fn retained_bytes(&self) -> u64 {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether there is anything to measure.
    pub(crate) fn is_in_use(&self) -> bool {
        self.retained_bytes() > 0 || !self.views.lock().is_empty()
    }

    /// Drops idle views, measures the others, and drops the largest until they retain at most `bytes_max`. `current` returns
    /// the present value of a view's key. This may take long, so it must not run on the event loop.
    pub(crate) fn enforce_limits(&self, bytes_max: u64, current: impl Fn(&FrozenView) -> Option<Collection>) {
        let Some(_measuring) = self.measuring.try_lock() else { return };
        let views = self.views.lock().clone();
        // Views of the same version share all their pages, so they count once.
        let mut versions: BTreeMap<(&Key, u64), (u64, Vec<u64>)> = BTreeMap::new();
        for (id, (view, last_used)) in &views {
            if last_used.elapsed() >= FROZEN_VIEW_IDLE_TIMEOUT {
                self.views.lock().remove(id);
                continue;
            }
            let measure = || (view.collection.retained_bytes(current(view).as_ref()) as u64, Vec::new());
            versions.entry((&view.key, view.version)).or_insert_with(measure).1.push(*id);
        }
        let mut versions: Vec<(u64, Vec<u64>)> = versions.into_values().collect();
        versions.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let mut total: u64 = versions.iter().map(|(bytes, _)| bytes).sum();
        for (bytes, ids) in versions {
            if total <= bytes_max {
                break;
            }
            total -= bytes;
            for id in ids {
                self.views.lock().remove(&id);
            }
        }
        self.retained_bytes.store(total, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::limits::HEAVY_READ_BYTES;
    use quorate_state::collection::{CollectionCall, CollectionCommand};

    use super::*;

    fn view(name: &[u8], elements: usize) -> FrozenView {
        let collection = Collection::List(vec![vec![0_u8; HEAVY_READ_BYTES]; elements].into_iter().collect());
        let command = CollectionCommand::find(b"lrange").unwrap();
        let call = CollectionCall { command, arguments: vec!["0".into(), "-1".into()] };
        let selection = call.select(&collection).unwrap();
        FrozenView { group: 1, key: Key::new(0, name).unwrap(), version: 1, collection, selection }
    }

    #[tokio::test(start_paused = true)]
    async fn views_are_dropped_if_they_retain_too_much_or_are_idle() {
        let views = FrozenViews::default();
        let small = views.insert(view(b"small", 1)).unwrap();
        let large = views.insert(view(b"large", 4)).unwrap();
        let bytes_max = 2 * HEAVY_READ_BYTES as u64;
        views.enforce_limits(bytes_max, |view| Some(view.collection.clone()));
        assert_eq!(views.retained_bytes(), 0, "the keys are unchanged");
        assert!(views.touch(large).is_ok());

        views.enforce_limits(bytes_max, |_| None);
        assert_eq!(views.retained_bytes() / HEAVY_READ_BYTES as u64, 1);
        assert!(views.touch(small).is_ok() && views.touch(large).is_err());

        tokio::time::advance(FROZEN_VIEW_IDLE_TIMEOUT).await;
        views.enforce_limits(bytes_max, |_| None);
        assert!(!views.is_in_use());
    }
}
