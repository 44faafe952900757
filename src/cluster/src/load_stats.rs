//! Per-group load statistics, used to balance leaders across nodes.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_primitives::GroupId;

use crate::admin_requests::LedGroup;
use crate::placement::GroupLoad;

/// The reads and writes of groups, counted per period of the metrics history (`HISTORY_PERIOD`). Every node
/// counts for the groups that it leads, and the rebalancer collects the leaders' reports.
#[derive(Debug, Default)]
pub(crate) struct GroupLoads {
    /// The counts of the groups that this node leads.
    led: Mutex<BTreeMap<GroupId, OperationCount>>,
    /// The load last reported by each group's leader.
    known: Mutex<BTreeMap<GroupId, GroupLoad>>,
}

#[derive(Debug, Clone, Copy)]
struct OperationCount {
    /// The cumulative count at the end of the last period.
    total: u64,
    /// The count within the last period, or `None` if this node was not leader when it began.
    last: Option<u64>,
}

impl GroupLoads {
    /// Ends a period, given the cumulative operation count of each group that this node leads.
    pub(crate) fn end_period(&self, totals: impl Iterator<Item = (GroupId, u64)>) {
        let mut led = self.led.lock();
        let before = std::mem::take(&mut *led);
        led.extend(totals.map(|(group, total)| {
            let last = before.get(&group).map(|count| total.saturating_sub(count.total));
            (group, OperationCount { total, last })
        }));
    }

    /// Returns the operations in the last period of a group that this node leads, or `None` if it has led for
    /// less than that.
    pub(crate) fn in_last_period(&self, group: GroupId) -> Option<u64> {
        self.led.lock().get(&group)?.last
    }

    /// Updates a group's load from its leader's report and returns it. Until a new leader has a count, the
    /// previous one is kept; otherwise the group would look idle and its node would be given more leaders.
    pub(crate) fn learn(&self, group: GroupId, report: Option<&LedGroup>) -> GroupLoad {
        let mut known = self.known.lock();
        let load = known.entry(group).or_default();
        if let Some(report) = report {
            *load =
                GroupLoad { operations: report.operations.unwrap_or(load.operations), bytes: report.bytes };
        }
        *load
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_reports_no_load_until_a_full_period_has_passed() {
        let loads = GroupLoads::default();

        // Each pair is a group that this node leads, and its cumulative count of operations.
        loads.end_period([(1, 500)].into_iter());
        assert_eq!(loads.in_last_period(1), None);
        loads.end_period([(1, 800), (2, 70)].into_iter());
        assert_eq!([1, 2, 3].map(|group| loads.in_last_period(group)), [Some(300), None, None]);
        loads.end_period([(2, 70)].into_iter());
        assert_eq!([1, 2].map(|group| loads.in_last_period(group)), [None, Some(0)]);
    }

    #[test]
    fn previous_load_is_kept_until_the_new_leader_reports() {
        let loads = GroupLoads::default();
        let report = |operations, bytes| Some(LedGroup { operations, bytes, ..LedGroup::default() });
        let learnt = [None, report(Some(40), 5), None, report(None, 6), report(Some(9), 6)].map(|report| {
            let load = loads.learn(7, report.as_ref());
            (load.operations, load.bytes)
        });
        assert_eq!(learnt, [(0, 0), (40, 5), (40, 5), (40, 6), (9, 6)]);
    }
}
