use quorate_api::types::NodeSpec;
use quorate_primitives::time::UnixTime;

use super::*;

/// Three nodes: node 1 leads slot 1, node 2 leads slot 2, and node 3 replicates both and has the given state.
fn topology(third: PeerState) -> Topology {
    let spec = |id: NodeId| NodeSpec {
        id,
        http: String::new(),
        peer: format!("h{id}:7170"),
        zone: String::new(),
        resp: None,
        resp_cluster: Some(format!("h{id}:7370")),
    };
    let range = |from, leader, replicas: &[NodeId]| ServedSlots {
        from,
        to: from,
        group: from.into(),
        leader: Some(leader),
        contact: Some(leader),
        replicas: replicas.to_vec(),
    };
    let sign = |state| PeerHealth { state, contact_ms: UnixTime::from_ms(77) };
    Topology {
        cluster_id: "test".to_owned(),
        epoch: 5,
        me: 1,
        nodes: (1..=3).map(|id| (id, spec(id))).collect(),
        slots: vec![range(1, 1, &[2, 3]), range(2, 2, &[1, 3])],
        health: BTreeMap::from([(2, sign(PeerState::Alive)), (3, sign(third))]),
    }
}

fn report(topology: &Topology) -> ClusterReport<'_> {
    ClusterReport { cluster: "c".to_owned(), topology }
}

#[test]
fn node_ids_are_unique_and_have_40_digits() {
    let topology = topology(PeerState::Alive);
    let id =
        |cluster: &str, node| ClusterReport { cluster: cluster.to_owned(), topology: &topology }.id(node);
    assert_eq!(id("a", 1).len(), 40);
    assert_eq!(id("a", 1), id("a", 1));
    let ids = BTreeSet::from([id("a", 1), id("a", 2), id("b", 1), id("b", 2)]);
    assert_eq!(ids.len(), 4);
}

#[test]
fn leaders_are_masters_and_other_voters_are_replicas() {
    let topology = topology(PeerState::Alive);
    let report = report(&topology);
    for range in &topology.slots {
        assert_eq!(report.replicas(range).collect::<Vec<_>>(), [3]);
    }
    assert_eq!([1, 2, 3].map(|node| report.master_of(node)), [None, None, Some(1)]);
    let first = report.id(1);
    let second = report.id(2);
    let third = report.id(3);
    let expected = format!(
        "{first} h1:7370@7170 myself,master - 0 0 5 connected 1\n\
         {second} h2:7370@7170 master - 0 77 5 connected 2\n\
         {third} h3:7370@7170 slave {first} 0 77 5 connected\n"
    );
    assert_eq!(report.nodes(), expected);
    let replicas = report.replicas_of(first.as_bytes());
    assert_eq!(replicas, Value::Array(vec![Value::Bulk(report.line(3).into())]));
    assert!(matches!(report.replicas_of(third.as_bytes()), Value::Error(_)));
    assert!(matches!(report.replicas_of(b"unknown"), Value::Error(_)));
}

#[test]
fn down_node_is_reported_as_failed_and_omitted_from_slots() {
    for (state, flags, health, ranges_with_it) in [
        (PeerState::Alive, "slave", "online", 2),
        (PeerState::Suspect, "slave,fail?", "online", 2),
        (PeerState::Down, "slave,fail", "fail", 0),
    ] {
        let topology = topology(state);
        let report = report(&topology);
        assert_eq!(report.line(3).split(' ').nth(2), Some(flags));
        assert_eq!(report.line(3).ends_with(" disconnected"), state != PeerState::Alive);
        let shards = format!("{:?}", report.shards());
        assert_eq!(shards.matches("b\"fail\"").count(), if health == "fail" { 2 } else { 0 }, "{shards}");
        let slots = format!("{:?}", report.slots());
        assert_eq!(slots.matches(&report.id(3)).count(), ranges_with_it, "{slots}");
    }
}

#[test]
fn slot_health_follows_leader_state() {
    let mut topology = topology(PeerState::Alive);
    for (state, reported_as) in
        [(PeerState::Alive, "ok"), (PeerState::Suspect, "pfail"), (PeerState::Down, "fail")]
    {
        topology.health.insert(2, PeerHealth { state, contact_ms: UnixTime::from_ms(77) });
        let info = report(&topology).info();
        let slots = |how: &str| info.contains(&format!("cluster_slots_{how}:{}", 1 + u32::from(how == "ok")));
        match reported_as {
            "ok" => assert!(slots("ok"), "{info}"),
            other => assert!(info.contains("cluster_slots_ok:1\r\n") && slots(other), "{info}"),
        }
    }
}

#[test]
fn replication_info_agrees_with_the_roles() {
    let info = |me, third| report(&Topology { me, ..topology(third) }).replication_info().join(" ");
    assert_eq!(
        info(1, PeerState::Alive),
        "role:master connected_slaves:1 slave0:ip=h3,port=7370,state=online"
    );
    assert_eq!(info(1, PeerState::Down), "role:master connected_slaves:0");
    assert_eq!(info(2, PeerState::Alive), "role:master connected_slaves:0");
    assert!(
        info(3, PeerState::Alive)
            .starts_with("role:slave master_host:h1 master_port:7370 master_link_status:up")
    );
}
