//! A work queue workload. No number may be popped twice, and no acknowledged push may be lost. Producers also
//! add their numbers to a set, which must contain them at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{bail, ensure};
use quorate_checker::history::Outcome;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::RespClient;
use crate::wait;

const QUEUE: &str = "queue";
/// Hashes to the same slot as the queue.
const SET: &str = "{queue}set";
/// The size of each producer's range of numbers, which keeps numbers unique.
const NUMBERS_STEP: u64 = 1_000_000;
/// How long a client pauses after an error.
const PAUSE: Duration = Duration::from_millis(20);

/// The history of a queue workload.
#[derive(Debug, Default)]
pub struct QueueHistory {
    /// The outcome of each push.
    pub pushed: BTreeMap<u64, Outcome>,
    /// The numbers that consumers got, in any order.
    pub popped: Vec<u64>,
    /// The number of pops with unknown outcome.
    pub unknown_pops: usize,
    /// The outcome of adding each number to the set.
    pub added: BTreeMap<u64, Outcome>,
    /// The set's final members.
    pub members: BTreeSet<u64>,
}

impl QueueHistory {
    /// Checks the history of a queue that has been drained.
    ///
    /// # Errors
    /// If a number was popped twice or without being pushed, or if more are missing than the unknown pops
    /// explain.
    pub fn check(&self) -> anyhow::Result<()> {
        let mut popped = BTreeSet::new();
        for number in &self.popped {
            ensure!(popped.insert(number), "{number} was popped twice");
            match self.pushed.get(number) {
                Some(Outcome::Ok | Outcome::Unknown) => {}
                pushed => bail!("{number} was popped, but the outcome of its push is {pushed:?}"),
            }
        }
        let acknowledged = self.pushed.iter().filter(|(_, outcome)| **outcome == Outcome::Ok);
        let lost: Vec<_> =
            acknowledged.map(|(number, _)| number).filter(|number| !popped.contains(number)).collect();
        ensure!(
            lost.len() <= self.unknown_pops,
            "{} numbers are missing, but only {} pops are unknown: {lost:?}",
            lost.len(),
            self.unknown_pops
        );
        self.check_set()
    }

    fn check_set(&self) -> anyhow::Result<()> {
        for (number, outcome) in &self.added {
            let is_member = self.members.contains(number);
            ensure!(is_member || *outcome != Outcome::Ok, "{number} was added but is missing from the set");
            ensure!(
                !is_member || *outcome != Outcome::Fail,
                "{number} is in the set although adding it failed"
            );
        }
        let phantom = self.members.iter().find(|number| !self.added.contains_key(number));
        ensure!(phantom.is_none(), "{phantom:?} is in the set but was never added");
        Ok(())
    }

    fn join(&mut self, other: Self) {
        self.pushed.extend(other.pushed);
        self.popped.extend(other.popped);
        self.unknown_pops += other.unknown_pops;
        self.added.extend(other.added);
    }
}

/// Running producers and consumers. They stop on request or when dropped.
#[derive(Debug)]
pub struct QueueClients {
    stop: watch::Sender<bool>,
    tasks: JoinSet<QueueHistory>,
    popped: Arc<AtomicU64>,
}

impl QueueClients {
    /// Starts `pairs` producers and as many consumers, which connect to the standalone Redis ports of these
    /// nodes.
    pub fn start(nodes: &[(u64, SocketAddr)], pairs: u64) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut tasks = JoinSet::new();
        let popped = Arc::<AtomicU64>::default();
        let nodes: Vec<SocketAddr> = nodes.iter().map(|(_, address)| *address).collect();
        for id in 0..pairs {
            tasks.spawn(produce(nodes.clone(), id, stopped.clone()));
            tasks.spawn(consume(nodes.clone(), id as usize, stopped.clone(), popped.clone()));
        }
        Self { stop, tasks, popped }
    }

    /// Waits until `count` more numbers were popped, each within `pause_max` of the previous one.
    ///
    /// # Errors
    /// No number is popped for `pause_max`.
    pub async fn await_pops(&self, count: u64, pause_max: Duration) -> anyhow::Result<()> {
        wait::grows("another number is popped", &self.popped, count, pause_max).await
    }

    /// Stops the clients, drains the queue, and checks the history.
    ///
    /// # Errors
    /// A client has panicked, `node` does not reply, or the history does not pass the check.
    pub async fn stop_and_check(mut self, node: SocketAddr) -> anyhow::Result<QueueHistory> {
        self.stop.send_replace(true);
        let mut history = QueueHistory::default();
        while let Some(seen) = self.tasks.join_next().await {
            history.join(seen?);
        }
        let mut resp = RespClient::default();
        while let Some(number) =
            resp.pop(node, QUEUE).await.map_err(|lost| anyhow::anyhow!("no reply: {lost:?}"))?
        {
            history.popped.push(number);
        }
        let members = resp.members(node, SET).await;
        history.members =
            members.map_err(|lost| anyhow::anyhow!("no reply: {lost:?}"))?.into_iter().collect();
        history.check()?;
        Ok(history)
    }
}

async fn produce(nodes: Vec<SocketAddr>, id: u64, stopped: watch::Receiver<bool>) -> QueueHistory {
    let mut resp = RespClient::default();
    let mut history = QueueHistory::default();
    for (number, node) in (id * NUMBERS_STEP..).zip(nodes.iter().cycle()) {
        if *stopped.borrow() {
            break;
        }
        let outcome = resp.push(*node, QUEUE, number).await;
        history.pushed.insert(number, outcome);
        history.added.insert(number, resp.add(*node, SET, number).await);
        sleep(if outcome == Outcome::Ok { PAUSE / 10 } else { PAUSE }).await;
    }
    history
}

async fn consume(
    nodes: Vec<SocketAddr>,
    first: usize,
    stopped: watch::Receiver<bool>,
    popped: Arc<AtomicU64>,
) -> QueueHistory {
    let mut resp = RespClient::default();
    let mut history = QueueHistory::default();
    for node in nodes.iter().cycle().skip(first % nodes.len()) {
        if *stopped.borrow() {
            break;
        }
        match resp.pop(*node, QUEUE).await {
            Ok(number) => {
                popped.fetch_add(number.iter().len() as u64, Ordering::Relaxed);
                history.popped.extend(number);
            }
            Err(outcome) => {
                history.unknown_pops += usize::from(outcome == Outcome::Unknown);
                sleep(PAUSE).await;
            }
        }
    }
    history
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_lost_and_phantom_numbers_are_detected() {
        let pushed = BTreeMap::from([(1, Outcome::Ok), (2, Outcome::Unknown), (3, Outcome::Fail)]);
        let check = |popped: &[u64], unknown_pops| {
            QueueHistory {
                pushed: pushed.clone(),
                popped: popped.to_vec(),
                unknown_pops,
                ..QueueHistory::default()
            }
            .check()
            .map_err(|error| error.to_string())
        };
        assert_eq!((check(&[1], 0), check(&[2, 1], 0), check(&[], 1)), (Ok(()), Ok(()), Ok(())));
        assert_eq!(check(&[1, 1], 1), Err("1 was popped twice".into()));
        assert_eq!(check(&[2], 0), Err("1 numbers are missing, but only 0 pops are unknown: [1]".into()));
        assert!(check(&[1, 3], 0).is_err(), "the push was refused");
        assert!(check(&[1, 4], 0).is_err(), "it was never pushed");
    }

    #[test]
    fn set_must_contain_exactly_the_added_numbers() {
        let added = BTreeMap::from([(1, Outcome::Ok), (2, Outcome::Unknown), (3, Outcome::Fail)]);
        let check = |members: &[u64]| {
            let members = members.iter().copied().collect();
            QueueHistory { added: added.clone(), members, ..QueueHistory::default() }.check().is_ok()
        };
        assert!(check(&[1]) && check(&[1, 2]));
        assert!(!check(&[2]) && !check(&[1, 3]) && !check(&[1, 4]));
    }
}
