use super::*;
use quorate_common::api_types::MemberSpec;

/// Three nodes: 1 leads slot 1, 2 leads slot 2, and 3, which holds both, is in this state.
fn topology(third: PeerState) -> Topology {
    let member = |id: NodeId| MemberSpec {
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
    let sign = |state| Sign { state, contact_ms: 77 };
    Topology {
        epoch: 5,
        me: 1,
        nodes: (1..=3).map(|id| (id, member(id))).collect(),
        slots: vec![range(1, 1, &[2, 3]), range(2, 2, &[1, 3])],
        signs: BTreeMap::from([(2, sign(PeerState::Alive)), (3, sign(third))]),
    }
}

fn told(topology: &Topology) -> ClusterReport<'_> {
    ClusterReport { cluster: "c".to_owned(), topology }
}

#[test]
fn a_node_has_an_id_of_forty_digits_of_its_own() {
    let topology = topology(PeerState::Alive);
    let id =
        |cluster: &str, node| ClusterReport { cluster: cluster.to_owned(), topology: &topology }.id(node);
    assert_eq!(id("a", 1).len(), 40);
    assert_eq!(id("a", 1), id("a", 1));
    let ids = BTreeSet::from([id("a", 1), id("a", 2), id("b", 1), id("b", 2)]);
    assert_eq!(ids.len(), 4);
}

#[test]
fn a_node_that_leads_slots_is_a_replica_of_none_and_another_of_one_whose_slots_it_holds() {
    let topology = topology(PeerState::Alive);
    let told = told(&topology);
    for range in &topology.slots {
        assert_eq!(told.replicas(range).collect::<Vec<_>>(), [3]);
    }
    assert_eq!([1, 2, 3].map(|node| told.master_of(node)), [None, None, Some(1)]);
    let (first, second, third) = (told.id(1), told.id(2), told.id(3));
    let expected = format!(
        "{first} h1:7370@7170 myself,master - 0 0 5 connected 1\n\
         {second} h2:7370@7170 master - 0 77 5 connected 2\n\
         {third} h3:7370@7170 slave {first} 0 77 5 connected\n"
    );
    assert_eq!(told.nodes(), expected);
    let replicas = told.replicas_of(first.as_bytes());
    assert_eq!(replicas, Value::Array(vec![Value::Bulk(told.line(3).into())]));
    assert!(matches!(told.replicas_of(third.as_bytes()), Value::Error(_)));
    assert!(matches!(told.replicas_of(b"nobody"), Value::Error(_)));
}

#[test]
fn a_node_that_is_gone_is_told_as_failed_and_clients_are_not_sent_there() {
    for (state, flags, health, ranges_with_it) in [
        (PeerState::Alive, "slave", "online", 2),
        (PeerState::Suspect, "slave,fail?", "online", 2),
        (PeerState::Down, "slave,fail", "fail", 0),
    ] {
        let topology = topology(state);
        let told = told(&topology);
        assert_eq!(told.line(3).split(' ').nth(2), Some(flags));
        assert_eq!(told.line(3).ends_with(" disconnected"), state != PeerState::Alive);
        let shards = format!("{:?}", told.shards());
        assert_eq!(shards.matches("b\"fail\"").count(), if health == "fail" { 2 } else { 0 }, "{shards}");
        let slots = format!("{:?}", told.slots());
        assert_eq!(slots.matches(&told.id(3)).count(), ranges_with_it, "{slots}");
    }
}

#[test]
fn slots_are_served_while_their_leader_lives() {
    let mut topology = topology(PeerState::Alive);
    for (state, told_as) in
        [(PeerState::Alive, "ok"), (PeerState::Suspect, "pfail"), (PeerState::Down, "fail")]
    {
        topology.signs.insert(2, Sign { state, contact_ms: 77 });
        let info = told(&topology).info();
        let slots = |how: &str| info.contains(&format!("cluster_slots_{how}:{}", 1 + u32::from(how == "ok")));
        match told_as {
            "ok" => assert!(slots("ok"), "{info}"),
            other => assert!(info.contains("cluster_slots_ok:1\r\n") && slots(other), "{info}"),
        }
    }
}
