//! `CONFIG`: settings under their Redis names.
//!
//! The settings of the slow log and the ACL log, `acl-pubsub-default`, the latency threshold, the save points
//! and the size of the tracking table can be changed at runtime, for this node only. The limits on memory and
//! connections, the eviction policy, keyspace events and the password change for the whole cluster, and
//! persist. All other settings are read-only and come from startup options.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind};
use quorate_auth::DEFAULT_USER;
use quorate_auth::limits::ACL_LOG_ENTRIES_MAX;
use quorate_cluster::{SettingChanges, TinyMemory};
use quorate_commands::planners::args::{is_keyword, syntax_error};
use quorate_commands::planners::glob::Glob;
use quorate_commands::protocol::Value;
use quorate_config::namespace::{EvictionPolicy, KeyspaceEventFlags};
use quorate_config::online::{EVICTION_POLICY as POLICY, KEYSPACE_EVENTS as EVENTS, MEMORY_MAX};
use quorate_config::saves::SavePoints;
use quorate_node::errors::partly_applied;
use quorate_telemetry::limits::SLOW_KEPT_MAX;

use super::{Call, help, number, subcommand_error};
use crate::limits::TRACKED_KEYS_CEILING;
use crate::reply::quoted;
use crate::session::ListenerKind;

const HELP: &[&str] = &[
    "GET <pattern> [<pattern> ...]",
    "    Return the settings that match the patterns.",
    "SET <name> <value> [<name> <value> ...]",
    "    Changes latency-monitor-threshold, save, slowlog-log-slower-than and slowlog-max-len on this node, until it stops.",
    "    Changes maxmemory, maxmemory-policy, maxmemory-clients, maxclients, notify-keyspace-events and requirepass in the whole cluster.",
    "RESETSTAT",
    "    Reset the statistics of INFO. The counters of /metrics are not affected.",
];

const REDACTED: &str = "(redacted)";
const REQUIREPASS: &str = "requirepass";
const ACL_LOG_MAX_LEN: &str = "acllog-max-len";
const PUBSUB_DEFAULT: &str = "acl-pubsub-default";
const DATABASES: &str = "databases";
const SLOWER_THAN: &str = "slowlog-log-slower-than";
const SLOWLOG_MAX_LEN: &str = "slowlog-max-len";
const SPIKE_THRESHOLD: &str = "latency-monitor-threshold";
const MAX_BYTES: &str = "maxmemory";
const CLIENTS_MAX: &str = "maxclients";
const CLIENT_BYTES_MAX: &str = "maxmemory-clients";
const SAVE: &str = "save";
const TRACKED_MAX: &str = "tracking-table-max-keys";

pub(super) async fn run(call: &mut Call<'_>) -> Value {
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };
    let name = subcommand.to_ascii_lowercase();
    match (name.as_slice(), arguments) {
        (b"get", [_, ..]) => get(&table(call), arguments),
        (b"set", [_, _, ..]) if arguments.len() % 2 == 0 => {
            set(call, arguments).await.err().unwrap_or(Value::OK)
        }
        (b"resetstat", []) => {
            call.shared.metrics.reset(call.node);
            Value::OK
        }
        (b"rewrite", []) => Value::err("The server is running without a config file"),
        (b"rewrite", _) => Value::err("wrong number of arguments for 'config|rewrite' command"),
        (b"help", []) => help("CONFIG", HELP),
        _ => subcommand_error("CONFIG", subcommand),
    }
}

/// The current settings, by name.
type SettingTable = Vec<(&'static str, String)>;

fn table(call: &Call<'_>) -> SettingTable {
    let config = &call.shared.config;
    let slow = call.node.slow_log();
    let (address, cluster) = match call.session.listener_kind {
        ListenerKind::Standalone => (config.resp, "no"),
        ListenerKind::Cluster => (config.resp_cluster, "yes"),
    };
    let slower_than_us = slow.threshold().map_or("-1".to_owned(), |from| from.as_micros().to_string());
    let text = str::to_owned;
    let authenticator = call.node.authenticator();
    let has_password =
        authenticator.subscribe().borrow().get(DEFAULT_USER).is_some_and(|user| !user.accepts_any_password());

    let mut table = vec![
        (
            PUBSUB_DEFAULT,
            text(if authenticator.has_all_channels() { "allchannels" } else { "resetchannels" }),
        ),
        ("aclfile", config.acl_file.as_ref().map(|file| file.display().to_string()).unwrap_or_default()),
        (ACL_LOG_MAX_LEN, authenticator.log().max_len().to_string()),
        ("appendfsync", text("always")),
        ("appendonly", text("yes")),
        ("bind", address.map(|address| address.ip().to_string()).unwrap_or_default()),
        ("cluster-enabled", text(cluster)),
        (DATABASES, call.context.databases.to_string()),
        (SPIKE_THRESHOLD, call.shared.latency_spikes.threshold_ms().to_string()),
        ("latency-tracking", text("yes")),
        ("lazyfree-lazy-user-flush", text("no")),
        (CLIENTS_MAX, call.node.config().resp_connections.to_string()),
        (MAX_BYTES, maxmemory(call).to_string()),
        (CLIENT_BYTES_MAX, call.shared.starting.client_memory().limit().to_string()),
        (POLICY, text(maxmemory_policy(call))),
        (EVENTS, call.node.namespaces().key_events_of(call.session.namespace).to_string()),
        ("port", call.session.client.local.port().to_string()),
        ("protected-mode", text(config.protected_mode.name())),
        ("proto-max-bulk-len", config.value_max.to_string()),
        // The password cannot be shown, because only its hash is stored.
        (REQUIREPASS, text(if has_password { REDACTED } else { "" })),
        (
            SAVE,
            if follows_save_points(call) {
                call.node.storage().save_points().to_string()
            } else {
                String::new()
            },
        ),
        (SLOWER_THAN, slower_than_us),
        (SLOWLOG_MAX_LEN, slow.max_len().to_string()),
        ("tcp-keepalive", config.tcp_keepalive.to_string()),
        ("timeout", config.timeout.to_string()),
        (TRACKED_MAX, call.shared.tracker.keys_max().to_string()),
        ("unixsocket", config.unixsocket.as_ref().map(|path| path.display().to_string()).unwrap_or_default()),
    ];

    // Backup scripts use `dbfilename` and `dir` to find the dump file.
    if let Some(name) = &config.dbfilename {
        let dir = config.data_dir.canonicalize().unwrap_or_else(|_| config.data_dir.clone());
        table.extend([("dbfilename", name.display().to_string()), ("dir", dir.display().to_string())]);
    }
    table
}

fn follows_save_points(call: &Call<'_>) -> bool {
    call.shared.config.dbfilename.is_some()
        && call.node.metadata_store().get().is_none_or(|metadata| metadata.nodes.len() == 1)
}

fn get(table: &SettingTable, patterns: &[Bytes]) -> Value {
    // Hide `databases` from `CONFIG GET *`, which `redis_exporter` sends. With the setting, it exports two
    // series for each of the more than 1,000 databases, even if that is empty. Without the setting it does
    // so only for 16, and for any other that has keys.
    let hides_databases = patterns.iter().all(|pattern| pattern == "*");
    let patterns: Vec<Glob> =
        patterns.iter().map(|pattern| Glob::new(&pattern.to_ascii_lowercase())).collect();
    let is_requested = |name: &str| {
        let is_hidden = hides_databases && name == DATABASES;
        !is_hidden && patterns.iter().any(|pattern| pattern.matches(name.as_bytes()))
    };
    let matching = table.iter().filter(|(name, _)| is_requested(name));
    Value::Map(matching.map(|(name, value)| (Value::text(name), Value::Bulk(value.clone().into()))).collect())
}

/// Returns the memory quota of the connection's namespace, or this node's memory limit if it has none.
pub(super) fn maxmemory(call: &Call<'_>) -> u64 {
    let own = call.node.namespaces().settings_of(call.session.namespace).memory_max_bytes;
    own.unwrap_or(call.node.config().memory_max)
}

/// Returns Redis's name for the eviction policy of the connection's namespace.
pub(super) fn maxmemory_policy(call: &Call<'_>) -> &'static str {
    call.node.namespaces().settings_of(call.session.namespace).eviction.unwrap_or_default().redis_name()
}

/// A validated change of one setting.
#[derive(Debug, Clone, PartialEq, Eq)]
enum SettingChange {
    SlowerThan(Option<Duration>),
    SlowlogMaxLen(usize),
    TrackedMax(usize),
    AclLogMaxLen(usize),
    AllChannels(bool),
    Password(Bytes),
    SpikeThresholdMs(u64),
    SavePoints(SavePoints),
    /// A setting of the whole cluster, under Quorate's name for it, and its new value. With `None`, each
    /// node uses the value that it was started with.
    Cluster(&'static str, Option<String>),
}

/// Applies all changes, or none if one is invalid.
async fn set(call: &mut Call<'_>, pairs: &[Bytes]) -> Result<(), Value> {
    let changes = parse_changes(&table(call), pairs)?;
    let schedules_dumps =
        |change: &SettingChange| matches!(change, SettingChange::SavePoints(points) if !points.is_empty());
    if changes.iter().any(schedules_dumps) && !follows_save_points(call) {
        let reason = "only a single node with --dbfilename has save points; use `quorate backup schedule`";
        return Err(set_error(SAVE, reason));
    }

    set_replicated(call, &changes).await?;
    let slow = call.node.slow_log();
    for change in changes {
        match change {
            SettingChange::SlowerThan(from) => slow.set_threshold(from),
            SettingChange::SlowlogMaxLen(max_len) => slow.set_max_len(max_len),
            SettingChange::TrackedMax(keys_max) => call.shared.tracker.set_keys_max(keys_max),
            SettingChange::SpikeThresholdMs(ms) => call.shared.latency_spikes.set_threshold_ms(ms),
            SettingChange::AclLogMaxLen(max_len) => call.node.authenticator().log().set_max_len(max_len),
            SettingChange::AllChannels(has_all) => call.node.authenticator().set_all_channels(has_all),
            SettingChange::SavePoints(points) => call.node.storage().set_save_points(points),
            SettingChange::Cluster(..) | SettingChange::Password(_) => {}
        }
    }
    Ok(())
}

/// Changes the password and the settings of the cluster. They are committed separately, so the settings are
/// validated before the password changes.
async fn set_replicated(call: &mut Call<'_>, changes: &[SettingChange]) -> Result<(), Value> {
    let mut password = None;
    let mut settings = SettingChanges::new();
    for change in changes {
        if let SettingChange::Password(new) = change {
            password = Some(new);
        }
        if let SettingChange::Cluster(name, value) = change {
            settings.insert((*name).to_owned(), value.clone());
        }
    }
    let mut validated = None;

    // `TinyMemory::Accepted` allows a memory limit below the usual minimum, because Redis tools set
    // `maxmemory 1` to make a server full.
    if !settings.is_empty() {
        validated =
            Some(call.node.settings().validate(&settings, TinyMemory::Accepted).await.map_err(refusal)?);
    }
    if let Some(password) = password {
        super::acl::set_default_password(call, password).await?;
    }
    let Some(validated) = validated else { return Ok(()) };
    match call.node.settings().commit(validated, call.session.request(call.node)).await {
        Ok(()) => Ok(()),
        Err(error) if password.is_some() => Err(partly_applied(error).into()),
        Err(error) => Err(refusal(error)),
    }
}

fn refusal(error: Error) -> Value {
    match error.kind {
        ErrorKind::InvalidValue | ErrorKind::Conflict => {
            Value::err(format_args!("CONFIG SET failed - {}", error.detail))
        }
        _ => error.into(),
    }
}

/// Parses the name-value pairs of `CONFIG SET`. Setting an immutable option to its current value is accepted.
fn parse_changes(table: &SettingTable, pairs: &[Bytes]) -> Result<Vec<SettingChange>, Value> {
    let mut changes = Vec::new();
    for pair in pairs.chunks(2) {
        let [name, value] = pair else { return Err(syntax_error()) };
        let Some((name, current)) = table.iter().find(|(known, _)| is_keyword(name, known)) else {
            let name = quoted(name);
            return Err(Value::err(format_args!(
                "Unknown option or number of arguments for CONFIG SET - '{name}'"
            )));
        };

        let in_range = |min, max| parse_in_range(name, value, min, max);
        let text = String::from_utf8_lossy(value);
        // In Redis, 0 means no limit. Quorate always has one, so 0 selects the limit that each node
        // was started with.
        let memory = || match parse_memory(value) {
            Some(bytes) => Ok((bytes > 0).then(|| bytes.to_string())),
            None => Err(set_error(name, "argument must be a memory value")),
        };

        changes.push(match *name {
            SLOWER_THAN => SettingChange::SlowerThan(
                u64::try_from(in_range(-1, i64::MAX)?).ok().map(Duration::from_micros),
            ),
            SLOWLOG_MAX_LEN => SettingChange::SlowlogMaxLen(in_range(0, SLOW_KEPT_MAX as i64)? as usize),
            TRACKED_MAX => SettingChange::TrackedMax(in_range(1, TRACKED_KEYS_CEILING as i64)? as usize),
            ACL_LOG_MAX_LEN => SettingChange::AclLogMaxLen(in_range(0, ACL_LOG_ENTRIES_MAX as i64)? as usize),
            PUBSUB_DEFAULT if is_keyword(value, "allchannels") => SettingChange::AllChannels(true),
            PUBSUB_DEFAULT if is_keyword(value, "resetchannels") => SettingChange::AllChannels(false),
            PUBSUB_DEFAULT => {
                return Err(set_error(
                    name,
                    "argument(s) must be one of the following: allchannels, resetchannels",
                ));
            }
            // A tool that writes back what it has read must not set a password that everyone knows.
            REQUIREPASS if value == REDACTED => {
                return Err(set_error(name, "this text stands for a hidden password"));
            }
            REQUIREPASS => SettingChange::Password(value.clone()),
            SPIKE_THRESHOLD => SettingChange::SpikeThresholdMs(in_range(0, i64::MAX)?.cast_unsigned()),
            SAVE => SettingChange::SavePoints(
                text.parse().map_err(|_| set_error(name, "Invalid save parameters"))?,
            ),
            MAX_BYTES => SettingChange::Cluster(MEMORY_MAX, memory()?),
            CLIENT_BYTES_MAX => SettingChange::Cluster("client-memory-max", memory()?),
            CLIENTS_MAX => {
                SettingChange::Cluster("resp-connections", Some(in_range(1, u32::MAX.into())?.to_string()))
            }
            POLICY => {
                text.parse::<EvictionPolicy>().map_err(|_| set_error(name, NO_POLICY))?;
                SettingChange::Cluster(POLICY, Some(text.into_owned()))
            }
            EVENTS => {
                text.parse::<KeyspaceEventFlags>().map_err(|error| set_error(name, error))?;
                SettingChange::Cluster(EVENTS, Some(text.into_owned()))
            }
            _ if is_keyword(value, current) => continue,
            _ => return Err(set_error(name, immutable_reason(name))),
        });
    }

    Ok(changes)
}

const NO_POLICY: &str = "argument(s) must be one of the following: noeviction, allkeys-lru, allkeys-lfu, \
    allkeys-random, allkeys-s3-fifo, volatile-ttl, volatile-lru, volatile-lfu, volatile-random, volatile-s3-fifo";

/// Parses a size as Redis does: `100mb` has units of 1024, `100m` units of 1000.
fn parse_memory(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?.to_ascii_lowercase();
    let (number, unit) =
        text.split_at(text.find(|digit: char| !digit.is_ascii_digit()).unwrap_or(text.len()));
    let units = [
        ("", 1),
        ("b", 1),
        ("k", 1000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    let (_, bytes) = units.into_iter().find(|(known, _)| *known == unit)?;
    number.parse::<u64>().ok()?.checked_mul(bytes)
}

fn parse_in_range(name: &str, value: &Bytes, min: i64, max: i64) -> Result<i64, Value> {
    match number(value) {
        None => Err(set_error(name, "argument couldn't be parsed into an integer")),
        Some(number) if (min..=max).contains(&number) => Ok(number),
        Some(_) => Err(set_error(name, format_args!("argument must be between {min} and {max} inclusive"))),
    }
}

fn set_error(name: &str, reason: impl std::fmt::Display) -> Value {
    Value::err(format_args!("CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
}

/// Returns the error for an immutable setting, naming the startup option that sets it.
fn immutable_reason(name: &str) -> &'static str {
    match name {
        "bind" | "port" => {
            "can't set immutable config: --resp and --resp-cluster set it when the node starts"
        }
        "tcp-keepalive" | "timeout" | "unixsocket" => {
            "can't set immutable config: the flag of the same name sets it when the node starts"
        }
        "proto-max-bulk-len" => "can't set immutable config: --value-max sets it when the node starts",
        _ => "can't set immutable config",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(text: &str) -> Vec<Bytes> {
        text.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect()
    }

    fn table() -> SettingTable {
        let all = [
            ("appendonly", "yes"),
            (MAX_BYTES, "99"),
            (POLICY, "noeviction"),
            (EVENTS, ""),
            (SLOWER_THAN, "-1"),
            (SLOWLOG_MAX_LEN, "128"),
        ];
        all.map(|(name, value)| (name, value.to_owned())).to_vec()
    }

    #[test]
    fn config_get_matches_patterns() {
        let expected = vec![(Value::text("maxmemory"), Value::text("99"))];
        assert_eq!(get(&table(), &args("MAXMEMORY")), Value::Map(expected));
        let Value::Map(found) = get(&table(), &args("slow* appendonly")) else { panic!("expected a map") };
        assert_eq!(found.len(), 3);
    }

    #[test]
    fn config_set_rejects_all_changes_if_one_is_invalid() {
        let read = |text: &str| parse_changes(&table(), &args(text));
        let good = "appendonly YES slowlog-log-slower-than 0 slowlog-max-len 7 maxmemory 2kb maxmemory-policy allkeys-lru notify-keyspace-events KEx";
        let expected = vec![
            SettingChange::SlowerThan(Some(Duration::ZERO)),
            SettingChange::SlowlogMaxLen(7),
            SettingChange::Cluster(MEMORY_MAX, Some("2048".into())),
            SettingChange::Cluster(POLICY, Some("allkeys-lru".into())),
            SettingChange::Cluster(EVENTS, Some("KEx".into())),
        ];
        assert_eq!(read(good), Ok(expected));
        assert_eq!(read("slowlog-log-slower-than -1"), Ok(vec![SettingChange::SlowerThan(None)]));
        assert_eq!(read("maxmemory 0"), Ok(vec![SettingChange::Cluster(MEMORY_MAX, None)]));
        for invalid in [
            "appendonly no",
            "maxmemory -1",
            "maxmemory 1x",
            "maxmemory 99999999999999999999",
            "maxmemory-policy random",
            "hz 10",
            "notify-keyspace-events Kq",
            "slowlog-log-slower-than x",
            "slowlog-log-slower-than -2",
            "slowlog-max-len -1",
            "slowlog-max-len 10001",
        ] {
            let result = read(&format!("slowlog-log-slower-than -1 {invalid}"));
            assert!(matches!(result, Err(Value::Error(_))), "{invalid}");
        }
    }
}
