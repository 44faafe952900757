//! `quorate namespace`: lists, configures and deletes namespaces.

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_cli_io::api_client::CliRequest;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, Subject};
use quorate_cli_io::output::confirm_unless;
use quorate_cli_io::text_format::{Table, format_bytes};
use quorate_config::namespace::{
    EvictionPolicy, KeyspaceEventFlags, MEMORY_QUOTA_MIN, NamespaceSettings, ReplicationMode,
};
use quorate_config::{ConfigError, units};
use quorate_primitives::key::NUMBERED_NAMESPACES;
use quorate_primitives::redact::redact_url;
use serde::Deserialize;
use serde_json::{Map, Value, json};

const NAMESPACES: &str = "/v1/namespaces";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List the namespaces
    List,
    /// Create a namespace or change its settings
    Set(SetArgs),
    /// Delete a namespace with all its keys
    Delete {
        /// Namespace name
        namespace: String,
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// Namespace name, or database number as for SELECT
    namespace: String,
    /// Give this name to an existing Redis database, with its keys and settings. Default: a new database
    #[arg(long, value_name = "N", value_parser = numbered_database)]
    db: Option<u16>,
    /// Eviction policy: none, lru, lfu, s3-fifo, volatile-ttl, volatile-lru, volatile-lfu,
    /// volatile-s3-fifo, or a Redis name such as noeviction or allkeys-lru
    #[arg(long)]
    eviction: Option<EvictionPolicy>,
    /// Replication mode, which decides when writes are acknowledged
    #[arg(long, value_name = "MODE")]
    replication_mode: Option<ReplicationMode>,
    /// Cluster-wide memory quota, such as 2GiB; 0: unlimited
    #[arg(long, value_name = "SIZE", value_parser = memory_quota)]
    memory_max: Option<u64>,
    /// Cluster-wide quota in keys; 0: unlimited
    #[arg(long, value_name = "N")]
    keys_max: Option<u64>,
    /// TTL of keys that are written without one, such as 1h; 0: they never expire
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    default_ttl: Option<u64>,
    /// Maximum TTL, such as 30d; 0: unlimited
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    ttl_max: Option<u64>,
    /// Shorten TTLs randomly by up to this percentage, so that keys do not all expire at once; at most 50
    #[arg(long, value_name = "PERCENT")]
    ttl_jitter: Option<u64>,
    /// Remove keys that are unused for this long, such as 7d; 0: never
    #[arg(long, value_name = "TIME", value_parser = milliseconds)]
    idle_ttl: Option<u64>,
    /// Rate limit in operations per second, per node; 0: unlimited
    #[arg(long, value_name = "N")]
    operations_per_second: Option<u64>,
    /// Compress values of at least this size, such as 1KiB; 0: disabled
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    compress_min: Option<u64>,
    /// Origin URL for read-through of missing keys, such as http://origin/{key}; empty: disabled
    #[arg(long, value_name = "URL")]
    loader: Option<String>,
    /// Whether the loader's origin serves reads while the cache is unavailable
    #[arg(long, value_name = "BOOL", value_parser = quorate_config::settings::yes_no)]
    fail_open: Option<bool>,
    /// Keyspace events to publish, as notify-keyspace-events flags such as KEx; empty: none
    #[arg(long, value_name = "FLAGS")]
    key_events: Option<KeyspaceEventFlags>,
}

pub(crate) async fn run(session: ApiSession, command: NamespaceCommand) -> Result<(), Failure> {
    match command {
        NamespaceCommand::List => list(session).await,
        NamespaceCommand::Set(args) => set(session, args).await,
        NamespaceCommand::Delete { namespace, yes } => delete(session, &namespace, yes).await,
    }
}

/// A namespace as the cluster reports it. The response to a change has no usage and no effective policy.
#[derive(Debug, Deserialize)]
pub(crate) struct Namespace {
    name: String,
    db: u16,
    settings: Settings,
    #[serde(default)]
    eviction: String,
    #[serde(default)]
    keys: u64,
    #[serde(default)]
    bytes: u64,
}

/// The settings of a namespace. [`NamespaceSettings`] refuses what it does not know, because the server
/// validates requests with it.
#[derive(Debug, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
struct Settings {
    known: NamespaceSettings,
    /// The flag and value of each setting whose name or value this build does not know.
    unknown: Vec<(String, String)>,
}

impl TryFrom<Map<String, Value>> for Settings {
    type Error = serde_json::Error;

    fn try_from(all: Map<String, Value>) -> serde_json::Result<Self> {
        let is_known =
            |(name, value): &(String, Value)| NamespaceSettings::deserialize(json!({ name: value })).is_ok();
        let (known, unknown): (Map<_, _>, Map<_, _>) = all.into_iter().partition(is_known);

        let shown = |value: Value| match value {
            Value::String(text) => text,
            // It may contain a URL, which a table shows only in redacted form.
            Value::Object(_) => "(see --output json)".to_owned(),
            other => other.to_string(),
        };
        let unknown = unknown.into_iter().map(|(name, value)| (name.replace('_', "-"), shown(value)));
        Ok(Self { known: serde_json::from_value(known.into())?, unknown: unknown.collect() })
    }
}

impl Settings {
    /// Returns the namespace's own eviction policy.
    fn eviction(&self) -> Option<&str> {
        let unknown = self.unknown.iter().find(|(flag, _)| flag == "eviction");
        unknown.map(|(_, policy)| policy.as_str()).or(self.known.eviction.map(EvictionPolicy::name))
    }

    /// Like [`other_settings`], followed by the unknown settings.
    fn others(&self) -> Vec<(&str, String)> {
        let unknown = self.unknown.iter().filter(|(flag, _)| flag != "eviction");
        let mut all: Vec<(&str, String)> = other_settings(&self.known).collect();
        all.extend(unknown.map(|(flag, value)| (flag.as_str(), value.clone())));
        all
    }
}

async fn list(mut session: ApiSession) -> Result<(), Failure> {
    let response = session.client.call(CliRequest::get(NAMESPACES)).await?;
    session.output.response(&response, || Ok(table(&response.rows("namespaces")?)))
}

async fn set(mut session: ApiSession, args: SetArgs) -> Result<(), Failure> {
    // 0 and an empty URL clear a setting, which is `null` in a merge patch.
    let limit = |number: Option<u64>| number.map(|number| json!((number > 0).then_some(number)));
    let mut loader = args.loader.map(|url| if url.is_empty() { Value::Null } else { json!({ "url": url }) });
    if let Some(fail_open) = args.fail_open {
        loader.get_or_insert_default()["fail_open"] = fail_open.into();
    }

    let fields = [
        ("db", args.db.map(Value::from)),
        ("eviction", args.eviction.map(|policy| json!(policy))),
        ("replication_mode", args.replication_mode.map(|mode| json!(mode))),
        ("memory_max_bytes", limit(args.memory_max)),
        ("keys_max", limit(args.keys_max)),
        ("default_ttl_ms", limit(args.default_ttl)),
        ("ttl_max_ms", limit(args.ttl_max)),
        ("ttl_jitter_percent", limit(args.ttl_jitter)),
        ("idle_ttl_ms", limit(args.idle_ttl)),
        ("operations_per_second", limit(args.operations_per_second)),
        ("compress_min_bytes", limit(args.compress_min)),
        ("loader", loader),
        ("key_events", args.key_events.map(|flags| json!(flags))),
    ];
    let patch = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));

    let request = CliRequest::new(Method::PATCH, path(&args.namespace), Subject::Cluster);
    let response = session.client.call(request.json(&Value::Object(patch.collect()))).await?;
    session.output.response(&response, || Ok(describe(&response.read()?)))
}

/// Formats a namespace with one line for each setting, under the name of its flag.
fn describe(Namespace { name, db, settings, .. }: &Namespace) -> String {
    let eviction = settings.eviction().unwrap_or("inherited from default");
    let unlimited = || "unlimited".to_owned();
    let quotas = [
        ("eviction", eviction.to_owned()),
        ("memory-max", settings.known.memory_max_bytes.map_or_else(unlimited, format_bytes)),
        ("keys-max", settings.known.keys_max.map_or_else(unlimited, |keys| keys.to_string())),
    ];
    let mut lines = vec![format!("namespace {name} is database {db} (Redis: SELECT {db})")];
    let all = quotas.into_iter().chain(settings.others());
    lines.extend(all.map(|(flag, value)| format!("  {flag:<21}  {value}")));
    lines.join("\n")
}

async fn delete(mut session: ApiSession, name: &str, yes: bool) -> Result<(), Failure> {
    confirm_unless(yes, &format!("All keys of the namespace {name} will be deleted."))?;
    let response = session.client.call(CliRequest::new(Method::DELETE, path(name), Subject::Cluster)).await?;
    session.output.response(&response, || Ok(format!("deleted {name}")))
}

fn path(name: &str) -> String {
    format!("{NAMESPACES}/{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

fn format_limit(max: Option<u64>, show: impl Fn(u64) -> String) -> String {
    max.map_or_else(|| "-".to_owned(), show)
}

/// Parses a duration and returns it in milliseconds. `0` needs no unit.
fn milliseconds(text: &str) -> Result<u64, units::ParseError> {
    if text == "0" { Ok(0) } else { units::duration(text).map(|time| time.as_millis() as u64) }
}

/// Parses `--db`, which must be one of the numbered databases. The cluster assigns higher numbers
/// automatically, in ascending order. Requesting such a number would use up all those below it, so only a
/// restore does that.
fn numbered_database(text: &str) -> Result<u16, ConfigError> {
    text.parse().ok().filter(|db| *db < NUMBERED_NAMESPACES).ok_or_else(|| {
        ConfigError::new(format!(
            "expected 0 to {}; higher numbers are assigned automatically, so omit --db to get one",
            NUMBERED_NAMESPACES - 1
        ))
    })
}

/// Parses a memory quota. `0` means unlimited.
fn memory_quota(text: &str) -> Result<u64, ConfigError> {
    let bytes = units::size(text)?;
    if bytes == 0 || bytes >= MEMORY_QUOTA_MIN {
        return Ok(bytes);
    }
    let number = text.trim_end_matches(char::is_alphabetic).trim();
    Err(ConfigError::new(format!(
        "{bytes} bytes is below the minimum of 1MiB; did you mean {number}MiB or {number}GiB?"
    )))
}

/// Returns the flag and value of each setting that is set, except for the quotas and the eviction policy.
fn other_settings(settings: &NamespaceSettings) -> impl Iterator<Item = (&'static str, String)> {
    let all = [
        ("replication-mode", settings.replication_mode.map(|mode| mode.name().to_owned())),
        ("default-ttl", settings.default_ttl_ms.map(units::format_duration)),
        ("ttl-max", settings.ttl_max_ms.map(units::format_duration)),
        ("ttl-jitter", settings.ttl_jitter_percent.map(|percent| format!("{percent}%"))),
        ("idle-ttl", settings.idle_ttl_ms.map(units::format_duration)),
        ("operations-per-second", settings.operations_per_second.map(|rate| rate.to_string())),
        ("compress-min", settings.compress_min_bytes.map(format_bytes)),
        ("loader", settings.loader.as_ref().map(|loader| redact_url(&loader.url).to_string())),
        ("fail-open", settings.loader.as_ref().filter(|loader| loader.fail_open).map(|_| "yes".to_owned())),
        (
            "key-events",
            settings.key_events.as_ref().map(ToString::to_string).filter(|flags| !flags.is_empty()),
        ),
    ];
    all.into_iter().filter_map(|(flag, value)| Some((flag, value?)))
}

fn table(namespaces: &[Namespace]) -> String {
    let mut table =
        Table::new(&["NAMESPACE", "DB", "KEYS", "KEYS-MAX", "MEMORY", "MEMORY-MAX", "EVICTION", "SETTINGS"]);
    for Namespace { name, db, settings, eviction, keys, bytes: used_bytes } in namespaces {
        let others: Vec<String> =
            settings.others().iter().map(|(flag, value)| format!("{flag} {value}")).collect();
        table.row(vec![
            name.clone(),
            db.to_string(),
            keys.to_string(),
            format_limit(settings.known.keys_max, |keys| keys.to_string()),
            format_bytes(*used_bytes),
            format_limit(settings.known.memory_max_bytes, format_bytes),
            eviction.clone(),
            if others.is_empty() { "-".to_owned() } else { others.join(", ") },
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiny_memory_quota_is_refused_with_a_suggestion() {
        assert!(memory_quota("4").unwrap_err().to_string().ends_with("did you mean 4MiB or 4GiB?"));
        assert_eq!((memory_quota("0"), memory_quota("1MiB")), (Ok(0), Ok(1 << 20)));
    }

    #[test]
    fn table_shows_usage_and_quotas() {
        let known =
            NamespaceSettings { keys_max: Some(9), default_ttl_ms: Some(3_600_000), ..Default::default() };
        let shown = Namespace {
            name: "default".into(),
            db: 0,
            settings: Settings { known, unknown: Vec::new() },
            eviction: "lru".into(),
            keys: 5,
            bytes: 2048,
        };
        let expected = "NAMESPACE  DB  KEYS  KEYS-MAX  MEMORY  MEMORY-MAX  EVICTION  SETTINGS\n\
                        default    0   5     9         2.0K    -           lru       default-ttl 1h\n";
        assert_eq!(table(&[shown]), expected);
    }

    #[test]
    fn settings_of_a_newer_release_are_shown() {
        let settings = json!({ "eviction": "arc", "keys_max": 9, "tier_max": 2 });
        let json = json!({ "name": "a", "db": 1, "settings": settings, "eviction": "arc" });
        let shown: Namespace = serde_json::from_value(json).unwrap();

        let words = |text: String| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words(describe(&shown)).ends_with("eviction arc memory-max unlimited keys-max 9 tier-max 2"));
        assert!(words(table(&[shown])).ends_with("arc tier-max 2"));
    }

    #[test]
    fn automatic_database_numbers_cannot_be_chosen() {
        // The numbers from 1024 on are assigned automatically.
        assert_eq!(numbered_database("1023"), Ok(1023));
        for refused in ["1024", "11023", "99999"] {
            assert!(numbered_database(refused).unwrap_err().to_string().contains("omit --db"), "{refused}");
        }
    }
}
