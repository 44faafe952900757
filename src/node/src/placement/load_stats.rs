//! How much is asked of each group, so that nodes lead about as much as each other.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_base::GroupId;

use crate::cluster::leader_discovery::LedGroup;
use crate::placement::GroupLoad;

/// The operations of groups, by period of the node's history.
#[derive(Debug, Default)]
pub(crate) struct GroupLoads {
    /// The groups that this node leads.
    led: Mutex<BTreeMap<GroupId, OperationCount>>,
    /// What leaders last said of their groups.
    known: Mutex<BTreeMap<GroupId, GroupLoad>>,
}

#[derive(Debug, Clone, Copy)]
struct OperationCount {
    /// All operations until the end of the last period.
    total: u64,
    /// Those of the last period, or `None` if this node did not lead when it began.
    last: Option<u64>,
}

impl GroupLoads {
    /// Ends a period. Takes all operations so far of each group that this node leads.
    pub(crate) fn end_period(&self, totals: impl Iterator<Item = (GroupId, u64)>) {
        let mut led = self.led.lock();
        let before = std::mem::take(&mut *led);
        led.extend(totals.map(|(group, total)| {
            let last = before.get(&group).map(|count| total.saturating_sub(count.total));
            (group, OperationCount { total, last })
        }));
    }

    /// Returns the operations in the last period of a group that this node leads, or `None` if it has led for less than that.
    pub(crate) fn in_last_period(&self, group: GroupId) -> Option<u64> {
        self.led.lock().get(&group)?.last
    }

    /// Returns how much a group takes, by what its leader says now. What the leader does not know yet, the last one said:
    /// otherwise the group would seem idle, and its node would get more.
    pub(crate) fn learn(&self, group: GroupId, said: Option<&LedGroup>) -> GroupLoad {
        let mut known = self.known.lock();
        let load = known.entry(group).or_default();
        if let Some(said) = said {
            *load = GroupLoad { operations: said.operations.unwrap_or(load.operations), bytes: said.bytes };
        }
        *load
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_says_nothing_until_a_whole_period_is_over() {
        let loads = GroupLoads::default();
        loads.end_period([(1, 500)].into_iter());
        assert_eq!(loads.in_last_period(1), None);
        loads.end_period([(1, 800), (2, 70)].into_iter());
        assert_eq!([1, 2, 3].map(|group| loads.in_last_period(group)), [Some(300), None, None]);
        loads.end_period([(2, 70)].into_iter());
        assert_eq!([1, 2].map(|group| loads.in_last_period(group)), [None, Some(0)]);
    }

    #[test]
    fn what_the_last_leader_said_holds_until_the_new_one_knows() {
        let loads = GroupLoads::default();
        let said = |operations, bytes| Some(LedGroup { operations, bytes, ..LedGroup::default() });
        let learnt = [None, said(Some(40), 5), None, said(None, 6), said(Some(9), 6)].map(|said| {
            let load = loads.learn(7, said.as_ref());
            (load.operations, load.bytes)
        });
        assert_eq!(learnt, [(0, 0), (40, 5), (40, 5), (40, 6), (9, 6)]);
    }
}
