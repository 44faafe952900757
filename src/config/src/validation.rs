//! Configuration validation, which runs before anything is opened. Performs no I/O.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use quorate_primitives::limits::{GROUPS_MAX, REPLICAS_MAX, VALUE_BYTES_CEILING};
use quorate_primitives::version::ClusterVersion;

use super::Config;
use super::units::{format_duration, format_size};
use crate::limits::{NODES_MAX, REQUEST_TIMEOUT_MAX, SYNC_WITHIN_MS_MAX};

/// The smallest segment of the log, in bytes.
pub const LOG_SEGMENT_MIN: u64 = 1 << 20;
/// The lowest memory limit, in bytes. Anything less is probably a size without its unit.
pub const MEMORY_MAX_MIN: u64 = 8 << 20;
/// The lowest limit for idempotency records, in bytes. It has room for about a hundred small ones.
const IDEMPOTENCY_MEMORY_MIN: u64 = 16 << 10;
/// The lowest limit on snapshot bytes sent in one second. With less, one chunk would take too long.
pub const SNAPSHOT_RATE_MIN: u64 = 64 << 10;
/// The number of heartbeats that must fit into the shortest election timeout, so that two may be lost.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;

/// The highest connection limit, which is about the number of files that Linux lets a process open.
const RESP_CONNECTIONS_MAX: usize = 1_000_000;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
/// One second in ms, the unit of all durations that are checked here.
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// The longest idle time before keepalive probes that Linux accepts, in ms.
const TCP_KEEPALIVE_MAX: u64 = 32_767 * SECOND;

/// Validates `config`. Returns one message for each problem, naming the flags involved; empty if the
/// configuration is valid.
pub fn problems(config: &Config) -> Vec<String> {
    let mut errors = problems_at_any_memory_limit(config);

    if let Some(bytes) = config.idempotency_memory.filter(|&bytes| bytes > config.memory_max) {
        let [given, limit] = [bytes, config.memory_max].map(format_size);
        errors.push(format!(
            "--idempotency-memory is {given}, but must be at most the memory limit of {limit}; choose a \
             lower value, or raise --memory-max"
        ));
    }
    errors
}

/// Like [`problems`], but compares no setting with the memory limit. It checks a value that is set for the
/// whole cluster, which is parsed into a default configuration without any node's real limit.
pub(crate) fn problems_at_any_memory_limit(config: &Config) -> Vec<String> {
    let mut errors = Vec::new();
    check_identity(config, &mut errors);
    check_bootstrap(config, &mut errors);
    check_sizes(config, &mut errors);
    check_timing(config, &mut errors);
    super::tls::problems(config, &mut errors);
    errors
}

fn require(errors: &mut Vec<String>, ok: bool, message: impl Into<String>) {
    if !ok {
        errors.push(message.into());
    }
}

fn check_identity(config: &Config, errors: &mut Vec<String>) {
    require(errors, config.id >= 1, "--id must be at least 1, unique among the nodes, and never reused");
    require(errors, !config.data_dir.as_os_str().is_empty(), "--data-dir must not be empty");

    let listeners = [
        ("--http", Some(config.http)),
        ("--peer", Some(config.peer)),
        ("--resp", config.resp),
        ("--resp-cluster", config.resp_cluster),
    ];
    for (index, (name, address)) in listeners.iter().enumerate() {
        let same = |other: &&(&str, Option<SocketAddr>)| {
            // Port 0 is no conflict: it stands for a disabled listener, or for a port that the system
            // chooses.
            address.is_some_and(|a| a.port() != 0 && other.1 == Some(a))
        };
        if let Some((other, _)) = listeners[..index].iter().find(same) {
            errors.push(format!("{other} and {name} must differ"));
        }
    }

    require(
        errors,
        !config.auth || config.root_token_file.is_some(),
        "--auth yes needs --root-token-file: the root token is required to create other tokens",
    );

    let connections = config.resp_connections;
    require(
        errors,
        (1..=RESP_CONNECTIONS_MAX).contains(&connections),
        format!("--resp-connections is {connections}, but must be from 1 to {RESP_CONNECTIONS_MAX}"),
    );

    let (version_max, lowest) = (config.cluster_version_max, ClusterVersion::PREVIOUS);
    require(
        errors,
        (lowest..=ClusterVersion::NEWEST).contains(&version_max),
        format!(
            "--cluster-version-max is {version_max}, but this build runs only at {lowest} or {}; choose one of \
             them, or remove the setting. An older cluster cannot be rolled back once this build has run \
             (docs/operations/availability.md#version-compatibility)",
            ClusterVersion::NEWEST
        ),
    );
}

fn check_bootstrap(config: &Config, errors: &mut Vec<String>) {
    let expect = config.bootstrap_expect;
    let seeds = config.seeds.len();
    require(
        errors,
        expect <= 1 || seeds >= 1,
        format!("--bootstrap-expect {expect} needs --seeds: the peer addresses of its nodes"),
    );
    require(
        errors,
        config.accepts_peers || expect <= 1 && seeds == 0,
        "a node of a cluster needs a peer port, but --peer is none, as it is by default with Redis's configuration; set \
         --peer (QUORATE_PEER)",
    );
    require(errors, expect <= NODES_MAX, format!("--bootstrap-expect must be at most {NODES_MAX}"));
    require(errors, seeds <= NODES_MAX, format!("--seeds takes at most {NODES_MAX} addresses"));

    let groups = config.groups as usize;
    let nodes = expect.clamp(1, NODES_MAX);
    let groups_max = REPLICAS_MAX * nodes / config.replication_factor.clamp(1, nodes);
    // `--groups` does not count the meta group.
    let groups_max = groups_max.min(GROUPS_MAX as usize - 1);
    require(
        errors,
        groups <= groups_max,
        format!(
            "--groups is {groups}, but must be at most {groups_max}, because a node has at most {REPLICAS_MAX} replicas"
        ),
    );

    let factors = 1..=NODES_MAX;
    require(
        errors,
        factors.contains(&config.replication_factor),
        format!("--replication-factor must be from 1 to {NODES_MAX}"),
    );
}

fn check_sizes(config: &Config, errors: &mut Vec<String>) {
    let default = Config::default();
    let mut check = |flag: &str, bytes: u64, range: RangeInclusive<u64>, typical: u64| {
        if !range.contains(&bytes) {
            let [given, min, max] = [bytes, *range.start(), *range.end()].map(format_size);
            let meant = intended_size(bytes, &range, typical).map(format_size);
            let suggestion = meant.map(|size| format!("; did you mean {size}?")).unwrap_or_default();
            errors.push(format!("{flag} is {given}, but must be from {min} to {max}{suggestion}"));
        }
    };
    check("--memory-max", config.memory_max, MEMORY_MAX_MIN..=64 * TIB, default.memory_max);
    if config.client_memory_max != 0 {
        check("--client-memory-max", config.client_memory_max, MIB..=64 * TIB, 512 * MIB);
    }
    if let Some(bytes) = config.idempotency_memory {
        check("--idempotency-memory", bytes, IDEMPOTENCY_MEMORY_MIN..=64 * TIB, 256 * MIB);
    }
    check("--value-max", config.value_max as u64, KIB..=VALUE_BYTES_CEILING as u64, default.value_max as u64);
    check("--log-segment", config.log_segment, LOG_SEGMENT_MIN..=GIB, default.log_segment);
    check("--snapshot-log", config.snapshot_log, 2 * KIB..=TIB, default.snapshot_log);
    check("--snapshot-rate", config.snapshot_rate, SNAPSHOT_RATE_MIN..=TIB, default.snapshot_rate);
}

/// Guesses the size that a number without a unit stands for: the valid one that is closest to `typical`.
fn intended_size(number: u64, range: &RangeInclusive<u64>, typical: u64) -> Option<u64> {
    let sizes = [KIB, MIB, GIB].into_iter().filter_map(|unit| number.checked_mul(unit));
    // A larger number already has a unit, or was meant as bytes.
    let plausible = sizes.filter(|size| number < 64 * KIB && range.contains(size));
    plausible.min_by_key(|&size| size.max(typical) / size.min(typical))
}

fn check_timing(config: &Config, errors: &mut Vec<String>) {
    let heartbeat = config.heartbeat;
    let shortest = config.election_min;
    let longest = config.election_max;
    let durations = [
        ("--request-timeout", config.request_timeout, SECOND..=REQUEST_TIMEOUT_MAX.as_millis() as u64),
        ("--heartbeat", heartbeat, 1..=10 * SECOND),
        ("--election-min", shortest, HEARTBEATS_PER_ELECTION_MIN..=MINUTE),
        ("--election-max", longest, HEARTBEATS_PER_ELECTION_MIN..=2 * MINUTE),
        ("--sync-within", config.sync_within, 0..=SYNC_WITHIN_MS_MAX),
        ("--verify-interval", config.verify_interval, 0..=365 * DAY),
        ("--slow-log", config.slow_log, 0..=HOUR),
        ("--timeout", config.timeout.saturating_mul(SECOND), 0..=365 * DAY),
        ("--tcp-keepalive", config.tcp_keepalive.saturating_mul(SECOND), 0..=TCP_KEEPALIVE_MAX),
        ("--replace-after", config.replace_after, SECOND..=365 * DAY),
        ("--snapshot-interval", config.snapshot_interval.saturating_mul(SECOND), SECOND..=30 * DAY),
    ];
    let show = |ms: u64| if ms == 0 { "0".to_owned() } else { format_duration(ms) };
    for (flag, ms, range) in durations.into_iter().filter(|(_, ms, range)| !range.contains(ms)) {
        let [given, min, max] = [ms, *range.start(), *range.end()].map(show);
        errors.push(format!("{flag} is {given}, but must be from {min} to {max}"));
    }

    require(
        errors,
        heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) <= shortest,
        format!(
            "--election-min ({shortest}ms) must be at least {HEARTBEATS_PER_ELECTION_MIN} times --heartbeat ({heartbeat}ms)"
        ),
    );
    require(
        errors,
        shortest < longest,
        format!("--election-min ({shortest}ms) must be below --election-max ({longest}ms)"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Config {
        Config { id: 1, ..Config::default() }
    }

    /// Changes a valid configuration with `spoil`, and returns the only problem that this causes.
    fn problem(spoil: impl FnOnce(&mut Config)) -> String {
        let mut config = good();
        spoil(&mut config);
        let found = problems(&config);
        assert_eq!(found.len(), 1, "{found:?}");
        found[0].clone()
    }

    #[test]
    fn default_config_with_id_is_valid() {
        assert_eq!(problems(&good()), Vec::<String>::new());
        assert_eq!(problems(&Config { bootstrap_expect: 1, ..good() }), Vec::<String>::new());
    }

    #[test]
    fn each_error_names_its_flag() {
        assert!(problem(|c| c.id = 0).starts_with("--id"));
        assert!(problem(|c| c.peer = c.http).starts_with("--http and --peer"));
        assert_eq!(problem(|c| c.resp_cluster = c.resp), "--resp and --resp-cluster must differ");
        assert_eq!(
            problem(|c| c.resp_connections = 0),
            "--resp-connections is 0, but must be from 1 to 1000000"
        );
        assert!(problem(|c| c.auth = true).starts_with("--auth yes needs --root-token-file"));
        assert!(problem(|c| c.bootstrap_expect = 3).starts_with("--bootstrap-expect 3 needs --seeds"));
        assert!(problem(|c| c.groups = 65).starts_with("--groups"));
        assert!(problem(|c| c.replication_factor = 0).starts_with("--replication-factor"));
        assert!(problem(|c| c.memory_max = 0).starts_with("--memory-max"));
        assert!(problem(|c| c.value_max = 65 << 20).starts_with("--value-max"));
        assert!(problem(|c| c.log_segment = 1000).starts_with("--log-segment"));
        assert!(problem(|c| c.snapshot_log = 0).starts_with("--snapshot-log"));
        assert!(problem(|c| c.snapshot_interval = 0).starts_with("--snapshot-interval"));
        assert!(problem(|c| c.sync_within = 1001).starts_with("--sync-within"));
        assert!(problem(|c| c.request_timeout = 60_001).starts_with("--request-timeout"));
        assert!(problem(|c| c.heartbeat = 0).starts_with("--heartbeat"));
        assert!(
            problem(|c| c.heartbeat = 101).starts_with("--election-min (300ms) must be at least 3 times")
        );
        assert!(problem(|c| c.election_max = 300).starts_with("--election-min (300ms) must be below"));
    }

    #[test]
    fn idempotency_memory_is_neither_tiny_nor_above_the_memory_limit() {
        let refused = |bytes| problem(|c| c.idempotency_memory = Some(bytes));
        assert!(refused(0).ends_with("but must be from 16KiB to 64TiB"));
        assert!(refused(256).ends_with("did you mean 256MiB?"));
        assert_eq!(
            refused(5 * GIB),
            "--idempotency-memory is 5GiB, but must be at most the memory limit of 4GiB; choose a lower \
             value, or raise --memory-max"
        );

        for bytes in [16 * KIB, 4 * GIB] {
            assert_eq!(problems(&Config { idempotency_memory: Some(bytes), ..good() }), Vec::<String>::new());
        }
    }

    #[test]
    fn boundary_values_are_valid() {
        let config = Config { groups: 64, heartbeat: 50, election_min: 150, log_segment: 1 << 20, ..good() };
        assert_eq!(problems(&config), Vec::<String>::new());
    }

    #[test]
    fn absurd_values_are_refused_with_the_range_and_a_suggestion() {
        let expected = "--memory-max is 4B, but must be from 8MiB to 64TiB; did you mean 4GiB?";
        assert_eq!(problem(|c| c.memory_max = 4), expected);
        assert!(problem(|c| c.memory_max = 512).ends_with("did you mean 512MiB?"));
        assert!(problem(|c| c.snapshot_log = 64).ends_with("did you mean 64MiB?"));
        assert_eq!(
            problem(|c| c.replace_after = 300),
            "--replace-after is 300ms, but must be from 1s to 365d"
        );
    }
}
