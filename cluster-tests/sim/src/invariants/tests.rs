//! Tests that each invariant detects a violation.

use quorate_state::map::SlotSet;

use super::*;

fn by(term: u64, node: u64) -> Leadership {
    Leadership { term, node }
}

fn id(term: u64, node: u64, index: u64) -> LogId {
    LogId { by: by(term, node), index }
}

fn slots(slots: &[u16]) -> SlotSet {
    let mut set = SlotSet::none();
    for &slot in slots {
        set.insert(slot);
    }
    set
}

/// A follower on node 1 with three entries of node 2's leadership, all applied.
fn replica() -> Replica {
    Replica {
        node: 1,
        process: 1,
        closings: 0,
        group: 1,
        vote: (by(1, 2), true),
        log_failed: false,
        stored_vote: Some((by(1, 2), true)),
        leads: false,
        purged: None,
        last: Some(id(1, 2, 3)),
        new_entries: vec![id(1, 2, 1), id(1, 2, 2), id(1, 2, 3)],
        before_new: None,
        committed: Some(id(1, 2, 3)),
        applied: Some(id(1, 2, 3)),
        snapshot: None,
        members: Members { at: Some(id(1, 2, 1)), voters: vec![[1, 2, 3].into()] },
        time_ms: 1000,
        version: 5,
        digest: Some(7),
        slots: slots(&[1, 2]),
    }
}

/// The same replica as a leader.
fn leader() -> Replica {
    let vote = (by(1, 1), true);
    Replica { leads: true, vote, stored_vote: Some(vote), ..replica() }
}

/// The name of the invariant that the last observation violates, if any.
fn violated(seen: &[Replica]) -> Option<&'static str> {
    let mut invariants = Invariants::default();
    let (last, before) = seen.split_last().expect("there is at least one observation");
    for replica in before.iter() {
        invariants.observe(replica).expect("earlier observations are valid");
    }
    let seen = invariants.observe(last).and_then(|()| invariants.compare());
    seen.err().map(|(name, _)| name)
}

#[test]
fn valid_replicas_violate_nothing() {
    let other = Replica { node: 3, ..replica() };
    let later = Replica {
        last: Some(id(1, 2, 4)),
        new_entries: vec![id(1, 2, 4)],
        before_new: Some(id(1, 2, 3)),
        ..replica()
    };
    assert_eq!(violated(&[replica(), other, later]), None);
}

#[test]
fn election_safety_rejects_invalid_leaders() {
    let again = Replica { process: 2, ..leader() };
    assert_eq!(violated(&[leader(), again]), Some("election-safety"));
    assert_eq!(violated(&[Replica { vote: (by(1, 2), true), ..leader() }]), Some("election-safety"));
    assert_eq!(violated(&[Replica { vote: (by(1, 1), false), ..leader() }]), Some("election-safety"));
}

#[test]
fn leader_must_not_delete_or_overwrite_entries() {
    let shorter = Replica { last: Some(id(1, 2, 2)), new_entries: vec![], ..leader() };
    assert_eq!(violated(&[leader(), shorter.clone()]), Some("leader-append-only"));
    let deposed = Replica { stored_vote: Some((by(2, 3), false)), ..shorter };
    assert_eq!(violated(&[leader(), deposed]), None);
    let other = Replica { new_entries: vec![id(1, 1, 3)], ..leader() };
    assert_eq!(violated(&[leader(), other]), Some("leader-append-only"));
}

#[test]
fn log_matching_rejects_divergence_and_gaps() {
    let other =
        Replica { node: 3, new_entries: vec![id(0, 3, 2), id(1, 2, 3)], committed: None, ..replica() };
    assert_eq!(violated(&[replica(), other]), Some("log-matching"));
    let gap = Replica { new_entries: vec![id(1, 2, 1), id(1, 2, 3)], ..replica() };
    assert_eq!(violated(&[gap]), Some("log-matching"));
}

#[test]
fn new_leader_must_have_committed_entries() {
    let next = Replica {
        node: 3,
        leads: true,
        vote: (by(2, 3), true),
        last: Some(id(1, 2, 2)),
        new_entries: vec![],
        committed: None,
        applied: None,
        ..replica()
    };
    assert_eq!(violated(&[replica(), next]), Some("leader-completeness"));
}

#[test]
fn applied_entries_must_agree_and_not_regress() {
    let other = Replica { node: 3, applied: Some(id(1, 3, 3)), new_entries: vec![], ..replica() };
    assert_eq!(violated(&[replica(), other]), Some("state-machine-safety"));
    let back = Replica { applied: Some(id(1, 2, 2)), new_entries: vec![], ..replica() };
    assert_eq!(violated(&[replica(), back.clone()]), Some("state-machine-safety"));
    assert_eq!(
        violated(&[replica(), Replica { closings: 1, ..back }]),
        None,
        "it left the group and was added again"
    );
}

#[test]
fn digests_must_match_at_equal_log_ids() {
    assert_eq!(violated(&[replica(), Replica { node: 3, digest: Some(8), ..replica() }]), Some("same-state"));
}

#[test]
fn stored_vote_must_not_regress() {
    // By default, this observation is of a restarted process. A reported vote may lag behind the disk, but
    // not behind the vote that its process started with.
    let vote = |stored_vote, used| Replica { stored_vote, vote: used, process: 2, ..replica() };
    let old = (by(1, 2), true);
    let new = (by(2, 3), false);
    let newer = Replica { process: 1, ..vote(Some(new), new) };
    assert_eq!(violated(&[newer.clone(), vote(Some(old), new)]), Some("votes-kept"));
    assert_eq!(violated(&[newer.clone(), vote(Some(new), old)]), Some("votes-kept"));
    assert_eq!(violated(&[newer.clone(), vote(None, new)]), Some("votes-kept"));
    assert_eq!(violated(&[replica(), newer.clone()]), None);
    let lags = Replica { process: 1, ..vote(Some(new), old) };
    assert_eq!(violated(&[newer.clone(), lags]), None);
    assert_eq!(violated(&[newer, Replica { log_failed: true, ..vote(None, new) }]), None);
}

#[test]
fn time_and_versions_must_agree_and_not_regress() {
    let entry = |index, time_ms, version| Replica {
        node: index,
        applied: Some(id(1, 2, index)),
        time_ms,
        version,
        digest: None,
        ..replica()
    };
    assert_eq!(violated(&[entry(3, 1000, 5), entry(4, 999, 5)]), Some("time-and-versions"));
    assert_eq!(violated(&[entry(4, 1000, 5), entry(3, 1000, 6)]), Some("time-and-versions"));
    let same = Replica { node: 2, ..entry(3, 1001, 5) };
    assert_eq!(violated(&[entry(3, 1000, 5), same]), Some("time-and-versions"));
}

#[test]
fn purge_must_not_pass_the_snapshot() {
    let purged = |snapshot| Replica { purged: Some(id(1, 2, 2)), snapshot, ..replica() };
    assert_eq!(violated(&[purged(None)]), Some("snapshot-covers-purge"));
    assert_eq!(violated(&[purged(Some(id(1, 2, 1)))]), Some("snapshot-covers-purge"));
    assert_eq!(violated(&[purged(Some(id(1, 2, 2)))]), None);
}

#[test]
fn membership_change_requires_joint_consensus() {
    let members = Members { at: Some(id(1, 1, 3)), voters: vec![[3, 4, 5].into()] };
    let change = Replica { members, new_entries: Vec::new(), ..leader() };
    assert_eq!(violated(&[leader(), change]), Some("joint-members"));
}

#[test]
fn slot_must_not_have_two_owners() {
    let other = Replica { group: 2, slots: slots(&[2, 3]), ..replica() };
    assert_eq!(violated(&[replica(), other]), Some("slot-owner"));
}

#[test]
fn membership_entry_must_match_across_logs() {
    let at = Some(id(1, 2, 3));
    let joint = Members { at, voters: vec![[1, 2, 3].into(), [1, 2].into()] };
    let one = Replica { node: 2, members: joint, ..replica() };
    let other = Replica { members: Members { at, voters: vec![[1, 2].into()] }, ..replica() };
    assert_eq!(violated(&[one, other]), Some("same-members"));
}
