//! `CONFIG`: settings, under Redis's names. The settings of the slow log can be changed on this node while it runs, and
//! what the connection's namespace may hold in the whole cluster. All others can only be read. To change them, start the
//! node with other options.

use std::time::Duration;

use bytes::Bytes;

use super::client_args::{is, number};
use super::{Call, help, no_subcommand, wrong_number};
use quorate_common::limits::{RESP_KEEPALIVE, SLOW_KEPT_MAX, TRACKED_KEYS_CEILING};
use quorate_common::namespace::{Eviction, KeyEventLetters};
use quorate_redis::commands::glob::Glob;
use quorate_redis::errors;
use crate::reply::quoted;
use crate::session::Face;
use quorate_redis::protocol::Value;

const HELP: &[&str] = &[
    "GET <pattern> [<pattern> ...]",
    "    Settings, in Redis's names.",
    "SET <name> <value> [<name> <value> ...]",
    "    Changes slowlog-log-slower-than and slowlog-max-len on this node, until it stops.",
    "    Changes maxmemory, maxmemory-policy and notify-keyspace-events of the selected database, in the whole cluster.",
    "RESETSTAT",
    "    Lets the figures of INFO count anew; those of /metrics go on.",
];

const SLOWER_THAN: &str = "slowlog-log-slower-than";
const KEPT_MAX: &str = "slowlog-max-len";
const MAX_BYTES: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";
const TRACKED_MAX: &str = "tracking-table-max-keys";
const EVENTS: &str = "notify-keyspace-events";

/// `CONFIG GET|SET|RESETSTAT|REWRITE|HELP`.
pub(super) async fn run(call: &Call<'_>) -> Value {
    let Some((subcommand, arguments)) = call.arguments.split_first() else {
        return Value::err("syntax error");
    };
    let word = subcommand.to_ascii_lowercase();
    match (word.as_slice(), arguments) {
        (b"get", [_, ..]) => get(&table(call), arguments),
        (b"set", [_, _, ..]) if arguments.len() % 2 == 0 => {
            set(call, arguments).await.err().unwrap_or(Value::OK)
        }
        (b"resetstat", []) => {
            call.shared.metrics.reset(call.node);
            Value::OK
        }
        (b"rewrite", []) => Value::err("The server is running without a config file"),
        (b"help", []) => help("CONFIG", HELP),
        (b"get" | b"set" | b"resetstat" | b"rewrite" | b"help", _) => wrong_number("config", subcommand),
        _ => no_subcommand("CONFIG", subcommand),
    }
}

/// The current settings, by name.
type SettingTable = Vec<(&'static str, String)>;

/// Returns every setting that clients can read.
fn table(call: &Call<'_>) -> SettingTable {
    let (config, slow) = (&call.shared.config, call.node.slow_log());
    let (address, cluster) = match call.session.face {
        Face::Plain => (config.resp, "no"),
        Face::Cluster => (config.resp_cluster, "yes"),
    };
    let slower_than_us = slow.from().map_or("-1".to_owned(), |from| from.as_micros().to_string());
    let text = str::to_owned;
    vec![
        ("appendfsync", text("always")),
        ("appendonly", text("yes")),
        ("bind", address.map(|address| address.ip().to_string()).unwrap_or_default()),
        ("cluster-enabled", text(cluster)),
        ("databases", call.context.databases.to_string()),
        ("latency-tracking", text("no")),
        ("lazyfree-lazy-user-flush", text("no")),
        ("maxclients", config.resp_connections.to_string()),
        (MAX_BYTES, maxmemory(call).to_string()),
        ("maxmemory-clients", call.shared.starting.client_memory().limit().to_string()),
        (POLICY, text(policy_name(call.node.settings_of(call.session.namespace).eviction))),
        (EVENTS, call.node.key_events_of(call.session.namespace).to_string()),
        ("port", call.session.client.local.port().to_string()),
        ("proto-max-bulk-len", config.value_max.to_string()),
        ("save", String::new()),
        (SLOWER_THAN, slower_than_us),
        (KEPT_MAX, slow.kept_max().to_string()),
        ("tcp-keepalive", RESP_KEEPALIVE.as_secs().to_string()),
        ("timeout", text("0")),
        (TRACKED_MAX, call.shared.tracker.keys_max().to_string()),
    ]
}

fn get(table: &SettingTable, patterns: &[Bytes]) -> Value {
    let patterns: Vec<Glob> =
        patterns.iter().map(|pattern| Glob::new(&pattern.to_ascii_lowercase())).collect();
    let asked = |name: &str| patterns.iter().any(|pattern| pattern.matches(name.as_bytes()));
    let matching = table.iter().filter(|(name, _)| asked(name));
    Value::Map(matching.map(|(name, value)| (Value::text(name), Value::Bulk(value.clone().into()))).collect())
}

/// Returns the most bytes that the connection's namespace may hold. Without a bound of its own, that is the bound of
/// this node.
pub(super) fn maxmemory(call: &Call<'_>) -> u64 {
    let own = call.node.settings_of(call.session.namespace).max_bytes;
    own.unwrap_or(call.shared.config.memory_max)
}

/// Returns Redis's name for a way to choose keys, or one like it if Redis does not know that way.
pub(super) fn policy_name(eviction: Option<Eviction>) -> &'static str {
    match eviction.unwrap_or_default() {
        Eviction::None => "noeviction",
        Eviction::Lru => "allkeys-lru",
        Eviction::Lfu => "allkeys-lfu",
        Eviction::S3Fifo => "allkeys-s3-fifo",
        volatile => volatile.name(),
    }
}

/// A change that can be made.
#[derive(Debug, Clone, PartialEq, Eq)]
enum SettingChange {
    SlowerThan(Option<Duration>),
    KeptMax(usize),
    TrackedMax(usize),
    MaxBytes(Option<u64>),
    Policy(Eviction),
    Events(KeyEventLetters),
}

impl SettingChange {
    /// Returns whether the whole cluster has the setting.
    fn is_shared(&self) -> bool {
        matches!(self, Self::MaxBytes(_) | Self::Policy(_) | Self::Events(_))
    }
}

/// Makes all changes, or none if one of them is impossible.
async fn set(call: &Call<'_>, pairs: &[Bytes]) -> Result<(), Value> {
    let changes = changes(&table(call), pairs)?;
    if changes.iter().any(SettingChange::is_shared) {
        let namespace = call.session.namespace.to_string();
        let changed = call.node.change_namespace(&namespace, |settings| {
            for change in &changes {
                match change {
                    SettingChange::MaxBytes(max) => settings.max_bytes = *max,
                    SettingChange::Policy(eviction) => settings.eviction = Some(*eviction),
                    SettingChange::Events(letters) => settings.key_events = Some(letters.clone()),
                    SettingChange::SlowerThan(_)
                    | SettingChange::KeptMax(_)
                    | SettingChange::TrackedMax(_) => {}
                }
            }
        });
        changed.await.map_err(|error| errors::answer(&error))?;
    }
    let slow = call.node.slow_log();
    for change in changes {
        match change {
            SettingChange::SlowerThan(from) => slow.set_from(from),
            SettingChange::KeptMax(kept_max) => slow.set_kept_max(kept_max),
            SettingChange::TrackedMax(keys_max) => call.shared.tracker.set_keys_max(keys_max),
            SettingChange::MaxBytes(_) | SettingChange::Policy(_) | SettingChange::Events(_) => {}
        }
    }
    Ok(())
}

/// Reads the changes. A value that the setting already has is always accepted.
fn changes(table: &SettingTable, pairs: &[Bytes]) -> Result<Vec<SettingChange>, Value> {
    let mut changes = Vec::new();
    for pair in pairs.chunks(2) {
        let [name, value] = pair else { return Err(Value::err("syntax error")) };
        let Some((name, current)) = table.iter().find(|(known, _)| is(name, known)) else {
            let name = quoted(name);
            return Err(Value::err(format_args!(
                "Unknown option or number of arguments for CONFIG SET - '{name}'"
            )));
        };
        match *name {
            SLOWER_THAN => changes.push(SettingChange::SlowerThan(
                u64::try_from(within(name, value, -1, i64::MAX)?).ok().map(Duration::from_micros),
            )),
            KEPT_MAX => {
                changes.push(SettingChange::KeptMax(within(name, value, 0, SLOW_KEPT_MAX as i64)? as usize))
            }
            TRACKED_MAX => {
                let keys_max = within(name, value, 1, TRACKED_KEYS_CEILING as i64)? as usize;
                changes.push(SettingChange::TrackedMax(keys_max));
            }
            MAX_BYTES => {
                let max = memory(value).ok_or_else(|| failed(name, "argument must be a memory value"))?;
                changes.push(SettingChange::MaxBytes(Some(max).filter(|max| *max > 0)));
            }
            POLICY => {
                let known = Eviction::ALL.into_iter().find(|way| is(value, policy_name(Some(*way))));
                changes.push(SettingChange::Policy(known.ok_or_else(|| failed(name, NO_POLICY))?));
            }
            EVENTS => {
                let letters = String::from_utf8_lossy(value).parse().map_err(|error| failed(name, error))?;
                changes.push(SettingChange::Events(letters));
            }
            _ if is(value, current) => {}
            _ => return Err(failed(name, by_start(name))),
        }
    }
    Ok(changes)
}

const NO_POLICY: &str = "argument(s) must be one of the following: noeviction, allkeys-lru, allkeys-lfu, \
    allkeys-s3-fifo, volatile-ttl, volatile-lru, volatile-lfu, volatile-s3-fifo";

/// Parses a size as Redis does: `100mb` has units of 1024, `100m` units of 1000.
fn memory(text: &[u8]) -> Option<u64> {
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

/// Parses a number within bounds, both inclusive.
fn within(name: &str, value: &Bytes, min: i64, max: i64) -> Result<i64, Value> {
    match number(value) {
        None => Err(failed(name, "argument couldn't be parsed into an integer")),
        Some(number) if (min..=max).contains(&number) => Ok(number),
        Some(_) => Err(failed(name, format_args!("argument must be between {min} and {max} inclusive"))),
    }
}

fn failed(name: &str, why: impl std::fmt::Display) -> Value {
    Value::err(format_args!("CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

/// Returns why a setting cannot be changed, and which option sets it.
fn by_start(name: &str) -> &'static str {
    match name {
        "bind" | "port" => {
            "can't set immutable config: --resp and --resp-cluster set it when the node starts"
        }
        "maxclients" => "can't set immutable config: --resp-connections sets it when the node starts",
        "maxmemory-clients" => "can't set immutable config: --client-memory-max sets it when the node starts",
        "proto-max-bulk-len" => "can't set immutable config: --value-max sets it when the node starts",
        _ => "can't set immutable config",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<Bytes> {
        text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    fn table() -> SettingTable {
        let all = [
            ("appendonly", "yes"),
            (MAX_BYTES, "99"),
            (POLICY, "noeviction"),
            (EVENTS, ""),
            (SLOWER_THAN, "-1"),
            (KEPT_MAX, "128"),
        ];
        all.map(|(name, value)| (name, value.to_owned())).to_vec()
    }

    #[test]
    fn settings_are_told_by_pattern() {
        let expected = vec![(Value::text("maxmemory"), Value::text("99"))];
        assert_eq!(get(&table(), &words("MAXMEMORY")), Value::Map(expected));
        let Value::Map(found) = get(&table(), &words("slow* appendonly")) else { panic!("it is a map") };
        assert_eq!(found.len(), 3);
    }

    #[test]
    fn a_change_is_read_or_all_are_refused() {
        let read = |text: &str| changes(&table(), &words(text));
        let good = "appendonly YES slowlog-log-slower-than 0 slowlog-max-len 7 maxmemory 2kb maxmemory-policy allkeys-lru notify-keyspace-events KEx";
        let expected = vec![
            SettingChange::SlowerThan(Some(Duration::ZERO)),
            SettingChange::KeptMax(7),
            SettingChange::MaxBytes(Some(2048)),
            SettingChange::Policy(Eviction::Lru),
            SettingChange::Events("xKE".parse().unwrap()),
        ];
        assert_eq!(read(good), Ok(expected));
        assert_eq!(read("slowlog-log-slower-than -1"), Ok(vec![SettingChange::SlowerThan(None)]));
        assert_eq!(read("maxmemory 0"), Ok(vec![SettingChange::MaxBytes(None)]));
        for refused in [
            "appendonly no",
            "maxmemory -1",
            "maxmemory 1x",
            "maxmemory 99999999999999999999",
            "maxmemory-policy allkeys-random",
            "hz 10",
            "notify-keyspace-events Kq",
            "slowlog-log-slower-than x",
            "slowlog-log-slower-than -2",
            "slowlog-max-len -1",
            "slowlog-max-len 10001",
        ] {
            let answer = read(&format!("slowlog-log-slower-than -1 {refused}"));
            assert!(matches!(answer, Err(Value::Error(_))), "{refused}");
        }
    }
}
