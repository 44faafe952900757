//! Reads the keys of a workload for its final check, without recording them in the history.

use std::time::Duration;

use quorate_api::error::Error;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, ReadOk, RequestContext};
use quorate_primitives::key::Key;
use quorate_state::map::ValuePart;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::outcome::Violation;
use crate::simulation::Simulation;
use crate::world::clock::SECOND;

/// How long the keys may take to be read, ns of simulated time.
pub(super) const READ_WITHIN_NS: u64 = 30 * SECOND;
/// How long one read may take.
const READ_MAX: Duration = Duration::from_secs(5);

/// Reads keys through one node, without their values.
pub(super) fn read_metadata(
    sim: &mut Simulation,
    number: u64,
    keys: Vec<Key>,
) -> Result<Vec<Result<ReadOk, Error>>, Violation> {
    read_keys(sim, number, keys, &ValuePart::Metadata)
}

/// Reads keys through node `number`. If that node is down or stops meanwhile, each key gets a timeout
/// error.
pub(super) fn read_keys(
    sim: &mut Simulation,
    number: u64,
    keys: Vec<Key>,
    part: &ValuePart,
) -> Result<Vec<Result<ReadOk, Error>>, Violation> {
    let (sender, mut receiver) = oneshot::channel();
    let consistency = Consistency::Linearizable;
    let max_staleness = None;
    let read = |key| Read { key, consistency, max_staleness, part: part.clone() };
    let reads: Vec<Read> = keys.into_iter().map(read).collect();
    let count = reads.len();

    if let Some(machine) = sim.cluster.machines.get(&number) {
        machine.spawn(move |node| async move {
            // The send cannot fail while the caller is still waiting for the result.
            let _ =
                sender.send(node.read_many(reads, RequestContext::internal(Instant::now() + READ_MAX)).await);
        });
    }

    let mut found = None;
    sim.until("a workload's keys are read", 2 * READ_WITHIN_NS, |_| {
        match receiver.try_recv() {
            Ok(all) => found = Some(all),
            Err(oneshot::error::TryRecvError::Closed) => found = Some(Vec::new()),
            Err(oneshot::error::TryRecvError::Empty) => {}
        }
        found.is_some()
    })?;

    let mut found = found.unwrap_or_default();
    let lost = || Err(Error::of_read(quorate_api::error::ErrorKind::Timeout, "no response"));
    found.resize_with(count, lost);
    Ok(found)
}
