//! Snapshot garbage collection: removes obsolete volumes and compacts those that are mostly garbage.

use std::sync::Arc;

use quorate_base::limits::{SNAPSHOT_DISK_FACTOR_MAX, SNAPSHOT_DISK_SLACK_BYTES};

use crate::{CurrentSnapshot, Result, SnapshotStore, StoreShared, StoreState};

impl StoreState {
    /// Returns the groups' current snapshot records that are stored in `volume`.
    fn current_in(&self, volume: u64) -> impl Iterator<Item = &CurrentSnapshot> {
        self.current.values().filter(move |current| current.volume == volume)
    }

    /// Returns whether a volume is still needed. That includes one that records the removal of a group's
    /// snapshot, because another volume may still contain the old snapshot.
    fn needs(&self, volume: u64) -> bool {
        self.current_in(volume).next().is_some()
    }

    fn live_bytes(&self, volume: u64) -> u64 {
        self.current_in(volume).filter_map(|current| Some(current.record.as_ref()?.bytes)).sum()
    }
}

impl StoreShared {
    /// Removes the volumes that contain nothing current and have no readers or writers.
    pub(crate) fn remove_unneeded(&self) -> Result<()> {
        loop {
            let unneeded = {
                let mut state = self.state.lock();
                if state.common.as_ref().is_some_and(|common| !common.has_capacity()) {
                    state.common = None;
                }
                let idle = state.volumes.iter().filter(|(_, volume)| Arc::strong_count(volume) == 1);
                idle.map(|(&number, _)| number).find(|&number| !state.needs(number))
            };
            let Some(number) = unneeded else { return self.close_idle() };
            let volume = self.state.lock().volumes.get(&number).cloned();
            // The volume stays in the list until its files are removed, so that the next sweep can try again
            // after a failure.
            volume.map_or(Ok(()), |volume| volume.remove())?;
            self.state.lock().volumes.remove(&number);
        }
    }

    fn close_idle(&self) -> Result<()> {
        let volumes: Vec<_> = self.state.lock().volumes.values().cloned().collect();
        // An idle volume has exactly two references: the store's and the one in `volumes`.
        volumes
            .iter()
            .filter(|volume| Arc::strong_count(volume) == 2)
            .try_for_each(|volume| volume.close_if_flushed())
    }

    /// Returns the volume with the most garbage, if the store uses too much space in total.
    fn most_wasteful(&self) -> Result<Option<u64>> {
        let (volumes, live): (Vec<u64>, u64) = {
            let state = self.state.lock();
            let idle = state.volumes.iter().filter(|(_, volume)| Arc::strong_count(volume) == 1);
            (
                idle.map(|(&number, _)| number).collect(),
                state.volumes.keys().map(|&n| state.live_bytes(n)).sum(),
            )
        };
        let limit = live.saturating_mul(SNAPSHOT_DISK_FACTOR_MAX).saturating_add(SNAPSHOT_DISK_SLACK_BYTES);
        if self.disk.bytes(None)? <= limit {
            return Ok(None);
        }
        let waste = |number: u64| {
            let live = self.state.lock().live_bytes(number);
            let waste = self.disk.bytes(Some(number)).unwrap_or(0).saturating_sub(live);
            // Compact a volume only if it contains more garbage than live data.
            (waste > live).then_some((waste, number))
        };
        Ok(volumes.into_iter().filter_map(waste).max().map(|(_, number)| number))
    }
}

impl SnapshotStore {
    pub(crate) fn compact_most_wasteful(&self) -> Result<()> {
        self.0.most_wasteful()?.map_or(Ok(()), |volume| self.compact_volume(volume))
    }

    fn compact_volume(&self, number: u64) -> Result<()> {
        let (groups, live) = {
            let state = self.0.state.lock();
            let here = state.current.iter().filter(|(_, current)| current.volume == number);
            (here.map(|(&group, _)| group).collect::<Vec<_>>(), state.live_bytes(number))
        };
        if self.0.disk.free_space.fits(self.0.disk.backend.free(), live).is_err() {
            return Ok(());
        }
        tracing::info!(volume = number, live, "compacting a snapshot volume to free disk space");
        for group in groups {
            let Some(old) = self.current(group) else {
                self.0.change(group, None, None)?;
                continue;
            };
            let mut writer = self.writer(group);
            for index in 0..old.chunks() {
                writer.put_raw(&old.read_raw(index)?)?;
            }
            self.0.commit(&writer.finish(old.metadata().clone())?)?;
        }
        Ok(())
    }
}

#[cfg(any(test, feature = "simulation"))]
impl SnapshotStore {
    /// Compacts every volume that has no readers or writers.
    pub fn rewrite(&self) -> Result<()> {
        let _changing = self.0.change_lock.lock();
        let volumes = self.0.state.lock().volumes.clone();
        let idle = volumes.into_iter().filter(|(_, volume)| Arc::strong_count(volume) == 2);
        idle.map(|(number, _)| number)
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|volume| self.compact_volume(volume))?;
        self.0.remove_unneeded()
    }
}
