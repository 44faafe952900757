//! Short deterministic simulations, each in its own process.

use std::path::{Path, PathBuf};

use quorate_harness::short_or_full;
use quorate_sim::plan::Plan;
use quorate_sim::profiles::Profile;
use quorate_sim::seed_sweep::Sweep;
use quorate_sim::world::seed::Seed;
use quorate_sim::{Options, run_in_subprocess};

/// Simulated seconds of fault injection per run.
const SECONDS: u64 = 3;

fn binary_path() -> PathBuf {
    env!("CARGO_BIN_EXE_cluster-tests").into()
}

fn options() -> Options {
    Options { seconds: Some(SECONDS), ..Options::default() }
}

fn sweep(seeds: std::ops::Range<u64>, keep: &Path) -> Sweep {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    Sweep { binary: binary_path(), seeds, jobs, resume: None, keep: keep.to_owned(), options: options() }
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn the_same_seed_gives_the_same_trace() {
    let dir = tempfile::tempdir().unwrap();
    let trace = |seed| run_in_subprocess(&binary_path(), seed, &options(), dir.path()).unwrap().trace_hash;
    let mut hashes = Vec::new();
    for seed in 1..=short_or_full(1, 2) {
        hashes.push(trace(seed));
        assert_eq!(hashes.last(), Some(&trace(seed)), "seed {seed}");
    }
    assert_ne!(hashes[0], hashes.get(1).copied().unwrap_or_else(|| trace(2)));
}

#[test]
#[ignore = "long: simulates several clusters"]
fn short_seed_sweep_finds_no_violation() {
    let mut output = Vec::new();
    let count = short_or_full(3, 10);
    let summary = sweep(100..100 + count, &std::env::temp_dir()).run(&mut output).unwrap();
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
    assert_eq!(summary.seeds, count);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn cross_group_transactions_are_strictly_serialisable() {
    let mut output = Vec::new();
    let options = Options { profile: Profile::Transactions, ..options() };
    let summary =
        Sweep { options, ..sweep(0..short_or_full(2, 4), &std::env::temp_dir()) }.run(&mut output).unwrap();
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
}

#[test]
#[ignore = "long: simulates several clusters"]
fn commits_are_atomic_beside_crashes_migrations_and_backups() {
    let mut output = Vec::new();
    let options = Options { profile: Profile::Commits, ..options() };
    let summary = Sweep { options, ..sweep(0..2, &std::env::temp_dir()) }.run(&mut output).unwrap();
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
}

#[test]
#[ignore = "long: simulates several clusters"]
fn acknowledged_keys_stay_while_namespaces_and_groups_change() {
    let mut output = Vec::new();
    let options = Options { profile: Profile::Namespaces, seconds: Some(8), ..options() };
    let summary = Sweep { options, ..sweep(0..2, &std::env::temp_dir()) }.run(&mut output).unwrap();
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
}

/// Simulates three nodes under a profile that keeps the seed's number of groups: once with one, and once with
/// three.
fn assert_valid_with_one_and_three_groups(profile: Profile) {
    let options = Options { profile, ..options() };
    for groups in [1, 3] {
        let fits = |seed: &u64| {
            let plan = Plan::generate(Seed(*seed), None);
            plan.nodes == 3 && plan.groups == groups
        };
        let seed = (0..1000).find(fits).expect("seeds cover every number of groups");
        let mut output = Vec::new();
        let sweep = Sweep { options: options.clone(), ..sweep(seed..seed + 1, &std::env::temp_dir()) };
        let summary = sweep.run(&mut output).expect("run the simulator");
        assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
    }
}

#[test]
#[ignore = "long: simulates several clusters"]
fn pipelines_take_effect_in_program_order() {
    assert_valid_with_one_and_three_groups(Profile::Pipelines);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn follower_reads_are_linearizable_under_faults() {
    assert_valid_with_one_and_three_groups(Profile::FollowerReads);
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn large_values_are_staged_in_chunks_and_never_partly_visible() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { profile: Profile::Chunks, ..options() };
    let outcome = run_in_subprocess(&binary_path(), 1, &options, dir.path()).unwrap();
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
    assert!(outcome.staged_chunks_max >= 12, "only {} chunks were staged", outcome.staged_chunks_max);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn writes_across_leader_changes_are_applied_once_with_known_outcomes() {
    let mut across_leader_change = 0;
    for profile in [Profile::Failover, Profile::Retries] {
        let mut output = Vec::new();
        let options = Options { profile, ..options() };
        let summary = Sweep { options, ..sweep(0..short_or_full(1, 3), &std::env::temp_dir()) }
            .run(&mut output)
            .unwrap();
        assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
        across_leader_change += summary.failover.across_leader_change;
    }
    assert!(across_leader_change > 0);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn copies_of_an_idempotent_request_take_effect_at_most_once() {
    let mut output = Vec::new();
    let options = Options { profile: Profile::Idempotency, ..options() };
    let summary =
        Sweep { options, ..sweep(0..short_or_full(2, 4), &std::env::temp_dir()) }.run(&mut output).unwrap();
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
}

#[test]
#[ignore = "long: simulates several clusters"]
fn majority_serves_while_all_other_faults_remain() {
    assert_valid_with_one_and_three_groups(Profile::Liveness);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn outages_count_towards_ttls() {
    assert_valid_with_one_and_three_groups(Profile::Outages);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn semi_sync_and_async_lose_no_more_than_documented() {
    for focus in [Profile::SemiSync, Profile::Blackout, Profile::Async] {
        let mut output = Vec::new();
        let options = Options { profile: focus, ..options() };
        let summary = Sweep { options, ..sweep(0..short_or_full(1, 2), &std::env::temp_dir()) }
            .run(&mut output)
            .unwrap();
        assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
    }
}

/// Simulates seeds under a profile that has a short duration of its own.
fn assert_valid(profile: Profile, seeds: std::ops::Range<u64>) {
    let mut output = Vec::new();
    let options = Options { profile, ..Options::default() };
    let sweep = Sweep { options, ..sweep(seeds, &std::env::temp_dir()) };
    let summary = sweep.run(&mut output).expect("run the simulator");
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&output));
}

#[test]
#[ignore = "long: simulates several clusters"]
fn cluster_version_rises_safely_during_faults() {
    assert_valid(Profile::Versions, 0..short_or_full(1, 4));
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn redis_workloads_are_valid_without_faults() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { profile: Profile::Redis, seconds: Some(0), ..Options::default() };
    assert_eq!(run_in_subprocess(&binary_path(), 3, &options, dir.path()).unwrap().violation, None);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn redis_workloads_are_valid_and_reproducible() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { profile: Profile::Redis, seconds: Some(1), ..Options::default() };
    let [first, second] =
        [1, 1].map(|seed| run_in_subprocess(&binary_path(), seed, &options, dir.path()).unwrap());
    assert_eq!(first.violation, None);
    assert_eq!(first.trace_hash, second.trace_hash);
}

#[test]
#[ignore = "long: simulates several clusters"]
fn several_groups_behave_like_one_redis() {
    assert_valid(Profile::Redis, 2..short_or_full(4, 8));
}

/// Regression test: a group that had lost all its slots kept its share of a quota that was then removed, and
/// evicted the next key that migrated to it.
#[test]
#[ignore = "long: simulates a cluster with faults"]
fn group_without_slots_forgets_its_quotas() {
    assert_valid(Profile::Redis, 945..946);
}

/// Regression test: after a leader's snapshot store failed, requests waiting for the next leader spun without
/// yielding.
#[test]
fn requests_yield_at_a_failed_leader() {
    assert_valid(Profile::FailedLeader, 0..2);
}

/// Regression test: one of three bootstrap nodes requested votes and lost its disk before it had replicated
/// the initial membership.
#[test]
fn group_bootstraps_after_its_first_candidate_is_lost() {
    assert_valid(Profile::LostCandidate, 0..short_or_full(1, 3));
}

/// Regression test: a voter whose disk was stuck counted for the majority that remains after a removal.
#[test]
#[ignore = "slow: over a second of CPU time"]
fn removal_beside_a_stuck_voter_does_not_stop_writes() {
    assert_valid(Profile::StuckVoter, 0..short_or_full(1, 12));
}

/// Regression test: reports of access frequencies, at 17 kB/s, blocked the requests on a link of 5 kB/s to
/// a leader.
#[test]
#[ignore = "long: simulates five nodes for 38 s"]
fn background_traffic_does_not_block_requests_on_a_narrow_link() {
    assert_valid(Profile::FiveNodes, 452..453);
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn paused_leader_costs_150_ms_and_short_pauses_cause_few_elections() {
    assert_valid(Profile::PausedLeader, 0..short_or_full(2, 12));
}

/// Regression test: two nodes stayed unavailable, because their links to the leader still carried probes.
#[test]
#[ignore = "long: simulates five nodes under load"]
fn nodes_with_narrow_links_to_the_leader_serve_through_a_relay() {
    assert_valid(Profile::NarrowLinks, 0..short_or_full(2, 6));
}

#[test]
fn small_mset_takes_three_round_trips() {
    assert_valid(Profile::RoundTrips, 0..1);
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn increments_are_applied_once_when_the_coordinator_crashes() {
    assert_valid(Profile::CoordinatorCrash, 0..2);
}

/// In this test and the following ones, a round is a commit round: one transaction that commits the
/// cross-group writes of many clients.
#[test]
#[ignore = "slow: over a second of CPU time"]
fn full_namespace_does_not_fail_the_other_requests_of_a_round() {
    assert_valid(Profile::FullNamespace, 0..1);
}

#[test]
#[ignore = "long: simulates six nodes under load"]
fn popular_keys_cause_few_aborts_and_log_entries() {
    assert_valid(Profile::PopularKeys, 0..1);
}

#[test]
#[ignore = "long: simulates six nodes under load"]
fn rounds_do_not_starve_other_requests() {
    assert_valid(Profile::FairRounds, 0..1);
}

#[test]
#[ignore = "long: simulates six nodes under load"]
fn more_clients_do_not_halve_the_throughput() {
    assert_valid(Profile::ManyClients, 0..1);
}

#[test]
#[ignore = "long: simulates six nodes under load"]
fn throughput_recovers_after_slow_scripts() {
    assert_valid(Profile::SlowScripts, 0..1);
}

#[test]
#[ignore = "long: simulates six nodes under load"]
fn throughput_recovers_after_the_coordinator_changes_or_pauses() {
    assert_valid(Profile::CoordinatorChange, 0..1);
}

#[test]
#[ignore = "long: simulates five nodes under load"]
fn rounds_are_not_starved_on_contended_keys_when_the_coordinator_crashes() {
    assert_valid(Profile::ContendedCrash, 0..1);
    assert_valid(Profile::ContendedCrash, 2..3);
}

#[test]
#[ignore = "long: simulates six nodes under load"]
fn other_groups_serve_when_one_loses_its_quorum_during_a_round() {
    assert_valid(Profile::LostQuorum, 0..2);
}

#[test]
#[ignore = "long: simulates five nodes"]
fn groups_with_a_majority_serve_while_others_have_none() {
    assert_valid(Profile::FiveNodes, 0..1);
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn leader_with_a_stalled_disk_forwards_the_requests_of_its_clients() {
    assert_valid(Profile::StalledDisk, 0..1);
}

#[test]
fn late_commands_do_not_undo_newer_writes() {
    assert_valid(Profile::LateCommands, 0..1);
}

#[test]
fn interrupted_sweep_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let resume = dir.path().join("done");

    // Each line has a seed, its trace hash, and `ok` or the kind of violation. The last line is torn.
    std::fs::write(&resume, "7 00ff ok\n8 00ff liveness\n9 00").unwrap();
    let sweep = Sweep { resume: Some(resume), ..sweep(7..9, dir.path()) };
    let summary = sweep.run(&mut Vec::new()).unwrap();
    assert_eq!((summary.seeds, summary.failed), (0, vec![8]));
}
