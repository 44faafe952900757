//! Values set over several groups, one of which does not own its slots for a while.

use std::time::Duration;

use bytes::Bytes;
use quorate_state::command::{AssignSlots, Command, PlainSet};
use quorate_base::key::DEFAULT_NAMESPACE;
use quorate_state::map::{KeyRef, Lookup, SlotSet, ValuePart};

use super::fakes::*;
use quorate_group::{Batch, Group, GroupQuery};

const KEYS: usize = 30;

async fn assign(group: &Group, slots: SlotSet) -> u64 {
    let epoch = group.map().read().owned().0 + 1;
    let assign = Command::AssignSlots(AssignSlots { epoch, slots });
    group.propose(Batch::new(&[assign])).await.unwrap();
    applied(group)
}

fn applied(group: &Group) -> u64 {
    group.metrics().last_applied.map_or(0, |last| last.index)
}

/// Nodes lead about as much as each other by this count. Plain reads of the Redis protocol have a way of their own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_counts_its_operations_whichever_way_they_come() {
    let alone = Alone::start().await;
    let group = alone.parts().storage.replicas.get(alone.node.group_of(&key("a")).unwrap()).unwrap();
    let before = group.operations();
    group.read_in_place([KeyRef::from(&key("a"))], |_| true);
    let query = GroupQuery::Keys(vec![(key("a"), ValuePart::Whole)]);
    let _ = group.answer(&query);
    super::harness::write(&alone.node, super::harness::set("a", "v")).await.unwrap();
    assert_eq!(group.operations() - before, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_group_does_not_own_yet_is_set_once_it_does() {
    let alone = Alone::start().await;
    let names: Vec<String> = (0..KEYS).map(|number| format!("key-{number}")).collect();
    let values: Vec<Bytes> = names.iter().map(|name| Bytes::from(format!("value of {name}"))).collect();
    let keys = names.iter().map(|name| KeyRef::new(DEFAULT_NAMESPACE, name.as_bytes()).unwrap());
    let sets: Vec<_> = keys.zip(&values).map(|(key, value)| PlainSet { key, value }).collect();

    let group = alone.parts().storage.replicas.get(alone.node.group_of(&key("key-7")).unwrap()).unwrap();
    let slots = group.map().read().owned().1.clone();
    let taken = assign(&group, SlotSet::none()).await;
    let given_back = async {
        while applied(&group) == taken {
            tokio::task::yield_now().await;
        }
        assign(&group, slots).await
    };
    let (done, _) = tokio::join!(alone.node.write_many(&sets, within(Duration::from_secs(10))), given_back);

    assert!(done.iter().all(Result::is_ok));
    for (name, value) in names.iter().zip(&values) {
        let group = alone.parts().storage.replicas.get(alone.node.group_of(&key(name)).unwrap()).unwrap();
        let Lookup::Hit(entry) = group.map().read().get(&key(name)) else { panic!("{name} is not there") };
        assert_eq!(entry.value, value, "{name}");
    }
}
