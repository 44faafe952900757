//! Groups as they were at one moment, for backups that read them page by page. A page is read from the node that led the group at that
//! moment, whoever leads it now.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::GroupId;
use quorate_state::backup::BackupPage;
use quorate_base::blocking;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u32, put_u64, put_varint};
use quorate_state::map::{Position, SlotSpan, TtlMap};
use quorate_base::slot::Slot;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::backup::repository::SavedSlots;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::HotKeys;
use quorate_common::limits::{BACKUPS_AT_ONCE_MAX, CUT_KEPT};

/// The number of a backup, and one of its groups.
pub(crate) type CutName = (u64, GroupId);

/// A group at one moment.
#[derive(Debug)]
struct GroupCut {
    map: TtlMap,
    /// The keys that were read lately, if that is known.
    hot: Option<HotKeys>,
    /// The versions up to which another backup has the entries, by slots.
    known: Vec<SavedSlots>,
    used: Mutex<Instant>,
}

/// What is to be known of a group's cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CutView {
    /// The node that keeps it.
    pub(crate) node: quorate_base::NodeId,
    pub(crate) slots: Vec<SlotSpan>,
    pub(crate) version: u64,
}

/// The request for a page: where it begins, and the last slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WantedPage {
    pub(crate) cut: CutName,
    pub(crate) from: Position,
    pub(crate) last: Slot,
}

/// The cuts that this node keeps.
#[derive(Debug, Default)]
pub(crate) struct Cuts(Mutex<BTreeMap<CutName, Arc<GroupCut>>>);

impl Cuts {
    /// Keeps a map until [`Self::forget`], or until nobody has read it for [`CUT_KEPT`].
    pub(crate) fn keep(
        self: &Arc<Self>,
        name: CutName,
        (map, hot): (TtlMap, Option<HotKeys>),
        known: Vec<SavedSlots>,
    ) -> Result<()> {
        let cut = Arc::new(GroupCut { map, hot, known, used: Mutex::new(Instant::now()) });
        let (cuts, unread) = (Arc::downgrade(self), Arc::downgrade(&cut));
        {
            let mut cuts = self.0.lock();
            let others = cuts.keys().filter(|(id, group)| *group == name.1 && *id != name.0).count();
            if others >= BACKUPS_AT_ONCE_MAX {
                let detail = format!("{BACKUPS_AT_ONCE_MAX} backups are under way; try again later");
                return Err(Error::of_read(ErrorKind::OperationRunning, detail));
            }
            cuts.insert(name, cut);
        }
        tokio::spawn(async move {
            while let Some(until) = unread.upgrade().map(|cut| *cut.used.lock() + CUT_KEPT) {
                if until <= Instant::now() {
                    break;
                }
                sleep_until(until).await;
            }
            if let Some(cuts) = cuts.upgrade() {
                blocking::free(cuts.0.lock().remove(&name));
            }
        });
        Ok(())
    }

    /// Forgets all groups of a backup.
    pub(crate) fn forget(&self, id: u64) {
        let mut cuts = self.0.lock();
        let mut gone = cuts.split_off(&(id, 0));
        cuts.append(&mut gone.split_off(&(id, GroupId::MAX)));
        blocking::free(gone);
    }

    /// Returns a page.
    pub(crate) async fn page(
        &self,
        WantedPage { cut, from, last }: WantedPage,
    ) -> Result<BackupPage> {
        let kept = self.0.lock().get(&cut).cloned();
        let gone = || Error::of_read(ErrorKind::Timeout, "the backup was not read on in time; take it again");
        let kept = kept.ok_or_else(gone)?;
        *kept.used.lock() = Instant::now();
        let page = move || {
            let is_hot = |position| kept.hot.as_ref().is_some_and(|hot| hot.has(position));
            BackupPage::of(&kept.map, from, last, |slot| kept.known_in(slot), is_hot)
        };
        let page = blocking::run(page).await;
        page.map_err(|error| Error::of_read(ErrorKind::Internal, error.to_string()))
    }
}

impl GroupCut {
    /// Returns the version up to which another backup has the entries of a slot, or 0.
    fn known_in(&self, slot: Slot) -> u64 {
        let at = self.known.partition_point(|slots| slots.last < slot);
        self.known.get(at).filter(|slots| slots.first <= slot).map_or(0, |slots| slots.version)
    }
}

/// Appends a request for a page.
pub(crate) fn put_wanted(out: &mut Vec<u8>, wanted: WantedPage) {
    put_u64(out, wanted.cut.0);
    put_u32(out, wanted.cut.1);
    put_u64(out, wanted.from.to_number());
    put_varint(out, wanted.last.into());
}

/// Reads what [`put_wanted`] wrote.
pub(crate) fn wanted(input: &mut Decoder) -> Result<WantedPage, DecodeError> {
    let cut = (input.u64()?, input.u32()?);
    let from = Position::from_number(input.u64()?).ok_or(DecodeError::Invalid("position"))?;
    let last = input.varint()?.try_into().map_err(|_| DecodeError::Invalid("slot"))?;
    Ok(WantedPage { cut, from, last })
}

/// Appends a page.
pub(crate) fn put_page(out: &mut Vec<u8>, page: &BackupPage) {
    put_option(out, page.next.map(Position::to_number), put_u64);
    put_varint(out, page.keys);
    put_bytes(out, &page.records);
}

/// Reads what [`put_page`] wrote.
pub(crate) fn page(input: &mut Decoder) -> Result<BackupPage, DecodeError> {
    let next =
        input.option(|input| Position::from_number(input.u64()?).ok_or(DecodeError::Invalid("position")))?;
    Ok(BackupPage { next, keys: input.varint()?, records: input.bytes()? })
}
