//! The metrics of the health model, of transfers and of the consistency check.

use quorate_api::health::GroupHealth;
use quorate_api::types::{
    ConsistencyView, GroupView, Operation, PlacementMode, ReplicaTransfer, Transfer, TransferPhase,
};
use quorate_primitives::time::UnixTime;
use quorate_telemetry::metrics::Scrape;

/// Reports the health and the placement of the groups that this node leads.
pub(super) fn groups(led: &[GroupView], scrape: &mut Scrape) {
    let mut gauge = |name, help, value: fn(&GroupHealth) -> usize| {
        let values =
            led.iter().filter_map(|view| Some((view.summary.id, value(view.summary.health.as_ref()?))));
        scrape.gauge(name, help).by("group", values);
    };
    let help = "Health, reported by the leader: 0 available, 1 degraded, 2 unavailable.";
    gauge("quorate_group_health", help, |health| health.state as usize);
    gauge("quorate_group_voters_caught_up", "Voters that are caught up, reported by the leader.", |health| {
        health.caught_up.len()
    });
    let help = "Voters whose failure would stop writes, reported by the leader.";
    gauge("quorate_group_voters_essential", help, |health| health.essential.len());
    let help = "1 if an operator has chosen the voters, reported by the leader.";
    let manual = led.iter().map(|view| (view.summary.id, view.summary.placement == PlacementMode::Manual));
    scrape.gauge("quorate_group_placed_manually", help).by("group", manual);
}

/// Reports the progress of the replicas that are catching up with a group led by this node, and of any slot
/// migration among `operations`, which this node coordinates.
pub(super) fn transfers<'a>(
    led: &[GroupView],
    operations: impl Iterator<Item = &'a Operation>,
    scrape: &mut Scrape,
) {
    let labelled =
        |ReplicaTransfer { group, node, transfer }| (group.to_string(), node.to_string(), transfer);
    let mut all: Vec<(String, String, Transfer)> =
        led.iter().flat_map(GroupView::transfers).map(labelled).collect();
    let migrations =
        operations.filter_map(|operation| operation.transfer).filter(|own| own.phase == TransferPhase::Slots);

    // A slot migration has empty `group` and `peer` labels.
    all.extend(migrations.map(|transfer| (String::new(), String::new(), transfer)));

    let mut gauge = |name, help, value: fn(&Transfer) -> Option<u64>| {
        let mut family = scrape.gauge(name, help);
        for (group, peer, transfer) in &all {
            if let Some(value) = value(transfer) {
                family.sample(&[("group", group), ("peer", peer), ("phase", &transfer.phase.name())], value);
            }
        }
    };

    gauge("quorate_transfer_done_bytes", "Bytes transferred in the current phase.", |transfer| {
        Some(transfer.done_bytes)
    });
    gauge("quorate_transfer_size_bytes", "Estimated bytes of the current phase.", |transfer| {
        Some(transfer.total_bytes)
    });
    gauge("quorate_transfer_bytes_per_second", "Recent rate of a transfer.", |transfer| {
        Some(transfer.bytes_per_second)
    });
    gauge(
        "quorate_transfer_remaining_seconds",
        "Estimated remaining time of the current phase.",
        |transfer| transfer.remaining_seconds,
    );
    let help = "Limit on the group's writes, while they are slowed so that a replica can catch up.";
    gauge("quorate_transfer_write_limit_bytes_per_second", help, |transfer| transfer.write_limit);
}

pub(super) fn consistency(view: &ConsistencyView, scrape: &mut Scrape) {
    let help = "Groups whose replicas have different states, according to the last consistency check.";
    scrape.gauge("quorate_groups_inconsistent", help).value(view.mismatches.len());
    let help = "Time of the last consistency check, in seconds since the Unix epoch; 0 before the first.";
    scrape
        .gauge("quorate_verify_last_timestamp_seconds", help)
        .value(view.checked_ms.unwrap_or(UnixTime::ZERO).as_ms() as f64 / 1e3);
}
