use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use openraft::vote::RaftLeaderId as _;
use quorate_primitives::version::ClusterVersion;
use quorate_transport::peer::{Net, Transport, TransportConfig};
use quorate_wal::{LogEntry, WalOptions};
use raft_store::Leaderships;
use raft_store::types::LeaderId;
use tempfile::TempDir;
use tokio::sync::Semaphore;

use super::*;
use crate::{SnapshotThrottle, settings};

const GROUP: GroupId = 3;
const NODE: u64 = 1;
const PEER: u64 = 2;

fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId::new(term, NODE), index }
}

/// A replica's disk whose log lost everything up to entry 2 of term 1.
struct Disk {
    deps: GroupDeps,
    _dir: TempDir,
}

impl Disk {
    /// With entries from 3 on, one of each of these terms, and a vote in `voted`.
    async fn with(terms: &[u64], voted: u64) -> Self {
        let dir = quorate_test_dir::tempdir().unwrap();
        let listen = (Ipv4Addr::LOCALHOST, 0).into();
        let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
        let deps = GroupDeps {
            cluster_version: crate::KnownVersion::new(ClusterVersion::NEWEST),
            node: NODE,
            transport: Transport::bind(TransportConfig {
                node: NODE,
                listen,
                net: Net::Tcp,
                heartbeat: quorate_transport::limits::HEARTBEAT_DEFAULT,
            })
            .await
            .unwrap(),
            log: SharedLog::open(&dir.path().join("log"), options).unwrap(),
            snapshots: SnapshotStore::open(dir.path().join("snapshots")).unwrap(),
            loads: Arc::default(),
            install_permit: Arc::new(Semaphore::new(1)),
            raft: settings(50, 250, 500).into(),
            lease_terms: crate::LeaseTerms::unchanged(std::time::Duration::from_millis(500)),
            snapshot_throttle: Arc::new(SnapshotThrottle::new(u64::MAX)),
            appends: Arc::default(),
            roles: tokio::sync::watch::Sender::default(),
            key_events: Arc::default(),
            read_rounds: Arc::default(),
            key_stats: Arc::default(),
            plan: Default::default(),
            copy_gate: Arc::default(),
            changes: Arc::default(),
            manual_repairs: Arc::default(),
        };
        let terms = [1, 1, 1].iter().chain(terms);
        let entries = (0..).zip(terms).map(|(index, &term)| LogEntry {
            id: raft_store::entry_id(&id(term, index)),
            kind: 0,
            payload: Bytes::new(),
        });
        deps.log.append(GROUP, entries.collect(), Box::new(|_| ())).await.unwrap();
        deps.log.purge(GROUP, raft_store::entry_id(&id(1, 2))).await.unwrap();
        let mut vote = Vec::new();
        messages::put_vote(&mut vote, &Vote { leader_id: LeaderId::new(voted, NODE), committed: false });
        deps.log.save_vote(GROUP, vote.into()).await.unwrap();
        Self { deps, _dir: dir }
    }

    fn need(&self) -> NeedsSnapshot {
        let error = check_snapshot_covers_purge(GROUP, &self.deps.log, &self.deps.snapshots).unwrap_err();
        error.downcast().unwrap()
    }

    /// Installs a peer's snapshot that covers everything up to `last`.
    async fn adopt(&self, last: LogId) -> anyhow::Result<()> {
        let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
        let repair = Repair { deps: self.deps.clone(), need: self.need(), from: PEER };
        let offer = Offer {
            sender: PEER,
            sequence: 1,
            chunks: 1,
            bytes: 7,
            meta: meta.clone(),
            leaderships: Leaderships::default(),
        };
        repair.accept(&offer).await?;
        assert!(
            repair.accept(&Offer { sender: PEER + 1, ..offer }).await.is_err(),
            "the offer of another node must be rejected"
        );
        let mut writer = self.deps.snapshots.begin(GROUP)?;
        writer.put(b"a chunk")?;
        repair
            .adopt(writer.finish(raft_store::stored_meta(&meta, &Leaderships::default()))?, &meta)
            .await
            .map(drop)
    }

    /// Last entry purged, and every entry left, each by term and index.
    fn log(&self) -> ((u64, u64), Vec<(u64, u64)>) {
        let purged = self.deps.log.bounds(GROUP).unwrap().purged.unwrap();
        let left = self.deps.log.read(GROUP, 0, u64::MAX, u64::MAX).unwrap();
        ((purged.term, purged.index), left.iter().map(|entry| (entry.id.term, entry.id.index)).collect())
    }

    fn vote(&self) -> (u64, bool) {
        let stored = self.deps.log.vote(GROUP).unwrap().unwrap();
        let vote = messages::vote(&mut Decoder::new(stored)).unwrap();
        (vote.leader_id.term, vote.committed)
    }
}

#[tokio::test]
async fn keeps_the_vote_and_entries_after_the_snapshot() {
    let disk = Disk::with(&[1, 1, 2, 2], 9).await;
    disk.adopt(id(1, 4)).await.unwrap();
    assert_eq!(disk.log(), ((1, 4), vec![(2, 5), (2, 6)]));
    assert_eq!(disk.vote(), (9, false));
    assert!(check_snapshot_covers_purge(GROUP, &disk.deps.log, &disk.deps.snapshots).is_ok());
}

#[tokio::test]
async fn snapshot_at_the_purge_point_leaves_the_log_unchanged() {
    let disk = Disk::with(&[1, 1], 1).await;
    disk.adopt(id(1, 2)).await.unwrap();
    assert_eq!(disk.log(), ((1, 2), vec![(1, 3), (1, 4)]));
}

#[tokio::test]
async fn snapshot_ahead_of_the_log_replaces_it() {
    let disk = Disk::with(&[1, 1], 1).await;
    disk.adopt(id(4, 90)).await.unwrap();
    assert_eq!(disk.log(), ((4, 90), vec![]));
    assert_eq!(disk.vote(), (4, true), "the leadership of term 4 was won");
}

/// Entry 5 was committed in term 4, so the local entry 5 and its successors never were.
#[tokio::test]
async fn contradicting_tail_is_dropped() {
    let disk = Disk::with(&[1, 3, 3, 3], 3).await;
    disk.adopt(id(4, 5)).await.unwrap();
    assert_eq!(disk.log(), ((4, 5), vec![]));
}

/// Terms never decrease along a log, so entries of term 7 cannot precede a committed entry of term 5.
#[tokio::test]
async fn tail_of_a_newer_term_is_dropped_before_the_snapshot_commits() {
    let disk = Disk::with(&[1, 7, 7], 7).await;
    recovery::truncate_conflicting(&disk.deps.log, GROUP, &id(5, 90)).await.unwrap();
    assert_eq!(disk.log(), ((1, 2), vec![(1, 3)]));
    disk.adopt(id(5, 90)).await.unwrap();
    assert_eq!((disk.log(), disk.vote()), (((5, 90), vec![]), (7, false)));
}

#[tokio::test]
async fn snapshot_before_the_purge_point_is_rejected() {
    let disk = Disk::with(&[1, 1], 1).await;
    let before = disk.log();
    assert!(disk.adopt(id(1, 1)).await.is_err(), "entry 2 would be nowhere");
    assert_eq!((disk.log(), disk.vote()), (before, (1, false)));
    assert_eq!(disk.need().at_least, 2, "and it still needs one");
}
