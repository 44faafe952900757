//! Tests of the cluster checks. Each breaks a healthy cluster in one way.

use quorate_api::health::HealthView;
use quorate_api::types::{
    BackupState, BackupStatus, FullQuotaView, LinkView, Mismatch, NodeSpec, ReplicaView, VersionHold,
};
use quorate_primitives::time::{GroupTime, UnixTime};

use super::*;

/// Returns a node that only just passes the checks: it uses 80% of its memory, and has as much free disk
/// space as it uses. Its clock is at 1,000,000 ms plus its id.
fn node(id: u64) -> NodeView {
    let http = format!("127.0.0.1:707{}", id - 1);
    let peer = format!("127.0.0.1:717{}", id - 1);
    let spec = NodeSpec { id, http, peer, zone: String::new(), resp: None, resp_cluster: None };
    NodeView {
        version: "0.1.0".into(),
        memory_bytes: Some(80),
        memory_max_bytes: Some(100),
        evicts: false,
        disk_bytes: Some(5 << 30),
        disk_free_bytes: Some(5 << 30),
        clock_ms: Some(UnixTime::from_ms(1_000_000 + id)),
        ..NodeView::from_spec(spec, NodeState::Active)
    }
}

fn group(id: u32) -> GroupView {
    let replica = |node| ReplicaView {
        node,
        matched: Some(90),
        lag: 10,
        healthy: true,
        caught_up: true,
        ..ReplicaView::default()
    };
    let slots = if id == 0 { 0 } else { u32::from(SLOTS) };
    let summary = GroupSummary {
        id,
        leader: Some(1),
        term: Some(1),
        voters: vec![1, 2, 3],
        learners: Vec::new(),
        slots,
        ..GroupSummary::default()
    };
    GroupView {
        summary,
        seen_by: 1,
        joint: Vec::new(),
        locks_wait_for: Vec::new(),
        log_first: None,
        log_last: Some(100),
        committed: Some(100),
        applied: Some(100),
        snapshot: None,
        log_bytes: Some(0),
        replicas: (1..=3).map(replica).collect(),
        time_ms: Some(GroupTime::ZERO),
        keys: Some(0),
        bytes: Some(0),
        digest: None,
    }
}

/// Returns the findings after `spoil` has modified a healthy cluster, whose health is then judged as a server
/// would.
fn findings_after(spoil: impl FnOnce(&mut ClusterView, &mut Vec<GroupView>)) -> Vec<Finding> {
    let mut groups = vec![group(0), group(1)];
    let mut cluster =
        ClusterView { replication_factor: 3, nodes: (1..=3).map(node).collect(), ..ClusterView::default() };
    spoil(&mut cluster, &mut groups);
    for view in &groups {
        let health = Some(GroupHealth::of(view, cluster.replication_factor, |_| ""));
        cluster.groups.push(GroupSummary { health, ..view.summary.clone() });
    }
    cluster.health = HealthView::of(&cluster);
    examine(&cluster, &groups, false)
}

/// Returns the check name and detail of each problem.
fn problems_after(spoil: impl FnOnce(&mut ClusterView, &mut Vec<GroupView>)) -> Vec<(&'static str, String)> {
    let findings = findings_after(spoil).into_iter().filter(|finding| !finding.ok);
    findings
        .map(|finding| {
            assert!(!finding.hint.is_empty(), "{finding:?} does not say what to do");
            (finding.check, finding.detail)
        })
        .collect()
}

#[track_caller]
fn assert_only(found: &[(&'static str, String)], check: &str, detail: &str) {
    assert!(found.len() == 1 && found[0].0 == check && found[0].1.contains(detail), "{found:?}");
}

#[test]
fn healthy_cluster_passes_every_check() {
    let findings = findings_after(|_, _| {});
    assert!(findings.iter().all(|finding| finding.ok), "{findings:?}");
    assert_eq!(findings.len(), 13);
}

#[test]
fn held_cluster_version_is_a_note_and_not_a_problem() {
    let findings = findings_after(|cluster, _| {
        cluster.cluster_version = Some(3);
        cluster
            .version_held_by
            .push(VersionHold { node: 2, reason: "its --cluster-version-max is 3".into() });
    });
    assert!(findings.iter().all(|finding| finding.ok), "{findings:?}");

    let notes = findings.iter().filter(|finding| finding.check == "versions").map(|finding| &finding.detail);
    assert_eq!(
        notes.collect::<Vec<_>>(),
        [
            "all nodes run 0.1.0, at cluster version 3",
            "node 2 holds back the cluster version: its --cluster-version-max is 3"
        ]
    );
}

#[test]
fn zone_with_a_majority_of_the_voters_is_a_problem() {
    let with_zones = |zones: [&str; 3]| {
        problems_after(|cluster, _| {
            for (node, zone) in cluster.nodes.iter_mut().zip(zones) {
                node.zone = zone.into();
            }
        })
    };
    assert_only(&with_zones(["a", "a", "b"]), "zones", "zone \"a\" has at least half");
    assert_eq!(with_zones(["a", "b", "c"]), []);

    // A cluster in a single zone does not expect to survive the loss of that zone.
    assert_eq!(with_zones(["a", "a", "a"]), []);
}

#[test]
fn lock_is_reported_with_the_group_that_it_waits_for() {
    let mut problems = problems_after(|_, groups| {
        groups.extend([group(2), group(3)]);
        groups[3].summary.leader = None;
        groups[1].locks_wait_for = vec![2, 3];
    });
    problems.retain(|(check, _)| *check == "locks");
    assert_only(&problems, "locks", "group 1 are locked by undecided transactions that wait for group 3");
}

#[test]
fn paused_rebalancing_is_a_problem_once_a_node_is_down() {
    for (state, ok) in [(NodeState::Active, true), (NodeState::Down, false)] {
        let findings = findings_after(|cluster, _| {
            cluster.rebalancing_paused = true;
            cluster.nodes[2].state = state;
        });
        assert_eq!(findings.iter().find(|finding| finding.check == "placement").unwrap().ok, ok);
    }
}

#[test]
fn failing_or_overdue_backup_is_a_problem() {
    let found = |state| problems_after(|c, _| c.backups = Some(BackupStatus { state, detail: "why".into() }));
    assert_only(&found(BackupState::Failing), "backups", "failing: why");
    assert_only(&found(BackupState::Overdue), "backups", "overdue: why");
    assert!(found(BackupState::Pending).is_empty() && found(BackupState::Ok).is_empty());
}

#[test]
fn each_problem_is_detected() {
    assert_only(&problems_after(|c, _| c.nodes[1].state = NodeState::Down), "nodes", "node 2 ");
    assert_only(&problems_after(|_, g| g[1].summary.leader = None), "leaders", "group 1 ");
    assert_only(&problems_after(|_, g| g[1].summary.slots = 5), "leaders", "5 of 16384");
    assert_only(&problems_after(|_, g| g[0].replicas[2].caught_up = false), "quorum", "group 0: 2 of 3");
    assert_only(&problems_after(|_, g| g[1].summary.voters.truncate(2)), "quorum", "group 1: 2 of 3");
    let mismatch = Mismatch { group: 1, index: 9, nodes: vec![2], slot_count: 1, slots: vec![77] };
    assert_only(
        &problems_after(|c, _| c.consistency.mismatches.push(mismatch)),
        "verify",
        "node 2: keys differ in slot 77",
    );
    assert_only(&problems_after(|c, _| c.nodes[0].disk_full = Some("7 bytes".into())), "disk", "7 bytes");
    assert_only(&problems_after(|c, _| c.nodes[0].disk_free_bytes = Some((5 << 30) - 1)), "disk", "node 1 ");
    assert_only(&problems_after(|c, _| c.nodes[2].memory_bytes = Some(81)), "memory", "node 3 ");
    let evicting = |used| {
        move |c: &mut ClusterView, _: &mut Vec<GroupView>| {
            (c.nodes[2].evicts, c.nodes[2].memory_bytes) = (true, Some(used));
        }
    };

    // A node that evicts keys may use 98% of its memory.
    assert_only(&problems_after(evicting(99)), "memory", "node 3 ");
    assert!(problems_after(evicting(97)).is_empty());
    for (namespace, expected) in
        [(None, "share of memory is full in groups [1, 2]"), (Some("jobs"), "namespace jobs")]
    {
        let full =
            |group| FullQuotaView { group, namespace: namespace.map(str::to_owned), evictable_percent: 3 };
        let problems = problems_after(|c, _| {
            (c.nodes[0].full_quotas, c.nodes[1].full_quotas) = (vec![full(2)], vec![full(1)])
        });
        assert_only(&problems, "eviction", expected);
    }

    let table_at = |percent| problems_after(|c, _| c.nodes[1].invalidations_used_percent = Some(percent));
    assert_only(&table_at(70), "purging", "invalidations on node 2 is 70% full");
    assert!(table_at(69).is_empty());

    assert_only(&problems_after(|c, _| c.nodes[2].repairing = vec![4]), "repair", "[4]");
    assert_only(&problems_after(|c, _| c.nodes[2].diverged = vec![1]), "repair", "groups [1] have lost");
    assert_only(
        &problems_after(|c, _| c.nodes[2].leaderless = vec![1, 7]),
        "leaders",
        "leaders of groups [1]",
    );
    for (round_trip_ms, relay, expected) in [
        (None, Some(2), "from node 3 to node 1 is broken; node 2 relays"),
        (None, None, "is broken; node 1 opens the connections"),
        (Some(600), None, "from node 3 to node 1 has a round trip of 600 ms"),
    ] {
        let link = LinkView { to: 1, round_trip_ms, is_narrow: false, relay, is_reachable: true };
        assert_only(&problems_after(|c, _| c.nodes[2].impaired_links = vec![link]), "links", expected);
    }
    assert_only(&problems_after(|c, _| c.nodes[2].version = "0.2.0".into()), "versions", "0.1.0 and 0.2.0");

    // The clocks may differ by 1000 ms.
    assert_only(
        &problems_after(|c, _| c.nodes[2].clock_ms = Some(UnixTime::from_ms(1_001_002))),
        "clocks",
        "1001 ms ahead of node 1",
    );
}

#[test]
fn expiring_certificate_is_reported() {
    let days = 86_400_000;
    let with = |ms: u64| {
        problems_after(|c, _| {
            for n in &mut c.nodes {
                n.certificate_expires_ms = Some(n.clock_ms.unwrap().plus_ms(ms));
            }
        })
    };

    // A certificate is reported once it has less than 14 days left.
    assert_eq!(with(14 * days), Vec::new());
    let found = with(14 * days - 1);
    assert_eq!(found.len(), 3);
    assert_eq!(found[1], ("tls", "the certificate of node 2 expires in 13 days".to_owned()));
    let past = problems_after(|c, _| c.nodes[0].certificate_expires_ms = Some(UnixTime::from_ms(5)));
    assert_only(&past, "tls", "the certificate of node 1 has expired");
}

#[test]
fn problem_with_tls_files_is_reported() {
    let found = problems_after(|c, _| c.nodes[1].certificate_problems = vec!["a reload was refused".into()]);
    assert_only(&found, "tls", "node 2: a reload was refused");
}

#[test]
fn down_node_is_reported_only_once() {
    let found = problems_after(|c, _| {
        let spec = |n: &NodeView| NodeSpec {
            id: n.id,
            http: n.http.clone(),
            peer: n.peer.clone(),
            zone: String::new(),
            resp: None,
            resp_cluster: None,
        };
        c.nodes[1] = NodeView::from_spec(spec(&c.nodes[1]), NodeState::Down);
    });
    assert_only(&found, "nodes", "node 2 ");
}

#[test]
fn memory_above_plan_is_reported() {
    // The groups are empty, so 3 GiB is far above the estimate of `quorate plan`, although it is below the
    // node's limit.
    let found = problems_after(|c, _| {
        c.nodes[1].memory_bytes = Some(3 << 30);
        c.nodes[1].memory_max_bytes = Some(64 << 30);
    });
    assert_only(&found, "plan", "node 2 uses 3.0G");
}

#[test]
fn single_voter_group_is_not_a_problem() {
    let found = problems_after(|c, g| {
        c.replication_factor = 1;
        g[1].summary.voters = vec![1];
        g[1].replicas.truncate(1);
    });
    assert_eq!(found, Vec::new());
}

#[test]
fn quorum_check_is_omitted_without_leader() {
    assert!(
        findings_after(|_, g| g[1].summary.leader = None).iter().all(|finding| finding.check != "quorum")
    );
}

#[test]
fn hints_never_need_a_missing_quorum_or_cost_one() {
    // Returns the hint of one check while `down` of the three nodes are down. Node 1 also has another
    // version and too little memory.
    let hint = |down: usize, check: &str| {
        let findings = findings_after(|c, groups| {
            c.nodes[0].version = "0.2.0".into();
            c.nodes[0].memory_bytes = Some(99);
            for at in 3 - down..3 {
                c.nodes[at].state = NodeState::Down;
                for group in groups.iter_mut() {
                    group.replicas[at].caught_up = false;
                }
            }
        });
        findings.into_iter().find(|finding| finding.check == check).unwrap().hint
    };
    assert!(hint(1, "nodes").contains("quorate node remove 3") && !hint(2, "nodes").contains("node remove"));
    assert!(hint(0, "versions").starts_with("finish") && hint(1, "versions").contains("ok-to-stop 1"));
    assert!(
        hint(1, "memory").starts_with("raise the limit")
            && hint(2, "memory").starts_with("first restore the quorum")
    );
    assert_eq!(hint(1, "quorum"), "do not stop nodes 1,2; start or replace node 3");
}

#[test]
fn merging_is_advised_only_for_surplus_automatic_groups() {
    // `groups` counts the data groups, and `adds_groups` says whether the cluster chooses their number
    // itself.
    let advice = |groups, nodes, adds_groups| {
        let findings = findings_after(|c, g| {
            (*g, c.nodes) = ((0..=groups).map(group).collect(), (1..=nodes).map(node).collect());
            c.adds_groups = adds_groups;
        });
        let mut passed = findings.iter().filter(|finding| finding.ok && finding.check == "groups");
        passed.find_map(|finding| Some(finding.detail.split_once("run: ")?.1.to_owned()))
    };
    assert_eq!(advice(3, 3, true).unwrap(), "quorate group merge");
    let removals = "quorate group remove 3 && quorate group remove 4 && quorate group auto";
    assert_eq!(advice(4, 6, true).unwrap(), removals);
    for (groups, nodes, adds_groups) in
        [(1, 3, true), (4, 4, true), (2, 5, true), (3, 3, false), (6, 6, false)]
    {
        assert_eq!(advice(groups, nodes, adds_groups), None, "{groups} groups on {nodes} nodes");
    }
}
