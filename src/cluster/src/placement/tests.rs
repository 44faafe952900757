//! Placement tests on small and random clusters.

use proptest::prelude::*;
use quorate_node::metadata::BootstrapPlan;
use quorate_node::metadata::testing::bootstrap;
use quorate_primitives::time::BootTime;

use super::*;
use crate::limits::JOIN_WINDOW_MS;

const REPLACE_AFTER_MS: u64 = 300_000;

fn zones_of(cluster: &Placement, nodes: impl Iterator<Item = NodeId>) -> usize {
    nodes.map(|node| &cluster.nodes[&node].zone).collect::<BTreeSet<_>>().len()
}

/// Returns a cluster whose nodes are in these zones, and whose groups have these voters. The first one leads.
fn placement(zones: &[&str], groups: &[&[NodeId]]) -> Placement {
    let node = |zone: &&str| PlacedNode { zone: (*zone).to_owned(), trust: NodeTrust::Stable };
    let group = |voters: &&[NodeId]| PlacedGroup {
        voters: voters.iter().copied().collect(),
        leader: voters.first().copied(),
        ..PlacedGroup::default()
    };
    Placement {
        replication_factor: 3,
        nodes: (1..).zip(zones.iter().map(node)).collect(),
        groups: (1..).zip(groups.iter().map(group)).collect(),
        sentinel_master: None,
    }
}

fn replicas(placement: &Placement, node: NodeId) -> usize {
    placement.groups.values().filter(|group| group.voters.contains(&node)).count()
}

/// Makes all moves and returns how many there were.
fn settle(placement: &mut Placement) -> usize {
    let mut count = 0;
    while let Some(next) = placement.replica_move() {
        let working = |placement: &Placement| {
            let voters = &placement.groups[&next.group].voters;
            voters.iter().filter(|&&node| !placement.trust(node).is_lost()).count()
        };
        let before = working(placement);
        let is_voter = placement.groups[&next.group].voters.contains(&next.node);
        assert_eq!(is_voter, next.kind == MoveKind::RemoveReplica, "{next:?}");
        placement.apply_move(&next);
        assert!(
            working(placement) >= before.min(placement.replication_factor),
            "a working replica is missed"
        );
        count += 1;
        assert!(count < 10_000, "the moves come to no end: {next:?}");
    }
    count
}

#[test]
fn lost_node_is_replaced_then_removed() {
    let mut cluster = placement(&["", "", "", ""], &[&[1, 2, 3]]);
    cluster.nodes.get_mut(&2).unwrap().trust = NodeTrust::Suspect;
    assert_eq!(cluster.replica_move(), None, "it may come back");
    cluster.nodes.get_mut(&2).unwrap().trust = NodeTrust::Lost;
    let added = cluster.replica_move().unwrap();
    assert_eq!((added.kind, added.node), (MoveKind::AddReplica, 4));
    assert_eq!(added.reason, "2 of the 3 replicas are on nodes that are not lost or draining");
    assert_eq!(settle(&mut cluster), 2);
    assert_eq!(cluster.groups[&1].voters, BTreeSet::from([1, 3, 4]));
}

#[test]
fn replaced_node_is_removed_before_its_successor_is_added() {
    let mut cluster = placement(&["", "", "", ""], &[&[1, 2, 3]]);
    cluster.nodes.get_mut(&2).unwrap().trust = NodeTrust::Replaced;
    let moves: Vec<_> = cluster.plan().into_iter().map(|next| (next.kind, next.node)).collect();
    assert_eq!(moves, [(MoveKind::RemoveReplica, 2), (MoveKind::AddReplica, 4)]);
}

#[test]
fn group_moves_when_all_its_nodes_are_drained() {
    let mut cluster = placement(&[""; 6], &[&[4, 5, 6]]);
    for node in cluster.nodes.values_mut().skip(3) {
        node.trust = NodeTrust::Lost;
    }
    settle(&mut cluster);
    assert_eq!(cluster.groups[&1].voters, BTreeSet::from([1, 2, 3]));
}

#[test]
fn stuck_group_does_not_block_others() {
    let mut cluster = placement(&[""; 5], &[&[1, 2, 3], &[2, 3, 4]]);
    cluster.nodes.get_mut(&2).unwrap().trust = NodeTrust::Lost;
    cluster.groups.get_mut(&1).unwrap().is_stuck = true;
    settle(&mut cluster);
    assert_eq!(cluster.groups[&1].voters, BTreeSet::from([1, 2, 3]));
    assert_eq!(cluster.groups[&2].voters, BTreeSet::from([3, 4, 5]));
}

#[test]
fn plan_is_complete_and_limited() {
    let mut cluster = placement(&[""; 4], &[&[1, 2, 3][..]; 4]);
    assert_eq!(cluster.repair(), None, "nothing is broken");
    let plan = cluster.clone().plan();
    for next in &plan {
        cluster.apply_move(next);
    }
    assert!((1..=4).all(|node| replicas(&cluster, node) == 3), "{plan:?}");
    assert_eq!(cluster.plan(), Vec::new());
    let long = placement(&[""; 6], &[&[1, 2, 3][..]; 100]).plan();
    assert_eq!(long.iter().filter(|next| next.kind != MoveKind::Lead).count(), PLANNED_MOVES_MAX);
}

#[test]
fn nothing_moves_without_a_free_node() {
    let mut cluster = placement(&["", "", ""], &[&[1, 2, 3], &[2, 3, 1]]);
    assert_eq!(cluster.replica_move(), None);
    cluster.nodes.get_mut(&1).unwrap().trust = NodeTrust::Lost;
    assert_eq!(cluster.replica_move(), None);
}

#[test]
fn full_node_gets_no_further_replica() {
    let groups = |count| placement(&["", "", ""], &vec![&[1, 2, 3][..]; count]);
    assert!(groups(REPLICAS_MAX - 1).node_for_new_group().is_some());
    assert_eq!(groups(REPLICAS_MAX).node_for_new_group(), None);
}

#[test]
fn replicas_spread_over_zones_and_nodes() {
    let groups: Vec<&[NodeId]> = vec![&[1, 2, 3]; 6];
    let mut cluster = placement(&["a", "a", "b", "b", "c", "c"], &groups);
    settle(&mut cluster);
    for group in cluster.groups.values() {
        assert_eq!(zones_of(&cluster, group.voters.iter().copied()), 3, "{group:?}");
    }
    assert!((1..=6).all(|node| replicas(&cluster, node) == 3), "{cluster:?}");
}

#[test]
fn five_replicas_in_three_zones_survive_the_loss_of_each() {
    let groups: Vec<&[NodeId]> = vec![&[1, 3, 5, 6, 7]; 7];
    let zones = ["a", "a", "b", "b", "c", "c", "c"];
    let mut cluster = Placement { replication_factor: 5, ..placement(&zones, &groups) };
    settle(&mut cluster);
    for group in cluster.groups.values() {
        // Two pairs of voters share a zone, so the voters are spread as 2, 2 and 1.
        assert_eq!(cluster.zone_sharing(group.voters.iter().copied()), 2, "{group:?}");
    }
}

#[test]
fn a_node_with_large_groups_has_fewer_of_them() {
    let groups: Vec<&[NodeId]> = vec![&[1, 2, 3]; 8];
    let mut cluster = placement(&["", "", "", "", "", ""], &groups);
    cluster.groups.get_mut(&1).unwrap().load.bytes = 64 << 30;
    settle(&mut cluster);
    let with_large = cluster.groups[&1].voters.clone();
    let counts = |large| {
        let nodes = cluster.nodes.keys().filter(|node| with_large.contains(node) == large);
        nodes.map(|&node| replicas(&cluster, node)).collect::<Vec<_>>()
    };
    // The large group weighs as much as nine, so the other seven go to the nodes that do not have it.
    assert_eq!((counts(true), counts(false)), (vec![1; 3], vec![7; 3]));
}

#[test]
fn leader_of_a_busy_group_leads_fewer_groups() {
    let mut cluster = placement(&["", "", ""], &[&[1, 2, 3][..]; 7]);
    cluster.groups.get_mut(&3).unwrap().load.operations = 10 * BUSY_OPERATIONS;
    for next in cluster.leader_moves() {
        cluster.groups.get_mut(&next.group).unwrap().leader = Some(next.node);
    }
    let led = [1, 2, 3].map(|node| {
        let groups = cluster.groups.iter().filter(|(_, group)| group.leader == Some(node));
        groups.map(|(&id, _)| id).collect::<Vec<_>>()
    });
    let alone = led.iter().find(|led| led.contains(&3)).unwrap();
    assert_eq!(alone.len(), 1, "{led:?}");
    assert_eq!(cluster.leader_moves(), Vec::new());
    // A load that changes a little moves nothing.
    cluster.groups.get_mut(&3).unwrap().load.operations = 8 * BUSY_OPERATIONS;
    assert_eq!(cluster.leader_moves(), Vec::new());
}

#[test]
fn leaders_spread_over_steady_nodes_and_stay_there() {
    let mut cluster = placement(&["", "", ""], &[&[1, 2, 3][..]; 7]);
    cluster.nodes.get_mut(&3).unwrap().trust = NodeTrust::Suspect;
    let to = |cluster: &Placement| cluster.leader_moves().iter().map(|next| next.node).collect::<Vec<_>>();

    // Node 1 leads all seven groups, and a suspect node gets none of them.
    assert_eq!(to(&cluster), [2, 2, 2]);
    cluster.nodes.get_mut(&3).unwrap().trust = NodeTrust::Stable;
    let moves = cluster.leader_moves();
    for next in &moves {
        cluster.groups.get_mut(&next.group).unwrap().leader = Some(next.node);
    }
    assert_eq!((moves.len(), cluster.leader_moves()), (4, Vec::new()));
}

#[test]
fn leaders_spread_between_nodes_that_share_no_group() {
    // Node 2 leads two groups and node 6 none. They share no group, so it takes two transfers, through a
    // third node, until each node leads one.
    let voters: [&[NodeId]; 6] = [&[4, 5, 6], &[1, 5, 6], &[2, 4, 5], &[3, 4, 6], &[1, 2, 3], &[1, 2, 3]];
    let mut cluster = placement(&[""; 6], &voters);
    for (group, node) in cluster.groups.values_mut().zip([5, 1, 2, 4, 2, 3]) {
        group.leader = Some(node);
    }
    let moves = cluster.leader_moves();
    for next in &moves {
        cluster.groups.get_mut(&next.group).unwrap().leader = Some(next.node);
    }
    let leaders: BTreeSet<_> = cluster.groups.values().map(|group| group.leader).collect();
    assert_eq!((moves.len(), leaders.len(), cluster.leader_moves()), (2, 6, Vec::new()));
}

#[test]
fn flapping_node_takes_longer_to_settle() {
    let minute = 60_000;
    let mut node = Uptime::new(true, BootTime::ZERO);
    let mut steady = Vec::new();
    let mut was_steady = false;
    for now_ms in (0..10 * minute).step_by(1000) {
        // The node is up and down for 8 s each. It must be up for 4 s to count as settled, but for 16 s or
        // more from its second failure on.
        node.record(now_ms / 8000 % 2 == 0, BootTime::from_ms(now_ms));
        let is_steady = node.is_settled(BootTime::from_ms(now_ms));
        steady.extend((is_steady && !was_steady).then_some(now_ms));
        was_steady = is_steady;
    }
    assert_eq!(steady.len(), 2, "at the start, and once after its first fall: {steady:?}");
    node.record(false, BootTime::from_ms(10 * minute));
    assert!(
        !node.is_lost(BootTime::from_ms(14 * minute), 5 * minute)
            && node.is_lost(BootTime::from_ms(15 * minute), 5 * minute)
    );
}

proptest! {
    #[test]
    fn moves_terminate_with_full_replication_and_balance(
        zones in prop::collection::vec(0..3_u8, 4..9),
        lost in 1..9_u64,
        groups in prop::collection::vec(prop::collection::btree_set(1..5_u64, 2..5), 1..12),
        sizes in prop_oneof![Just(vec![0; 12]), prop::collection::vec(0..8_u64 << 30, 12)],
    ) {
        let zones: Vec<String> = zones.iter().map(|zone| format!("zone {zone}")).collect();
        let groups: Vec<Vec<NodeId>> = groups.into_iter().map(|group| group.into_iter().collect()).collect();
        let mut cluster = placement(
            &zones.iter().map(String::as_str).collect::<Vec<_>>(),
            &groups.iter().map(Vec::as_slice).collect::<Vec<_>>(),
        );
        let loads = cluster.groups.values_mut().zip(&sizes);
        let are_empty = sizes.iter().all(|&bytes| bytes == 0);
        for (group, &bytes) in loads { group.load.bytes = bytes; }
        if let Some(node) = cluster.nodes.get_mut(&lost) {
            node.trust = NodeTrust::Lost;
        }
        settle(&mut cluster);
        let working: Vec<NodeId> = cluster.nodes.keys().copied().filter(|&node| cluster.is_stable(node)).collect();
        let all_zones = zones_of(&cluster, working.iter().copied()).min(3);
        for group in cluster.groups.values() {
            prop_assert!(group.voters.len() == 3 && group.voters.iter().all(|&node| cluster.is_stable(node)));
            prop_assert_eq!(zones_of(&cluster, group.voters.iter().copied()), all_zones);
        }
        if all_zones == 1 && are_empty {
            let counts = || working.iter().map(|&node| replicas(&cluster, node));
            prop_assert!(counts().max().unwrap() - counts().min().unwrap() <= 1);
        }
    }
}

#[test]
fn manually_placed_group_only_has_its_lost_voters_replaced() {
    for voters in [&[1, 2][..], &[1, 2, 3], &[1, 2, 3, 4, 5]] {
        // The groups share one zone and leave node 6 empty, which automatic placement would correct.
        let mut cluster = placement(&["a", "a", "a", "a", "a", "b"], &[voters; 3]);
        for group in cluster.groups.values_mut() {
            group.manual_voters = Some(voters.len());
        }
        assert_eq!(cluster.replica_move(), None, "{voters:?}");
        cluster.nodes.get_mut(&2).unwrap().trust = NodeTrust::Lost;

        // Each of the three groups adds one replica and removes one.
        assert_eq!(settle(&mut cluster), 6);
        let expected: BTreeSet<NodeId> =
            voters.iter().map(|&node| if node == 2 { 6 } else { node }).collect();
        assert!(cluster.groups.values().all(|group| group.voters == expected), "{cluster:?}");
    }
}

#[test]
fn voter_of_an_interrupted_manual_addition_stays() {
    let mut cluster = placement(&[""; 5], &[&[1, 2, 3, 4]]);
    cluster.groups.get_mut(&1).unwrap().manual_voters = Some(3);
    assert_eq!(cluster.replica_move(), None);
}

#[test]
fn groups_follow_a_changed_replication_factor() {
    let mut cluster = placement(&[""; 5], &[&[1, 2, 3], &[2, 3, 4], &[3, 4, 5]]);
    for factor in [5, 1, 3] {
        cluster.replication_factor = factor;
        settle(&mut cluster);
        assert!(cluster.groups.values().all(|group| group.voters.len() == factor), "{cluster:?}");
    }
}

/// Returns a new cluster with the default number of groups.
fn bootstrapped(zones: &[&str], replication_factor: usize) -> Placement {
    let groups = groups_for(zones.len(), replication_factor) as u32;
    let plan = BootstrapPlan { replication_factor, ..bootstrap(zones.len() as u64, groups) };
    let voters = plan.placement();
    let data: Vec<&[NodeId]> = (1..=groups).map(|group| voters[&group].as_slice()).collect();
    Placement { replication_factor, ..placement(zones, &data) }
}

fn join(cluster: &mut Placement, node: NodeId, zone: &str) {
    cluster.nodes.insert(node, PlacedNode { zone: zone.to_owned(), trust: NodeTrust::Stable });
}

/// Adds groups as the rebalancer does, until there are enough for all nodes.
fn add_groups(cluster: &mut Placement) {
    while cluster.groups.len() < groups_for(cluster.nodes.len(), cluster.replication_factor) {
        let leader = cluster.node_for_new_group();
        let group = PlacedGroup { voters: leader.into_iter().collect(), leader, ..PlacedGroup::default() };
        let id = cluster.groups.len() as GroupId + 1;
        cluster.groups.insert(id, group);
        while let Some(next) = cluster.repair() {
            cluster.apply_move(&next);
        }
    }
}

#[track_caller]
fn assert_equal_shares(cluster: &Placement) {
    let counts: BTreeSet<usize> = cluster.nodes.keys().map(|&node| replicas(cluster, node)).collect();
    assert_eq!(counts.len(), 1, "{cluster:?}");
}

#[test]
fn cluster_has_no_more_groups_than_balance_needs() {
    assert_eq!([1, 2, 3, 4, 5, 6, 7, 9, 12].map(|nodes| groups_for(nodes, 3)), [1, 1, 1, 4, 5, 2, 7, 3, 4]);
    assert_eq!([4, 5, 6, 10].map(|nodes| groups_for(nodes, 5)), [1, 1, 6, 2]);
    assert_eq!([groups_for(6, 4), groups_for(4, 1)], [3, 4]);
}

#[test]
fn new_cluster_has_equal_shares_and_distinct_leaders() {
    for factor in 1..=5 {
        for nodes in 1..=15 {
            let cluster = bootstrapped(&vec![""; nodes], factor);
            assert_equal_shares(&cluster);
            let leaders: BTreeSet<_> = cluster.groups.values().map(|group| group.leader).collect();
            assert_eq!(leaders.len(), cluster.groups.len(), "{cluster:?}");
            assert_eq!(cluster.plan(), Vec::new());
        }
    }
}

#[test]
fn new_cluster_has_equal_shares_after_spreading_over_zones() {
    for zones in ["a b c a b c", "a a b b c c", "a a a b b b c c c"] {
        let mut cluster = bootstrapped(&zones.split(' ').collect::<Vec<_>>(), 3);
        settle(&mut cluster);
        assert_equal_shares(&cluster);
        assert!(cluster.groups.values().all(|group| zones_of(&cluster, group.voters.iter().copied()) == 3));
    }
}

#[test]
fn nodes_that_join_together_are_one_step() {
    // The cluster was sized for three nodes, and `steady_ms` have passed since the last one joined. The
    // result is the new size, or `None` while the rebalancer still waits.
    let grown = |nodes: usize, steady_ms| {
        placement(&vec![""; nodes], &[&[1, 2, 3]]).grown_nodes(3, steady_ms, REPLACE_AFTER_MS)
    };
    let after = |steady_ms| [3, 4, 5, 6].map(|nodes| grown(nodes, steady_ms));

    // A multiple of the replication factor counts at once. A single further node waits longest, because it
    // may be replacing another.
    assert_eq!(after(JOIN_WINDOW_MS - 1), [None, None, None, Some(6)]);
    assert_eq!(after(JOIN_WINDOW_MS), [None, None, Some(5), Some(6)]);
    assert_eq!(after(REPLACE_AFTER_MS), [None, Some(4), Some(5), Some(6)]);
}

#[test]
fn going_from_six_to_seven_to_six_nodes_adds_no_groups() {
    let mut cluster = bootstrapped(&[""; 6], 3);
    join(&mut cluster, 7, "");
    assert_eq!(cluster.grown_nodes(6, REPLACE_AFTER_MS - 1, REPLACE_AFTER_MS), None);
    assert_eq!(cluster.grown_nodes(6, REPLACE_AFTER_MS, REPLACE_AFTER_MS), Some(7), "if no node leaves");
    for trust in [NodeTrust::Suspect, NodeTrust::Lost] {
        cluster.nodes.get_mut(&1).unwrap().trust = trust;
        settle(&mut cluster);
        assert_eq!(cluster.grown_nodes(6, u64::MAX, REPLACE_AFTER_MS), None, "{trust:?}");
    }
    cluster.nodes.remove(&1);
    assert_eq!(cluster.grown_nodes(6, u64::MAX, REPLACE_AFTER_MS), None);
    assert_equal_shares(&cluster);
}

#[test]
fn going_from_six_to_five_to_six_nodes_adds_no_groups() {
    let mut cluster = bootstrapped(&[""; 6], 3);
    cluster.nodes.remove(&1);
    settle(&mut cluster);
    assert_eq!(cluster.grown_nodes(6, u64::MAX, REPLACE_AFTER_MS), None);
    join(&mut cluster, 7, "");
    settle(&mut cluster);
    assert_eq!(cluster.grown_nodes(6, u64::MAX, REPLACE_AFTER_MS), None);
    assert_equal_shares(&cluster);
}

#[test]
fn placement_is_not_healed_while_a_group_lacks_a_voter_or_is_stuck() {
    let mut cluster = placement(&[""; 6], &[&[1, 2]]);
    assert!(!cluster.is_healed());
    settle(&mut cluster);
    assert!(cluster.is_healed());
    cluster.groups.get_mut(&1).unwrap().is_stuck = true;
    assert!(!cluster.is_healed());
}

#[test]
fn grown_cluster_has_equal_numbers_of_replicas() {
    for factor in [3, 5] {
        for nodes in factor..=12 {
            let mut cluster = bootstrapped(&vec![""; factor], factor);
            for node in factor + 1..=nodes {
                join(&mut cluster, node as NodeId, "");
            }
            add_groups(&mut cluster);
            assert_eq!(cluster.replica_move(), None);
            assert_equal_shares(&cluster);
        }
    }
}

#[test]
fn growing_by_one_node_in_each_zone_moves_no_replica() {
    let zones = ["a", "b", "c"];
    let mut cluster = bootstrapped(&zones, 3);
    for first in [4, 7] {
        for (node, zone) in (first..).zip(zones) {
            join(&mut cluster, node, zone);
        }
        add_groups(&mut cluster);
        assert_eq!(cluster.replica_move(), None);
        assert_equal_shares(&cluster);
    }
}

#[test]
fn sentinel_master_leads_the_only_group() {
    let transferees = |groups: &[&[NodeId]], master: NodeId, trust: NodeTrust| {
        let mut cluster = Placement { sentinel_master: Some(master), ..placement(&[""; 4], groups) };
        cluster.nodes.get_mut(&master).unwrap().trust = trust;
        cluster.leader_moves().iter().map(|next| next.node).collect::<Vec<_>>()
    };
    assert_eq!(transferees(&[&[1, 2, 3]], 3, NodeTrust::Stable), [3]);
    assert!(transferees(&[&[1, 2, 3]], 1, NodeTrust::Stable).is_empty(), "it leads already");
    assert!(transferees(&[&[1, 2, 3]], 3, NodeTrust::Suspect).is_empty());
    assert!(transferees(&[&[1, 2, 3]], 4, NodeTrust::Stable).is_empty(), "it has no replica");
    assert!(transferees(&[&[1, 2, 3], &[2, 3, 1]], 3, NodeTrust::Stable).is_empty());
}
