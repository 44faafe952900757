//! `quorate namespace`: lists, configures and deletes namespaces.

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_common::api_types::NamespaceView;
use quorate_common::config::units;
use quorate_common::namespace::{
    EvictionPolicy, KeyspaceEventFlags, LoaderSettings, NamespaceSettings, ReplicationMode,
};
use quorate_util::redact::redact_url;

use crate::api_client::CliRequest;
use crate::command_context::ApiSession;
use crate::error::{Failure, Subject};
use crate::output::confirm_unless;
use crate::text_format::{Table, format_bytes};

const NAMESPACES: &str = "/v1/namespaces";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List the namespaces
    List,
    /// Create a namespace or change its settings
    Set {
        /// Namespace name, or database number as for SELECT
        namespace: String,
        /// Eviction policy: none, lru, lfu, s3-fifo, volatile-ttl, volatile-lru, volatile-lfu or
        /// volatile-s3-fifo
        #[arg(long)]
        eviction: Option<EvictionPolicy>,
        /// Replication mode, which decides when writes are acknowledged
        #[arg(long, value_name = "MODE")]
        replication: Option<ReplicationMode>,
        /// Cluster-wide quota in bytes, such as 2GiB; 0: unlimited
        #[arg(long, value_name = "SIZE", value_parser = units::size)]
        max_bytes: Option<u64>,
        /// Cluster-wide quota in keys; 0: unlimited
        #[arg(long, value_name = "N")]
        max_keys: Option<u64>,
        /// TTL of keys that are written without one, such as 1h; 0: they never expire
        #[arg(long, value_name = "TIME", value_parser = milliseconds)]
        default_ttl: Option<u64>,
        /// Maximum TTL, such as 30d; 0: unlimited
        #[arg(long, value_name = "TIME", value_parser = milliseconds)]
        max_ttl: Option<u64>,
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
        compress_from: Option<u64>,
        /// Origin URL for read-through of missing keys, such as http://origin/{key}; empty: disabled
        #[arg(long, value_name = "URL")]
        loader: Option<String>,
        /// Keyspace events to publish, as notify-keyspace-events flags such as KEx; empty: none
        #[arg(long, value_name = "FLAGS")]
        key_events: Option<KeyspaceEventFlags>,
    },
    /// Delete a namespace with all its keys
    Delete {
        /// Namespace name
        namespace: String,
        /// Do not prompt for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) async fn run(session: ApiSession, command: NamespaceCommand) -> Result<(), Failure> {
    match command {
        NamespaceCommand::List => list(session).await,
        NamespaceCommand::Set {
            namespace,
            eviction,
            replication,
            max_bytes,
            max_keys,
            default_ttl: default_ttl_ms,
            max_ttl: max_ttl_ms,
            ttl_jitter: ttl_jitter_percent,
            idle_ttl: idle_ttl_ms,
            operations_per_second,
            compress_from: compress_min_bytes,
            loader,
            key_events,
        } => {
            let requested = NamespaceSettings {
                eviction,
                replication,
                max_bytes,
                max_keys,
                default_ttl_ms,
                max_ttl_ms,
                ttl_jitter_percent,
                idle_ttl_ms,
                operations_per_second,
                compress_min_bytes,
                loader: loader.map(LoaderSettings::with_url),
                key_events,
            };
            set(session, &namespace, requested).await
        }
        NamespaceCommand::Delete { namespace, yes } => delete(session, &namespace, yes).await,
    }
}

async fn list(mut session: ApiSession) -> Result<(), Failure> {
    let response = session.client.call(CliRequest::get(NAMESPACES)).await?;
    session.output.response(&response, || Ok(table(&response.rows("namespaces")?)))
}

/// Merges the requested settings over the namespace's current ones, and sends the complete result.
async fn set(mut session: ApiSession, name: &str, requested: NamespaceSettings) -> Result<(), Failure> {
    let all = session.client.call(CliRequest::get(NAMESPACES)).await?;
    let known: Vec<NamespaceView> = all.rows("namespaces")?;
    let current = known.into_iter().find(|one| one.name == name).map(|one| one.settings).unwrap_or_default();
    let settings = serde_json::json!(requested.merged_over(current));
    let request = CliRequest::new(Method::PUT, path(name), Subject::Cluster).json(&settings);
    let response = session.client.call(request).await?;
    session.output.response(&response, || {
        let settings: NamespaceSettings = response.read()?;
        let eviction = settings.eviction.map_or("as default", EvictionPolicy::name);
        let max_bytes = format_limit(settings.max_bytes, format_bytes);
        let max_keys = format_limit(settings.max_keys, |keys| keys.to_string());
        let others = other_settings(&settings);
        Ok(format!("{name}: eviction {eviction}, max bytes {max_bytes}, max keys {max_keys}, {others}"))
    })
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
fn milliseconds(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { units::duration(text).map(|time| time.as_millis() as u64) }
}

fn other_settings(settings: &NamespaceSettings) -> String {
    let all = [
        settings.replication.map(|kind| kind.name().to_owned()),
        settings.default_ttl_ms.map(|ms| format!("ttl {}", units::format_duration(ms))),
        settings.max_ttl_ms.map(|ms| format!("max ttl {}", units::format_duration(ms))),
        settings.ttl_jitter_percent.map(|percent| format!("ttl jitter {percent} %")),
        settings.idle_ttl_ms.map(|ms| format!("idle ttl {}", units::format_duration(ms))),
        settings.operations_per_second.map(|rate| format!("{rate} operations/s")),
        settings.compress_min_bytes.map(|bytes| format!("compressed from {}", format_bytes(bytes))),
        settings.loader.as_ref().map(|loader| format!("from {}", redact_url(&loader.url))),
    ];
    let given: Vec<String> = all.into_iter().flatten().collect();
    if given.is_empty() { "no other limits".to_owned() } else { given.join(", ") }
}

fn table(namespaces: &[NamespaceView]) -> String {
    let mut table = Table::new(&["NAMESPACE", "KEYS", "MAX", "BYTES", "MAX", "EVICTION", "OTHERS"]);
    for NamespaceView { name, settings, eviction, keys, bytes: used_bytes, .. } in namespaces {
        table.row(vec![
            name.clone(),
            keys.to_string(),
            format_limit(settings.max_keys, |keys| keys.to_string()),
            format_bytes(*used_bytes),
            format_limit(settings.max_bytes, format_bytes),
            eviction.to_string(),
            other_settings(settings),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_usage_and_quotas() {
        let settings =
            NamespaceSettings { max_keys: Some(9), default_ttl_ms: Some(3_600_000), ..Default::default() };
        let shown = NamespaceView {
            name: "default".into(),
            settings,
            eviction: EvictionPolicy::Lru,
            keys: 5,
            bytes: 2048,
            expiring: 1,
        };
        let expected = "NAMESPACE  KEYS  MAX  BYTES  MAX  EVICTION  OTHERS\n\
                        default    5     9    2.0K   -    lru       ttl 1h\n";
        assert_eq!(table(&[shown]), expected);
    }
}
