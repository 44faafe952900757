//! Tests that delayed append responses do not confirm a deposed leader.
//!
//! This happens to a process that was paused during an election: responses wait in its sockets, and it sends
//! new requests before it reads them.

use std::time::Duration;

use futures_util::poll;
use openraft::raft::linearizable_read::LinearizerOption;
use quorate_primitives::NodeId;

use super::harness::*;
use super::helpers::*;
use crate::Group;

/// Attempts per test, because the delayed appends may time out on a busy machine.
const TRIES: usize = 5;
/// Long enough for the leader to send its requests, and for an unexpected result to arrive.
const WHILE: Duration = Duration::from_millis(150);

/// Both followers have stored an entry without the old leader knowing, have elected a new leader, and have
/// written.
struct Deposed {
    rig: TestGroup,
    old: NodeId,
    others: Vec<NodeId>,
    /// The old leader's last entry.
    last: u64,
}

impl Deposed {
    async fn leader() -> Self {
        let rig = TestGroup::three().await;
        rig.write(&VOTERS, set("key", "old")).await;
        rig.converged(&VOTERS).await;
        let old = rig.leader().await;
        let others = rig.others(&[old]);
        // Delayed responses hold up the heartbeats, so a follower may request its vote at any time from here.
        rig.filter(old).drop_if(|_| true);
        for &other in others.iter() {
            rig.filter(other).delay_responses(Some(old));
        }
        let leader = rig.at(old);
        tokio::spawn(async move { propose(&leader, set("last", "stored")).await });
        until("the followers have the entry", || rig.nodes_with_key("last").len() == VOTERS.len()).await;
        let last = rig.at(old).status().metrics().last_log_index.unwrap();
        for &other in others.iter() {
            rig.filter(other).drop_if(move |seen| seen.from == old);
        }
        rig.write(&others, set("key", "new")).await;
        Self { rig, old, others, last }
    }

    fn group(&self) -> std::sync::Arc<Group> {
        self.rig.at(self.old)
    }

    /// Delivers the delayed responses to the old leader one by one. Returns whether they arrived before their
    /// timeout.
    async fn deliver_responses(&self) -> bool {
        for &other in &self.others {
            self.rig.filter(other).delay_responses(None);
            pass(WHILE).await;
        }
        self.group().leadership.progress.index() >= Some(self.last)
    }
}

/// The first late response commits the entry, so the leader sends the commit index to the other follower,
/// whose late response must not count for that request.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn late_responses_do_not_confirm_a_later_read() {
    for _ in 0..TRIES {
        let deposed = Deposed::leader().await;
        let group = deposed.group();
        assert!(group.leads(), "it must not know that it is deposed");
        let quorum_read = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(LONG);
        let mut reading = Box::pin(group.leadership.raft.get_read_linearizer(quorum_read));
        assert!(poll!(&mut reading).is_pending());
        // openraft handles messages in order, so the read has started when this returns.
        group.leadership.raft.with_raft_state(|_| ()).await.unwrap();

        // The attempt proves something only if the old leader has accepted the late responses.
        let counts = deposed.deliver_responses().await;
        assert!(
            poll!(&mut reading).is_pending(),
            "no follower has confirmed the leader since the read started"
        );
        for lease in [true, false] {
            let result = read(&group, "key", lease).await;
            assert!(result.is_err(), "lease {lease}: {result:?}");
        }
        if counts {
            return;
        }
    }
    panic!("the machine is too busy: appends ran out of time in every try");
}
