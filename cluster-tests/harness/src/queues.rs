//! Producers and consumers of one queue, as workers use it, and what must be true of the numbers that went through it: nobody gets
//! one twice, and none that was acknowledged is lost. Producers add their numbers to a set as well, which must have them at last.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Resp;
use quorate_checker::history::Outcome;
use crate::wait;

const QUEUE: &str = "queue";
/// In the slot of the queue.
const SET: &str = "{queue}set";
/// The numbers of two producers are so far apart, so none is pushed twice.
const NUMBERS_STEP: u64 = 1_000_000;
/// The pause of a client that was refused.
const PAUSE: Duration = Duration::from_millis(20);

/// What clients know of the numbers that went through a queue.
#[derive(Debug, Default)]
pub struct QueueHistory {
    /// What became of each push.
    pub pushed: BTreeMap<u64, Outcome>,
    /// The numbers that consumers got, in any order.
    pub taken: Vec<u64>,
    /// How often a consumer cannot know whether it has taken a number.
    pub unsure: usize,
    /// What became of adding each number to the set.
    pub added: BTreeMap<u64, Outcome>,
    /// The numbers that the set had at last.
    pub members: BTreeSet<u64>,
}

impl QueueHistory {
    /// Judges the history of a queue that is empty at last.
    ///
    /// # Errors
    /// If a number came twice or out of nowhere, or if more are lost than consumers can have taken without knowing.
    pub fn check(&self) -> anyhow::Result<()> {
        let mut taken = BTreeSet::new();
        for number in &self.taken {
            ensure!(taken.insert(number), "{number} was taken twice");
            match self.pushed.get(number) {
                Some(Outcome::Ok | Outcome::Unknown) => {}
                pushed => bail!("{number} was taken, and its push: {pushed:?}"),
            }
        }
        let acknowledged = self.pushed.iter().filter(|(_, outcome)| **outcome == Outcome::Ok);
        let lost: Vec<_> =
            acknowledged.map(|(number, _)| number).filter(|number| !taken.contains(number)).collect();
        ensure!(
            lost.len() <= self.unsure,
            "{} are lost and {} takes are open: {lost:?}",
            lost.len(),
            self.unsure
        );
        self.check_set()
    }

    fn check_set(&self) -> anyhow::Result<()> {
        for (number, outcome) in &self.added {
            let is_member = self.members.contains(number);
            ensure!(is_member || *outcome != Outcome::Ok, "{number} was added, and the set has lost it");
            ensure!(!is_member || *outcome != Outcome::Fail, "{number} was not added, and the set has it");
        }
        let strange = self.members.iter().find(|number| !self.added.contains_key(number));
        ensure!(strange.is_none(), "nobody added {strange:?}");
        Ok(())
    }

    fn join(&mut self, other: Self) {
        self.pushed.extend(other.pushed);
        self.taken.extend(other.taken);
        self.unsure += other.unsure;
        self.added.extend(other.added);
    }
}

/// Clients at work until told to stop, or dropped.
#[derive(Debug)]
pub struct QueueClients {
    stop: watch::Sender<bool>,
    tasks: JoinSet<QueueHistory>,
    taken: Arc<AtomicU64>,
}

impl QueueClients {
    /// Starts as many producers as consumers, which speak to the plain ports of these nodes.
    pub fn start(nodes: &[(u64, SocketAddr)], pairs: u64) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (mut tasks, taken) = (JoinSet::new(), Arc::<AtomicU64>::default());
        let nodes: Vec<SocketAddr> = nodes.iter().map(|(_, address)| *address).collect();
        for id in 0..pairs {
            tasks.spawn(produce(nodes.clone(), id, stopped.clone()));
            tasks.spawn(consume(nodes.clone(), id as usize, stopped.clone(), taken.clone()));
        }
        Self { stop, tasks, taken }
    }

    /// Waits until `count` more numbers were taken, each within `pause_max` of the one before.
    pub async fn take(&self, count: u64, pause_max: Duration) -> anyhow::Result<()> {
        wait::grows("another number is taken", &self.taken, count, pause_max).await
    }

    /// Stops the clients, empties the queue, and judges what they saw.
    pub async fn judge(mut self, node: SocketAddr) -> anyhow::Result<QueueHistory> {
        self.stop.send_replace(true);
        let mut history = QueueHistory::default();
        while let Some(seen) = self.tasks.join_next().await {
            history.join(seen?);
        }
        let mut resp = Resp::default();
        while let Some(number) =
            resp.take(node, QUEUE).await.map_err(|lost| anyhow::anyhow!("no answer: {lost:?}"))?
        {
            history.taken.push(number);
        }
        let members = resp.members(node, SET).await;
        history.members =
            members.map_err(|lost| anyhow::anyhow!("no answer: {lost:?}"))?.into_iter().collect();
        history.check()?;
        Ok(history)
    }
}

async fn produce(nodes: Vec<SocketAddr>, id: u64, stopped: watch::Receiver<bool>) -> QueueHistory {
    let (mut resp, mut history) = (Resp::default(), QueueHistory::default());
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
    taken: Arc<AtomicU64>,
) -> QueueHistory {
    let (mut resp, mut history) = (Resp::default(), QueueHistory::default());
    for node in nodes.iter().cycle().skip(first % nodes.len()) {
        if *stopped.borrow() {
            break;
        }
        match resp.take(*node, QUEUE).await {
            Ok(number) => {
                taken.fetch_add(number.iter().len() as u64, Ordering::Relaxed);
                history.taken.extend(number);
            }
            Err(outcome) => {
                history.unsure += usize::from(outcome == Outcome::Unknown);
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
    fn numbers_that_come_twice_or_never_or_from_nowhere_are_found() {
        let pushed = BTreeMap::from([(1, Outcome::Ok), (2, Outcome::Unknown), (3, Outcome::Fail)]);
        let check = |taken: &[u64], unsure| {
            QueueHistory { pushed: pushed.clone(), taken: taken.to_vec(), unsure, ..QueueHistory::default() }
                .check()
                .map_err(|error| error.to_string())
        };
        assert_eq!((check(&[1], 0), check(&[2, 1], 0), check(&[], 1)), (Ok(()), Ok(()), Ok(())));
        assert_eq!(check(&[1, 1], 1), Err("1 was taken twice".into()));
        assert_eq!(check(&[2], 0), Err("1 are lost and 0 takes are open: [1]".into()));
        assert!(check(&[1, 3], 0).is_err(), "the push was refused");
        assert!(check(&[1, 4], 0).is_err(), "nobody pushed it");
    }

    #[test]
    fn a_set_has_what_was_added_and_nothing_else() {
        let added = BTreeMap::from([(1, Outcome::Ok), (2, Outcome::Unknown), (3, Outcome::Fail)]);
        let check = |members: &[u64]| {
            let members = members.iter().copied().collect();
            QueueHistory { added: added.clone(), members, ..QueueHistory::default() }.check().is_ok()
        };
        assert!(check(&[1]) && check(&[1, 2]));
        assert!(!check(&[2]) && !check(&[1, 3]) && !check(&[1, 4]));
    }
}
