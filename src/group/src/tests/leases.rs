//! Tests that lease reads are never stale, across leader changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_primitives::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::{LeadershipProof, wire};

/// A key whose value only grows: no read may return less than what was acknowledged before it began.
#[derive(Debug, Default)]
struct Register {
    acknowledged: AtomicU64,
    served: AtomicU64,
}

impl Register {
    async fn grow(&self, rig: &TestGroup, nodes: &[NodeId]) {
        let next = self.acknowledged.load(Ordering::Acquire) + 1;
        rig.write(nodes, set("register", next)).await;
        self.acknowledged.store(next, Ordering::Release);
    }

    /// Reads at one node and checks the value. Returns whether the read succeeded.
    async fn check(&self, rig: &TestGroup, node: NodeId, lease: bool) -> bool {
        let floor = self.acknowledged.load(Ordering::Acquire);
        let Ok(lookups) = read(&rig.at(node), "register", lease).await else { return false };
        let found = value(&lookups).map_or(0, |text| text.parse().unwrap());
        assert!(
            found >= floor,
            "node {node} returned {found} after {floor} was acknowledged (lease: {lease})"
        );
        self.served.fetch_add(1, Ordering::Relaxed);
        true
    }
}

async fn keep_reading(register: Arc<Register>, rig: Arc<TestGroup>, node: NodeId, lease: bool) {
    loop {
        register.check(&rig, node, lease).await;
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lease_reads_are_never_stale_across_transfers() {
    const ROUNDS: usize = 8;
    let rig = Arc::new(TestGroup::three().await);
    let register = Arc::new(Register::default());
    register.grow(&rig, &VOTERS).await;
    let readers: Vec<_> = VOTERS
        .into_iter()
        .map(|node| tokio::spawn(keep_reading(register.clone(), rig.clone(), node, true)))
        .collect();
    for _ in 0..ROUNDS {
        let leader = rig.leader().await;
        let transferee = VOTERS[(leader as usize) % VOTERS.len()];
        // The transfer may fail if the leader was deposed in the meantime.
        let _ = rig.at(leader).members().transfer_to(transferee, Instant::now() + rig.lease()).await;
        register.grow(&rig, &rig.others(&[leader])).await;
    }
    assert!(register.served.load(Ordering::Relaxed) > 0);
    for reader in readers {
        assert!(!reader.is_finished(), "{:?}", reader.await);
        reader.abort();
    }
}

/// The transferee may become leader as soon as it receives the request, long before the old lease expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_revokes_its_lease_before_sending_a_transfer() {
    let rig = TestGroup::start(3, with_lease(5000)).await;
    let leader = rig.leader().await;
    let group = rig.at(leader);
    soon(group.leadership.established()).await.unwrap();

    // Each voter checks the leader's lease at the moment when the request arrives. It then drops the request,
    // so that no election can end the lease instead.
    let voters = rig.others(&[leader]);
    let (arrivals, mut arrived) = mpsc::channel(voters.len());
    for &voter in &voters {
        let (group, arrivals) = (group.clone(), arrivals.clone());
        rig.filter(voter).drop_if(move |seen| {
            let is_transfer = seen.service == wire::TRANSFER;
            if is_transfer {
                let _ = arrivals.try_send(group.reads.leads_by_lease());
            }
            is_transfer
        });
    }

    until("the lease holds", || group.reads.leads_by_lease()).await;
    group.leadership.raft.trigger().transfer_leader(voters[0]).await.unwrap();
    assert_eq!(soon(arrived.recv()).await, Some(false), "the lease was valid when the request arrived");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn partitioned_leader_serves_lease_reads_for_four_fifths_of_the_lease() {
    let rig = TestGroup::start(3, with_lease(1000)).await;
    let leader = rig.leader().await;
    let register = Register::default();
    register.grow(&rig, &VOTERS).await;
    let group = rig.at(leader);
    soon(group.reads().read_index(LeadershipProof::Lease)).await.unwrap();
    // An acknowledgement from the instant of the first lease request counts only if no time has passed, so
    // wait first. Then get a fresh acknowledgement just before the partition.
    pass(rig.lease() / 10).await;
    soon(crate::read::heartbeat_round(&group.leadership.raft, Duration::ZERO)).await.unwrap();
    rig.isolate(leader);
    let cut = Instant::now();
    let mut served = 0;
    while Instant::now() < cut + rig.lease() {
        let began = Instant::now();
        if register.check(&rig, leader, true).await {
            served += 1;
            assert!(began <= cut + rig.lease() * 4 / 5, "read {:?} after the cut", began - cut);
        }
        pass(Duration::from_millis(1)).await;
    }
    assert!(served > 0, "no lease read at all");
}

/// The case in which plain openraft serves a stale read: B needs a vote, A withholds it because of the
/// leader's lease, and A restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_lease_outlives_the_restart_of_a_voter_that_granted_it() {
    let mut rig = TestGroup::start(3, with_lease(800)).await;
    let leader = rig.leader().await;
    let [a, b] = rig.others(&[leader])[..] else { panic!("three nodes") };
    let register = Arc::new(Register::default());
    register.grow(&rig, &VOTERS).await;
    rig.cut(leader, b);
    pass(rig.lease()).await;

    // B is cut off from the leader, so this lease depends on A's promise alone.
    soon(rig.at(leader).reads().read_index(LeadershipProof::Lease)).await.unwrap();
    rig.cut(leader, a);
    rig.restart(a).await;
    let rig = Arc::new(rig);
    let reader = tokio::spawn(keep_reading(register.clone(), rig.clone(), leader, true));
    let elected = || rig.at(a).leads() || rig.at(b).leads();
    let ends = Instant::now() + LONG;
    while !elected() {
        assert!(Instant::now() < ends, "no leader was elected");
        rig.at(b).leadership.raft.trigger().elect(true).await.unwrap();
        pass(Duration::from_millis(20)).await;
    }
    register.grow(&rig, &[a, b]).await;
    pass(rig.lease()).await;
    assert!(!reader.is_finished(), "{:?}", reader.await);
    reader.abort();
}

/// In a rolling restart that raises the timeouts, the leader may be the only node that has the new ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_trusts_no_longer_lease_than_its_voters_have_promised() {
    const LEADER: NodeId = 1;

    // The leader's own lease is 20 s, of which reads use four fifths. Its voters promise only 1 s.
    let settings = |node| if node == LEADER { crate::settings(40, 10_000, 20_000) } else { with_lease(1000) };
    let rig = TestGroup::start_with(3, settings).await;
    assert_eq!(rig.leader().await, LEADER);

    let register = Register::default();
    register.grow(&rig, &[LEADER]).await;
    until("the leader has a lease", || rig.at(LEADER).reads().leads_by_lease()).await;

    rig.isolate(LEADER);
    register.grow(&rig, &rig.others(&[LEADER])).await;
    assert!(!rig.at(LEADER).reads().leads_by_lease(), "its own lease would last for 16 s");
}
