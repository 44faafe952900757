//! Batched sets across groups, one of which temporarily does not own its slots.

use std::time::Duration;

use bytes::Bytes;
use quorate_group::{Batch, Group, GroupQuery};
use quorate_node::RequestContext;
use quorate_state::command::{AssignSlots, Command};
use quorate_state::map::{Lookup, SlotSet, ValuePart};

use super::fakes::*;

const KEYS: usize = 30;

/// Makes the group own exactly these slots. Returns its applied index afterwards.
async fn assign(group: &Group, slots: SlotSet) -> u64 {
    let epoch = group.map().read().owned().0 + 1;
    let assign = Command::AssignSlots(AssignSlots { epoch, slots });
    group.propose(Batch::new(&[assign])).await.unwrap();
    applied(group)
}

fn applied(group: &Group) -> u64 {
    group.status().metrics().last_applied.map_or(0, |last| last.index)
}

/// Leader balancing relies on this count, so it must include the reads of followers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operation_count_includes_every_path() {
    let single = SingleNode::start().await;
    let group = single.control().storage.replicas.get(single.node.group_of(&key("a")).unwrap()).unwrap();
    let before = group.operations();
    let query = GroupQuery::Keys(vec![(key("a"), ValuePart::Full)]);
    group.reads().read_confirmed(&query, group.now_ms()).unwrap();
    let _ = group.reads().read_stale(&query);
    super::harness::write(&single.node, super::harness::set("a", "v")).await.unwrap();
    assert_eq!(group.operations() - before, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sets_are_retried_until_the_group_owns_its_slots() {
    let single = SingleNode::start().await;
    let names: Vec<String> = (0..KEYS).map(|number| format!("key-{number}")).collect();
    let values: Vec<Bytes> = names.iter().map(|name| Bytes::from(format!("value of {name}"))).collect();
    let sets: Vec<_> =
        names.iter().zip(&values).map(|(name, value)| super::harness::set(name, value.clone())).collect();

    let group = single.control().storage.replicas.get(single.node.group_of(&key("key-7")).unwrap()).unwrap();
    let slots = group.map().read().owned().1.clone();
    let taken = assign(&group, SlotSet::none()).await;

    // Return the slots once the group has applied another entry, which holds the sets that it rejected.
    let restored = async {
        while applied(&group) == taken {
            tokio::task::yield_now().await;
        }
        assign(&group, slots).await
    };
    let (done, _) = tokio::join!(
        single.node.write_many(&sets, RequestContext::internal(within(Duration::from_secs(10)))),
        restored
    );

    assert!(done.iter().all(Result::is_ok));
    for (name, value) in names.iter().zip(&values) {
        let group = single.control().storage.replicas.get(single.node.group_of(&key(name)).unwrap()).unwrap();
        let Lookup::Hit(entry) = group.map().read().get(&key(name)) else { panic!("{name} is not there") };
        assert_eq!(entry.value, value, "{name}");
    }
}
