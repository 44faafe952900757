//! Configuration validation, which runs before anything is opened. Performs no I/O.

use std::net::SocketAddr;

use quorate_base::limits::{GROUPS_MAX, VALUE_BYTES_CEILING};

use super::Config;
use crate::limits::{NODES_MAX, SYNC_WITHIN_MS_MAX};

/// The smallest segment of the log, in bytes.
pub const LOG_SEGMENT_MIN: u64 = 1 << 20;
/// The lowest limit on snapshot bytes sent in one second. With less, one chunk would take too long.
pub const SNAPSHOT_RATE_MIN: u64 = 64 << 10;
/// The number of heartbeats that must fit into the shortest election timeout, so that two may be lost.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;

/// Validates `config`. Returns one message for each problem, naming the flags involved; empty if the
/// configuration is valid.
pub fn problems(config: &Config) -> Vec<String> {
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
    require(errors, config.resp_connections >= 1, "--resp-connections must be at least 1");
}

fn check_bootstrap(config: &Config, errors: &mut Vec<String>) {
    let (expect, seeds) = (config.bootstrap_expect, config.seeds.len());
    require(
        errors,
        expect <= 1 || seeds >= 1,
        format!("--bootstrap-expect {expect} needs --seeds: the peer addresses of its nodes"),
    );
    require(errors, expect <= NODES_MAX, format!("--bootstrap-expect must be at most {NODES_MAX}"));
    require(errors, seeds <= NODES_MAX, format!("--seeds takes at most {NODES_MAX} addresses"));
    // `--groups` does not count the meta group.
    require(errors, config.groups < GROUPS_MAX, format!("--groups must be at most {}", GROUPS_MAX - 1));
    let factors = 1..=NODES_MAX;
    require(
        errors,
        factors.contains(&config.replication_factor),
        format!("--replication-factor must be from 1 to {NODES_MAX}"),
    );
}

fn check_sizes(config: &Config, errors: &mut Vec<String>) {
    require(errors, config.memory_max >= 1, "--memory-max must be at least 1 byte");
    let value = 1..=VALUE_BYTES_CEILING;
    require(
        errors,
        value.contains(&config.value_max),
        format!("--value-max must be from 1 byte to {}MiB", VALUE_BYTES_CEILING >> 20),
    );
    require(
        errors,
        config.log_segment >= LOG_SEGMENT_MIN,
        format!("--log-segment must be at least {}MiB", LOG_SEGMENT_MIN >> 20),
    );
    require(errors, config.snapshot_log >= 1, "--snapshot-log must be at least 1 byte");
    require(errors, config.snapshot_rate >= SNAPSHOT_RATE_MIN, "--snapshot-rate must be at least 64KiB");
    require(errors, config.snapshot_interval >= 1, "--snapshot-interval must be at least 1s");
}

fn check_timing(config: &Config, errors: &mut Vec<String>) {
    let (heartbeat, shortest, longest) = (config.heartbeat, config.election_min, config.election_max);
    require(
        errors,
        config.sync_within <= SYNC_WITHIN_MS_MAX,
        format!("--sync-within must be at most {SYNC_WITHIN_MS_MAX}ms"),
    );
    require(errors, heartbeat >= 1, "--heartbeat must be at least 1ms");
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
        assert_eq!(problem(|c| c.resp_connections = 0), "--resp-connections must be at least 1");
        assert!(problem(|c| c.auth = true).starts_with("--auth yes needs --root-token-file"));
        assert!(problem(|c| c.bootstrap_expect = 3).starts_with("--bootstrap-expect 3 needs --seeds"));
        assert!(problem(|c| c.groups = 1025).starts_with("--groups"));
        assert!(problem(|c| c.replication_factor = 0).starts_with("--replication-factor"));
        assert!(problem(|c| c.memory_max = 0).starts_with("--memory-max"));
        assert!(problem(|c| c.value_max = 65 << 20).starts_with("--value-max"));
        assert!(problem(|c| c.log_segment = 1000).starts_with("--log-segment"));
        assert!(problem(|c| c.snapshot_log = 0).starts_with("--snapshot-log"));
        assert!(problem(|c| c.snapshot_interval = 0).starts_with("--snapshot-interval"));
        assert!(problem(|c| c.sync_within = 1001).starts_with("--sync-within"));
        assert!(problem(|c| c.heartbeat = 0).starts_with("--heartbeat"));
        assert!(problem(|c| c.heartbeat = 84).starts_with("--election-min (250ms) must be at least 3 times"));
        assert!(problem(|c| c.election_max = 250).starts_with("--election-min (250ms) must be below"));
    }

    #[test]
    fn boundary_values_are_valid() {
        let config =
            Config { groups: 1024, heartbeat: 50, election_min: 150, log_segment: 1 << 20, ..good() };
        assert_eq!(problems(&config), Vec::<String>::new());
    }
}
