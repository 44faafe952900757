//! Moves slots between groups, in steps after each of which the cluster is whole, and keeps the slot table up to date.
//!
//! The logs of the groups decide who owns a slot. The table only tells where to ask. The leader that gives slots away
//! notes it there. If it cannot, the leader of the new owner does.

mod groups;
pub(crate) mod copy;

use std::sync::Arc;
use std::time::Duration;

use quorate_base::GroupId;
use quorate_state::map::{SlotSet, SlotSpan};
use quorate_base::slot::SLOTS;
use tokio::time::{Instant, sleep};

use crate::metadata::ClusterDoc;
use crate::membership::unknown_group;
use crate::metadata::store::DocChange;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::{Group, Proof};
use quorate_common::limits::{ASK_TIMEOUT, SLOTS_MOVE_PAUSE, SLOTS_MOVE_TIMEOUT};
use crate::Cluster;
use crate::rpc::Ask;
use crate::routing::HandedOver;
use crate::ring::SlotTable;
use quorate_common::api_types::Operation;

impl Cluster {
    /// Starts to move slots to a group.
    pub(crate) async fn move_slots(
        self: &Arc<Self>,
        span: SlotSpan,
        to: GroupId,
    ) -> Result<Operation> {
        let (doc, _) = self.read_doc().await?;
        if !doc.groups.contains_key(&to) {
            return Err(unknown_group(to));
        }
        if span.0 > span.1 || span.1 >= SLOTS {
            let detail = format!("slots are numbers up to {}, the first one before the last one", SLOTS - 1);
            return Err(Error::not_applied(ErrorKind::InvalidValue, detail));
        }
        let slots: SlotSet = (span.0..=span.1).collect();
        let operation = self.new_operation("move-slots", Some(to), None);
        self.begin_moving(operation, move |doc| doc.table().with(&slots, to)).await
    }

    /// Records an operation, and moves slots in the background until the table is as `wanted` says.
    pub(crate) async fn begin_moving(
        self: &Arc<Self>,
        operation: Operation,
        wanted: impl Fn(&ClusterDoc) -> SlotTable + Send + Sync + 'static,
    ) -> Result<Operation> {
        self.record_moving(&operation).await?;
        let (cluster, begun) = (self.clone(), operation.clone());
        tokio::spawn(async move {
            let result = cluster.beat_while(&begun, cluster.move_until(&begun, wanted)).await;
            cluster.finish(begun, result).await;
        });
        Ok(operation)
    }

    /// Records an operation that moves slots, unless another one does.
    pub(crate) async fn record_moving(&self, operation: &Operation) -> Result<()> {
        self.change_doc(|doc| {
            let detail = "an operation that moves slots is under way; wait for it, or cancel it";
            let is_free = doc.begin_moving(operation);
            let running = || Error::not_applied(ErrorKind::OperationRunning, detail);
            is_free.then_some(DocChange::Write(())).ok_or_else(running)
        })
        .await
    }

    /// Moves slots until the table is as `wanted` says, or until the operation is cancelled.
    pub(crate) async fn move_until(
        self: &Arc<Self>,
        operation: &Operation,
        wanted: impl Fn(&ClusterDoc) -> SlotTable,
    ) -> Result<()> {
        let began = Instant::now();
        let (mut moved, mut since) = (0, began);
        loop {
            let (doc, _) = self.read_doc().await?;
            let (table, wanted) = (doc.table(), wanted(&doc));
            let Some((from, to, slots)) = table.next_move(&wanted) else { return Ok(()) };
            let progress = progress(moved, table.distance(&wanted) as u32, began.elapsed());
            let detail = format!("{progress}; now from group {from} to group {to}");
            if !self.refresh(&operation.id, Some(&detail)).await? {
                return Err(Error::not_applied(
                    ErrorKind::Conflict,
                    format!("cancelled; {moved} slots moved"),
                ));
            }
            let ask = Ask::GiveSlots { group: from, to, slots: slots.spans() };
            match self.ask_leader::<u32>(from, &ask, Instant::now() + SLOTS_MOVE_TIMEOUT).await {
                Ok(given) if given > 0 => (moved, since) = (moved + given, Instant::now()),
                Err(error) if since.elapsed() > SLOTS_MOVE_TIMEOUT => return Err(error),
                Ok(_) if since.elapsed() > SLOTS_MOVE_TIMEOUT => {
                    let detail = format!("group {to} does not take the slots that group {from} gave");
                    return Err(Error::not_applied(ErrorKind::Timeout, detail));
                }
                // A leader may have changed, others may use the slots too much, or it is not decided yet who has them.
                given => {
                    tracing::debug!(?given, "slots not moved this time");
                    sleep(SLOTS_MOVE_PAUSE).await;
                }
            }
        }
    }

    /// Gives some of these slots of a group that this node leads to another one. Returns their number.
    pub(crate) async fn give_slots(
        self: &Arc<Self>,
        from: GroupId,
        to: GroupId,
        spans: &[SlotSpan],
    ) -> Result<u32> {
        let no_leader = || Error::not_applied(ErrorKind::NoLeader, format!("node {} does not lead", self.id));
        let replica =
            self.storage.replicas.get(from).filter(|replica| replica.leads()).ok_or_else(no_leader)?;
        let Some(_giving) = self.giving.take(from) else {
            return Err(Error::not_applied(ErrorKind::OperationRunning, "the group is giving slots away"));
        };
        let wanted: SlotSet = spans.iter().flat_map(|&(first, last)| first..=last.min(SLOTS - 1)).collect();
        // Some may have gone already, which the table does not show yet.
        let slots = wanted.within(replica.map().read().owned().1);
        if slots.is_empty() {
            self.note_slots(&replica).await?;
            return Ok(0);
        }
        let HandedOver { slots, epochs } = self.requests.hand_over(&replica, to, &slots).await?;
        self.change_doc(|doc| {
            let is_new = doc.note_moved([from, to], epochs, &slots);
            Ok(if is_new { DocChange::Write(()) } else { DocChange::Keep(()) })
        })
        .await
        .map_err(|error| Error { outcome: Some(Outcome::Unknown), ..error })?;
        Ok(slots.len() as u32)
    }

    /// Corrects the slot table if a group that this node leads owns other slots than the table says.
    pub(crate) async fn correct_table(&self, doc: &ClusterDoc) {
        let table = doc.table();
        let differs = |group: &Arc<Group>| {
            let map = group.map().read();
            let (epoch, owned) = map.owned();
            let known = doc.slot_epochs.get(&group.id()).copied().unwrap_or(0);
            epoch > known || !owned.without(&table.slots_of(group.id())).is_empty()
        };
        let led =
            self.storage.data_groups().filter(|group| group.leads() && doc.groups.contains_key(&group.id()));
        for group in led.filter(differs).collect::<Vec<_>>() {
            let noted = tokio::time::timeout(ASK_TIMEOUT, self.note_slots(&group)).await;
            tracing::debug!(group = group.id(), ?noted, "slots noted");
        }
    }

    /// Notes in the slot table which slots a group owns that this node leads.
    async fn note_slots(&self, group: &Arc<Group>) -> Result<()> {
        // What the group owns must be newer than the document that is changed. Otherwise a slot that has moved on since
        // would be noted for the wrong group.
        let (mut doc, version) = self.read_doc().await?;
        let confirmed = group.confirm(Proof::Quorum).await;
        confirmed.map_err(|error| Error::not_applied(ErrorKind::NoLeader, error.to_string()))?;
        let (epoch, owned) = {
            let map = group.map().read();
            let (epoch, owned) = map.owned();
            (epoch, owned.clone())
        };
        if epoch > 0 && doc.note_owned(group.id(), epoch, &owned) {
            let condition = quorate_state::command::Condition::Version(version);
            self.write_doc(&doc, condition).await?;
        }
        Ok(())
    }
}

/// Says how far a move is and, once that can be guessed, how long the rest takes.
fn progress(moved: u32, left: u32, took: Duration) -> String {
    let done = format!("{moved} of {} slots moved", moved + left);
    match (took * left).checked_div(moved) {
        Some(rest) => format!("{done}, about {} s left", rest.as_secs_f64().ceil()),
        None => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_move_is_guessed_by_what_is_done() {
        let took = Duration::from_secs(10);
        assert_eq!(progress(0, 400, took), "0 of 400 slots moved");
        assert_eq!(progress(100, 300, took), "100 of 400 slots moved, about 30 s left");
    }
}
