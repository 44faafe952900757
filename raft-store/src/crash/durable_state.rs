//! The crash model of one group's log: the acknowledged state, plus any prefix of the operations submitted
//! since.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use crate::{LogId, RaftEntry, Vote};

/// The contents of one group's log.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct LogContents {
    pub(super) vote: Option<Vote>,
    /// The last entry that was purged from the start of the log.
    pub(super) purged: Option<LogId>,
    pub(super) entries: BTreeMap<u64, RaftEntry>,
}

impl LogContents {
    /// Returns the index after the last entry.
    pub(super) fn end(&self) -> u64 {
        let last = self.entries.keys().next_back().copied().or(self.purged.map(|id| id.index));
        last.map_or(0, |last| last + 1)
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        self.entries = self.entries.split_off(&(upto.index + 1));
        self.purged = Some(upto);
    }
}

/// The states in which a log may be found after a crash, in submission order. The first is durable.
#[derive(Debug)]
pub(super) struct LogModel {
    states: VecDeque<LogContents>,
    /// The number of the first element of `states`. States are numbered in submission order.
    first: u64,
    /// The unacknowledged appends, each with the number of its resulting state.
    reports: VecDeque<(u64, Receiver<std::io::Result<()>>)>,
}

impl LogModel {
    pub(super) fn new(found: LogContents) -> Self {
        Self { states: [found].into(), first: 0, reports: VecDeque::new() }
    }

    /// Returns the state that readers of the log see now.
    pub(super) fn visible(&self) -> &LogContents {
        self.states.back().expect("there is always one")
    }

    /// Records a submitted change. Returns the number of the resulting state.
    pub(super) fn submit(&mut self, change: impl FnOnce(&mut LogContents)) -> u64 {
        let mut after = self.visible().clone();
        change(&mut after);
        self.states.push_back(after);
        self.first + self.states.len() as u64 - 1
    }

    /// Records that state `number` is durable, and therefore all earlier ones.
    pub(super) fn durable(&mut self, number: u64) {
        while self.first < number {
            self.states.pop_front();
            self.first += 1;
        }
    }

    pub(super) fn expect_report(&mut self, number: u64, report: Receiver<std::io::Result<()>>) {
        self.reports.push_back((number, report));
    }

    /// Processes the acknowledgements of appends.
    pub(super) fn poll_acks(&mut self) {
        while let Some((number, report)) = self.reports.front_mut() {
            let number = *number;
            let result = report.try_recv();
            match result {
                Ok(Ok(())) => self.durable(number),
                // A failed append may still have reached the disk, so its state remains possible.
                Ok(Err(_)) => {}
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Closed) => panic!("an append was never reported"),
            }
            self.reports.pop_front();
        }
    }

    /// Fails unless `found` is one of the states.
    pub(super) fn check(&self, found: &LogContents) {
        assert!(self.states.contains(found), "found {found:#?}\ninstead of one of {:#?}", self.states);
    }
}
