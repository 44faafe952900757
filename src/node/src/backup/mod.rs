//! Backups: all keys of the cluster as they were at one moment, as a stream.
//!
//! 1. **Cut.** Each group's leader keeps its map as it is: a cheap copy, since maps are copy-on-write. New transactions over several
//!    groups wait for that moment.
//! 2. **Look again.** If a transaction over several groups took effect since a group was cut, or slots moved, the cuts may show a part
//!    of it. Then they are dropped, and taken again. Nothing else is needed for the cut to be whole: the pause only makes it likely.
//! 3. **Read.** The pages come in order of slot, from one group after the other.

pub mod repository;
pub(crate) mod import;
mod checkpoint;
mod schedule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use quorate_state::backup::{BackupFrame, BackupPage, BackupWriter};
use quorate_state::map::Position;
use quorate_base::slot::{SLOTS, Slot};
use quorate_base::{GroupId, NodeId};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::rpc;
use crate::rpc::Ask;
use crate::storage::random_id;
use crate::backup::repository::{BackupEnd, BackupHead, SavedNamespace, SavedSlots};
use quorate_util::clock::wall_ms;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{Proof, ReadIndexError};
use quorate_group::replication::wire;
use quorate_common::limits::{ASK_TIMEOUT, BACKUP_PAGE_TIMEOUT, BACKUP_PAGES_AHEAD, BACKUP_YIELDED_SHARE, ROUTE_PAUSE, TXNS_PAUSE_MAX, TXNS_PAUSE_MIN};
use quorate_util::random;
use quorate_net::transport::{CallError, Lane};

pub(crate) use checkpoint::{CutView, Cuts, put_page, wanted};
use checkpoint::{WantedPage, page, put_wanted};

/// While a page is read, a node without clients writes at most so many entries to its log.
const ENTRIES_FEW: u64 = 2;

/// A cut of the whole cluster. Dropping it lets the nodes forget it.
struct ClusterCut {
    id: u64,
    cluster: Arc<Cluster>,
    groups: BTreeMap<GroupId, CutView>,
}

/// The frames of a backup.
#[derive(Debug)]
pub struct BackupStream {
    writer: BackupWriter,
    /// The first frame, until it is returned.
    head: Option<Bytes>,
    pages: Option<mpsc::Receiver<Result<BackupPage>>>,
    keys: u64,
}

impl BackupStream {
    /// Returns the next frame, or `None` after the last one. If something fails, the last frame says what.
    pub async fn next(&mut self) -> Option<Bytes> {
        if let Some(head) = self.head.take() {
            return Some(self.writer.frame(&BackupFrame::Head(head)));
        }
        let frame = match self.pages.as_mut()?.recv().await {
            Some(Ok(page)) => {
                self.keys += page.keys;
                BackupFrame::Page(page.records)
            }
            Some(Err(error)) => {
                self.pages = None;
                BackupFrame::Failure(json(&error))
            }
            None => {
                self.pages = None;
                BackupFrame::End(json(&BackupEnd { keys: self.keys }))
            }
        };
        Some(self.writer.frame(&frame))
    }
}

impl Cluster {
    /// Begins a backup. With the head of a whole one, it holds only what differs from that.
    ///
    /// # Errors
    /// If a group has no leader, or if the other backup is of another cluster.
    pub(crate) async fn backup(
        self: &Arc<Self>,
        since: Option<BackupHead>,
        deadline: Instant,
    ) -> Result<BackupStream> {
        let doc = self.requests.member_doc().map_err(Error::without_outcome)?;
        if let Some(since) = &since {
            check_base(since, &doc.cluster_id)?;
        }
        let known = since.as_ref().map_or(&[][..], |since| &since.versions);
        let cut = self.cut(known, deadline).await?;
        let named = doc.namespaces.iter().map(|(name, id)| (*id, name.clone()));
        let numbered = doc.settings.keys().map(|id| (*id, id.to_string()));
        let namespaces = numbered.chain(named).map(|(id, name)| {
            (id, SavedNamespace { name, settings: doc.settings.get(&id).cloned().unwrap_or_default() })
        });
        let head = BackupHead {
            id: random_id(),
            cluster_id: doc.cluster_id.clone(),
            taken_ms: wall_ms(),
            based_on: since.map(|since| since.id),
            namespaces: namespaces.collect(),
            versions: cut
                .spans()
                .into_iter()
                .map(|(first, last, group)| SavedSlots { first, last, version: group.version })
                .collect(),
        };
        let (pages, receiver) = mpsc::channel(BACKUP_PAGES_AHEAD);
        tokio::spawn(async move { cut.read(&pages).await });
        let (writer, head) = (BackupWriter::default(), Some(json(&head)));
        Ok(BackupStream { writer, head, pages: Some(receiver), keys: 0 })
    }
}

fn check_base(since: &BackupHead, cluster_id: &str) -> Result<()> {
    let refused = |detail: &str| Err(Error::of_read(ErrorKind::Conflict, detail));
    if since.versions.iter().any(|slots| slots.first.max(slots.last) >= SLOTS) {
        return Err(Error::of_read(ErrorKind::BadRequest, format!("slots go from 0 to {}", SLOTS - 1)));
    }
    if since.based_on.is_some() {
        return refused("only a whole backup can be the base of another one");
    }
    if since.cluster_id != cluster_id {
        return refused(
            "that backup is of another cluster, so it says nothing about this one; take a whole one",
        );
    }
    Ok(())
}

impl Cluster {
    /// Cuts all groups so that no transaction is in one and not in another.
    async fn cut(self: &Arc<Self>, known: &[SavedSlots], deadline: Instant) -> Result<ClusterCut> {
        let mut pause = TXNS_PAUSE_MIN;
        loop {
            self.pause_txns(pause).await;
            let cut = self.try_cut(known, deadline).await?;
            if cut.is_whole().await? {
                return Ok(cut);
            }
            if Instant::now() + ROUTE_PAUSE >= deadline {
                let detail =
                    "transactions over several groups, or slots on their way, were never at rest; try again";
                return Err(Error::of_read(ErrorKind::Timeout, detail));
            }
            pause = (pause * 2).min(TXNS_PAUSE_MAX);
            sleep(ROUTE_PAUSE).await;
        }
    }

    /// Lets new transactions over several groups wait on all nodes. One that does not hear of it goes on.
    async fn pause_txns(self: &Arc<Self>, pause: Duration) {
        let ask = Ask::PauseTxns { ms: pause.as_millis() as u64 };
        let nodes: Vec<NodeId> = self.doc().iter().flat_map(|doc| doc.nodes.keys().copied()).collect();
        let asked = nodes.into_iter().map(|node| self.ask::<()>(node, &ask, pause));
        drop(join_all(asked).await);
    }

    async fn try_cut(self: &Arc<Self>, known: &[SavedSlots], deadline: Instant) -> Result<ClusterCut> {
        let doc = self.requests.member_doc().map_err(Error::without_outcome)?;
        let mut cut = ClusterCut { id: random::bits64(), cluster: self.clone(), groups: BTreeMap::new() };
        let asked = doc.groups.keys().map(async |&group| {
            let ask = Ask::Cut { group, id: cut.id, known: known.to_vec() };
            Ok::<_, Error>((group, self.ask_leader(group, &ask, deadline).await?))
        });
        cut.groups = try_join_all(asked).await.map_err(Error::without_outcome)?.into_iter().collect();
        Ok(cut)
    }

    /// Keeps the map of a group that this node leads.
    pub(crate) async fn cut_here(
        &self,
        group: GroupId,
        id: u64,
        known: Vec<SavedSlots>,
    ) -> Result<CutView> {
        let replica = self.storage.replica(group)?;
        replica.confirm(Proof::Quorum).await.map_err(|error| not_led(group, error))?;
        let map = replica.map().read().still();
        // The next backup relies on the versions in this one, so no power loss may take them back. Otherwise nothing is
        // written, so that a cluster with full disks can be backed up.
        if self.doc().is_none_or(|doc| doc.defers_syncs()) {
            replica.tick().await.map_err(|error| not_led(group, error))?;
        }
        let view = CutView { node: self.id, slots: map.owned().1.spans(), version: map.version() };
        self.storage.cuts.keep((id, group), (map, replica.hot_keys()), known)?;
        Ok(view)
    }

    /// Returns whether a group that this node leads is still as it was at that version, as far as others have a part in it.
    pub(crate) async fn is_alone_since(&self, group: GroupId, version: u64) -> Result<bool> {
        let replica = self.storage.replica(group)?;
        replica.confirm(Proof::Quorum).await.map_err(|error| not_led(group, error))?;
        let map = replica.map().read();
        Ok(!map.awaits_decisions() && map.parted() <= version)
    }
}

fn not_led(group: GroupId, error: ReadIndexError) -> Error {
    let hint = if let ReadIndexError::NotLeader(hint) = error { hint } else { None };
    Error { leader: hint, ..Error::not_applied(ErrorKind::NoLeader, error.to_string()) }.group(group)
}

impl ClusterCut {
    /// Returns the slots of all groups in order.
    fn spans(&self) -> Vec<(Slot, Slot, &CutView)> {
        let of = |group: &'_ CutView| group.slots.clone();
        let spans = self
            .groups
            .values()
            .flat_map(|group| of(group).into_iter().map(move |(first, last)| (first, last, group)));
        let mut spans: Vec<_> = spans.collect();
        spans.sort_by_key(|(first, ..)| *first);
        spans
    }

    /// Returns whether each slot is in one group, and no transaction is in some of its groups only.
    async fn is_whole(&self) -> Result<bool> {
        let mut next = 0;
        for (first, last, _) in self.spans() {
            if first != next {
                return Ok(false);
            }
            next = last + 1;
        }
        let deadline = Instant::now() + ASK_TIMEOUT;
        let asked = self.groups.iter().map(async |(&group, cut)| {
            let ask = Ask::AloneSince { group, version: cut.version };
            self.cluster.ask_leader::<bool>(group, &ask, deadline).await
        });
        let alone = try_join_all(asked).await.map_err(Error::without_outcome)?;
        Ok(next == SLOTS && alone.into_iter().all(|is_alone| is_alone))
    }

    /// Sends all pages in order of slot.
    async fn read(self, pages: &mpsc::Sender<Result<BackupPage>>) {
        for (first, last, group) in self.spans() {
            let number =
                self.groups.iter().find(|(_, other)| std::ptr::eq(*other, group)).map_or(0, |(id, _)| *id);
            let mut from = Some(Position::start_of(first));
            while let Some(start) = from {
                let wanted = WantedPage { cut: (self.id, number), from: start, last };
                let (began, before) = (Instant::now(), self.cluster.requests.entries_written());
                let page = self.cluster.cut_page(group.node, wanted).await;
                from = page.as_ref().ok().and_then(|page| page.next);
                if pages.send(page).await.is_err() {
                    return;
                }
                // Clients come first.
                if self.cluster.requests.entries_written() > before + ENTRIES_FEW {
                    sleep(began.elapsed() * BACKUP_YIELDED_SHARE).await;
                }
            }
        }
    }
}

impl Drop for ClusterCut {
    fn drop(&mut self) {
        let (cluster, id) = (self.cluster.clone(), self.id);
        let nodes: std::collections::BTreeSet<NodeId> =
            self.groups.values().map(|group| group.node).collect();
        tokio::spawn(async move {
            let ask = Ask::ForgetCut { id };
            // Otherwise they forget it after a while.
            join_all(nodes.into_iter().map(|node| cluster.ask::<()>(node, &ask, ASK_TIMEOUT))).await;
        });
    }
}

impl Cluster {
    /// Reads a page of a cut from the node that keeps it.
    async fn cut_page(&self, node: NodeId, wanted: WantedPage) -> Result<BackupPage> {
        if self.is_draining() {
            return Err(Error::of_read(ErrorKind::NotReady, "the node is stopping"));
        }
        if node == self.id {
            return self.storage.cuts.page(wanted).await;
        }
        let body = wire::encode(|out| put_wanted(out, wanted));
        let answer = self.transport.call(node, Lane::Bulk, rpc::CUT_PAGE, body, BACKUP_PAGE_TIMEOUT).await;
        let lost = |error: CallError| Error::of_read(ErrorKind::NoLeader, format!("node {node}: {error}"));
        let answer = rpc::forwarded(answer.map_err(lost)?, page);
        match answer.map_err(|error| Error::of_read(ErrorKind::Internal, error.to_string()))? {
            Ok(page) => Ok(page),
            Err(rpc::Declined::Error(error)) => Err(error),
            Err(rpc::Declined::NotLeader(_)) => Err(Error::of_read(ErrorKind::Internal, "no page")),
        }
    }
}

fn json(value: &impl Serialize) -> Bytes {
    rpc::json(value)
}
