//! Random test plans: sequences of steps for a node's replicas, generated from a seed.

use quorate_primitives::power_loss::TestRng;

/// One step for one group, as openraft or the node would perform it. A step that does not fit the group's
/// state does nothing.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Append this many committed entries, truncating conflicting entries first.
    Append(u64),
    /// Append entries that will never be committed.
    Diverge(u64),
    /// Vote in a new term.
    Vote,
    /// Let the log write.
    Flush,
    /// Let the log write, and then become idle.
    Idle,
    /// Apply this many more entries from the log.
    Apply(u64),
    /// Begin a snapshot by freezing the map.
    Freeze,
    /// Build the snapshot that `Freeze` began.
    Build,
    /// Purge the entries that the snapshot covers, except for this many.
    Purge(u64),
    /// Install a snapshot that is this far ahead of the applied index.
    Install(u64),
    /// Delete the replica's data.
    Retire,
    /// Remove the stored snapshots that are no longer needed.
    Sweep,
}

/// Returns random steps, each with the number of the group that performs it.
pub(super) fn plan(groups: u64, steps: u64, rng: &mut TestRng) -> Vec<(usize, Step)> {
    (0..steps).map(|_| (rng.below(groups) as usize, step(rng))).collect()
}

fn step(rng: &mut TestRng) -> Step {
    match rng.below(40) {
        0..8 => Step::Append(1 + rng.below(5)),
        8..12 => Step::Diverge(1 + rng.below(4)),
        12..14 => Step::Vote,
        14..18 => Step::Flush,
        18 => Step::Idle,
        19..25 => Step::Apply(1 + rng.below(6)),
        25..28 => Step::Freeze,
        28..31 => Step::Build,
        31..34 => Step::Purge(rng.below(3)),
        34..37 => Step::Install(1 + rng.below(8)),
        37 => Step::Retire,
        _ => Step::Sweep,
    }
}
