//! The linearizability search's list of operations with unknown outcome, which have a call but no return.
//!
//! Two such operations with the same effect are *twins*. Their order does not matter, so the search tries
//! them only in the order of their calls.

use crate::model::{Interval, Model};

/// The calls in time order, numbered from 1. The number 0 means "before the first".
#[derive(Debug)]
pub(super) struct UnknownOps {
    calls: Vec<Call>,
    /// For each interval, the previous equivalent operation with unknown outcome.
    twins: Vec<Option<usize>>,
}

#[derive(Debug)]
struct Call {
    at_ns: u64,
    /// The operation, as an index into the intervals that are searched.
    interval: usize,
}

impl UnknownOps {
    pub(super) fn of<M: Model>(model: &M, intervals: &[Interval<'_, M::Op>]) -> Self {
        let call = |(interval, of): (usize, &Interval<'_, _>)| {
            of.return_ns.is_none().then_some(Call { at_ns: of.call_ns, interval })
        };
        let mut calls: Vec<Call> = intervals.iter().enumerate().filter_map(call).collect();
        calls.sort_by_key(|call| (call.at_ns, call.interval));
        let twins = twins(model, intervals, &calls);
        Self { calls, twins }
    }

    pub(super) fn count(&self) -> usize {
        self.calls.len()
    }

    /// The number of the last call at or before `until_ns`, or 0 if there is none.
    pub(super) fn called_until(&self, until_ns: u64) -> usize {
        self.calls.partition_point(|call| call.at_ns <= until_ns)
    }

    /// The interval of a call.
    pub(super) fn interval(&self, number: usize) -> usize {
        self.calls[number - 1].interval
    }

    /// Returns the interval of the previous equivalent operation, if both operations have an unknown
    /// outcome.
    pub(super) fn twin(&self, interval: usize) -> Option<usize> {
        self.twins[interval]
    }
}

fn twins<M: Model>(model: &M, intervals: &[Interval<'_, M::Op>], calls: &[Call]) -> Vec<Option<usize>> {
    let mut twins = vec![None; intervals.len()];

    // The latest interval of each class of equivalent operations.
    let mut kinds: Vec<usize> = Vec::new();
    for Call { interval, .. } in calls {
        match kinds.iter_mut().find(|last| model.equivalent(intervals[**last].op, intervals[*interval].op)) {
            Some(last) => twins[*interval] = Some(std::mem::replace(last, *interval)),
            None => kinds.push(*interval),
        }
    }
    twins
}
