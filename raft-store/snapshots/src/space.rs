//! Knows whether there is room to write, and why not.
//!
//! There are three kinds of lack of room:
//! - A foreseen one: the system reports too little free space. It ends when there is enough.
//! - One that was met: a write failed although the system reported enough space, because of a quota or
//!   another writer. It ends when a write works or more space becomes free. Until then, attempts are allowed
//!   less and less often.
//! - A lasting one: it ends with the process.

use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

use crate::Result;
use crate::error::SnapshotError;
use quorate_base::limits::SNAPSHOT_ROOM_KEPT_BYTES;

/// After many attempts, one in this many is allowed.
const ATTEMPTS_APART_MAX: u32 = 64;

#[derive(Debug, Clone)]
enum Lack {
    Foreseen { needed: u64, why: String },
    Met { free: Option<u64>, attempts: u32, why: String },
    Lasting { why: String },
}

/// The room on the store's disk. The argument `free` is always the free space that the system reports now, if
/// it reports any.
#[derive(Debug, Default)]
pub(crate) struct Room {
    lack: Mutex<Option<Lack>>,
    /// The number of successive attempts that seemed too large.
    too_large: AtomicU32,
}

/// Returns the space that has to be free before `bytes` are written. The databases store values in slots of
/// fixed sizes, which takes up to half as much again.
pub(crate) fn with_reserve(bytes: u64) -> u64 {
    (bytes / 2).saturating_mul(3).saturating_add(SNAPSHOT_ROOM_KEPT_BYTES)
}

impl Room {
    /// Fails unless there is room for `bytes`, with some to spare. This is for writes that are not necessary:
    /// a lack of room is not recorded.
    pub(crate) fn fits(&self, free: Option<u64>, bytes: u64) -> Result<()> {
        if let Some(Lack::Lasting { why }) = &*self.lack.lock() {
            return Err(SnapshotError::Full(why.clone()));
        }
        let needed = with_reserve(bytes);
        match free {
            Some(free) if free < needed => {
                Err(SnapshotError::Full(format!("{free} bytes are left where {needed} are needed")))
            }
            _ => Ok(()),
        }
    }

    /// Checks the room like [`Self::fits`], for data that is about to be written. A lack of room is recorded,
    /// so all users of the disk see it.
    pub(crate) fn ensure(&self, free: Option<u64>, bytes: u64) -> Result<()> {
        self.fits(free, bytes).inspect_err(|error| {
            let (needed, mut lack) = (with_reserve(bytes), self.lack.lock());
            if matches!(*lack, None | Some(Lack::Foreseen { .. })) {
                *lack = Some(Lack::Foreseen { needed, why: error.to_string() });
            }
        })
    }

    /// Records that a write failed because the disk is full.
    pub(crate) fn met(&self, free: Option<u64>, why: &str) {
        let mut lack = self.lack.lock();
        let attempts = match *lack {
            Some(Lack::Lasting { .. }) => return,
            Some(Lack::Met { attempts, .. }) => attempts,
            _ => 0,
        };
        *lack = Some(Lack::Met { free, attempts, why: why.to_owned() });
    }

    /// Ends all writes until the process ends.
    pub(crate) fn rest(&self, why: &str) {
        *self.lack.lock() = Some(Lack::Lasting { why: why.to_owned() });
    }

    /// Records that a write was made durable.
    pub(crate) fn wrote(&self) {
        self.lack.lock().take_if(|lack| !matches!(lack, Lack::Lasting { .. }));
    }

    /// Returns why there is no room, or `None` if there is.
    pub(crate) fn full(&self, free: Option<u64>) -> Option<String> {
        let mut lack = self.lack.lock();
        let over = match &*lack {
            None | Some(Lack::Lasting { .. }) => false,
            Some(Lack::Foreseen { needed, .. }) => free.is_none_or(|free| free >= *needed),
            Some(Lack::Met { free: then, .. }) => free
                .zip(*then)
                .is_some_and(|(now, then)| now >= then.saturating_add(SNAPSHOT_ROOM_KEPT_BYTES)),
        };
        if over {
            *lack = None;
        }
        lack.as_ref().map(|lack| match lack {
            Lack::Foreseen { why, .. } | Lack::Met { why, .. } | Lack::Lasting { why } => why.clone(),
        })
    }

    /// Returns whether an attempt to write about `bytes` makes sense now. If they seem too many, the disk
    /// does not count as full, because the estimate may be wrong. One such attempt in `ATTEMPTS_APART_MAX` is
    /// allowed.
    pub(crate) fn admits(&self, free: Option<u64>, bytes: u64) -> bool {
        if self.ensure(free, 0).is_err() {
            return false;
        }
        let met = self.full(free).is_some();
        match &mut *self.lack.lock() {
            Some(Lack::Met { attempts, .. }) if met => {
                *attempts = attempts.saturating_add(1);
                return attempts.is_power_of_two() || attempts.is_multiple_of(ATTEMPTS_APART_MAX);
            }
            _ => {}
        }
        if self.fits(free, bytes).is_ok() {
            self.too_large.store(0, Ordering::Relaxed);
            return true;
        }
        let before = self.too_large.fetch_add(1, Ordering::Relaxed);
        before.wrapping_add(1).is_multiple_of(ATTEMPTS_APART_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT: u64 = SNAPSHOT_ROOM_KEPT_BYTES;

    #[test]
    fn a_foreseen_lack_ends_with_the_space() {
        let room = Room::default();
        assert!(room.ensure(Some(KEPT + 14), 10).is_err());
        assert!(room.full(Some(KEPT + 14)).is_some());
        assert_eq!(room.full(Some(KEPT + 15)), None);
        assert!(room.ensure(Some(KEPT + 15), 10).is_ok());
    }

    #[test]
    fn what_seems_too_large_is_put_off_and_no_full_disk() {
        let (room, free) = (Room::default(), Some(KEPT + 14));
        let through: Vec<u32> = (1..=200).filter(|_| room.admits(free, 10)).collect();
        assert_eq!(through, [64, 128, 192]);
        assert!(room.fits(free, 10).is_err());
        assert_eq!(room.full(free), None);
        assert!(room.admits(Some(KEPT + 15), 10));
        assert!(!room.admits(Some(KEPT - 1), 0));
        assert!(room.full(Some(KEPT - 1)).is_some(), "the reserve itself is touched");
    }

    #[test]
    fn a_lack_that_was_met_lets_fewer_and_fewer_attempts_through() {
        let (room, free) = (Room::default(), Some(1 << 40));
        room.met(free, "quota");
        let through: Vec<u32> = (1..=200).filter(|_| room.admits(free, 1)).collect();
        assert_eq!(through, [1, 2, 4, 8, 16, 32, 64, 128, 192]);
        room.met(free, "quota");
        assert!(!room.admits(free, 1), "another failure does not begin the count again");
        assert_eq!(room.full(free).as_deref(), Some("quota"));
        assert_eq!(room.full(Some((1 << 40) + KEPT)), None);
        room.met(free, "quota");
        room.wrote();
        assert!(room.admits(free, 1));
    }

    #[test]
    fn a_lasting_lack_does_not_end() {
        let room = Room::default();
        room.rest("given up too often");
        room.wrote();
        room.met(None, "quota");
        assert_eq!(room.full(Some(u64::MAX)).as_deref(), Some("given up too often"));
        assert!(!room.admits(Some(u64::MAX), 0) && room.ensure(None, 0).is_err());
    }

    #[test]
    fn nothing_is_foreseen_where_the_system_does_not_say() {
        let room = Room::default();
        assert!(room.admits(None, u64::MAX));
        room.met(None, "full");
        assert!(room.full(None).is_some());
        room.wrote();
        assert_eq!(room.full(None), None);
    }
}
