//! `quorate namespace`: what each namespace may hold, and what it holds.

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::client::CliRequest;
use crate::confirm::{ask, must_ask};
use crate::error::{About, Failure};
use crate::output::Format;
use crate::session::ApiSession;
use crate::table::{Table, human};
use quorate_common::config::units;
use quorate_common::namespace::{Eviction, KeyEventLetters, LoaderSettings, NamespaceSettings, Replication};
use quorate_util::redact::redact_url;
use quorate_common::api_types::NamespaceView;

const NAMESPACES: &str = "/v1/namespaces";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List the namespaces
    List,
    /// Change settings of a namespace, or make one
    Set {
        /// Its name, or the number that SELECT takes
        namespace: String,
        /// How keys are chosen that make room: none, lru, lfu, s3-fifo, volatile-ttl, volatile-lru, volatile-lfu or
        /// volatile-s3-fifo
        #[arg(long)]
        eviction: Option<Eviction>,
        /// When writes are acknowledged
        #[arg(long, value_name = "KIND")]
        replication: Option<Replication>,
        /// Most bytes in the whole cluster, such as 2GiB; 0: no bound
        #[arg(long, value_name = "SIZE", value_parser = units::size)]
        max_bytes: Option<u64>,
        /// Most keys in the whole cluster; 0: no bound
        #[arg(long, value_name = "N")]
        max_keys: Option<u64>,
        /// Time to live of keys that are written without one, such as 1h; 0: they never expire
        #[arg(long, value_name = "TIME", value_parser = milliseconds)]
        default_ttl: Option<u64>,
        /// Longest time to live, such as 30d; 0: no bound
        #[arg(long, value_name = "TIME", value_parser = milliseconds)]
        max_ttl: Option<u64>,
        /// By how much a time to live may be shortened at random, so that keys do not expire together; at most 50
        #[arg(long, value_name = "PERCENT")]
        ttl_jitter: Option<u64>,
        /// Time after which keys go that nobody uses, such as 7d; 0: they stay
        #[arg(long, value_name = "TIME", value_parser = milliseconds)]
        idle_ttl: Option<u64>,
        /// Most operations a second through each node; 0: no bound
        #[arg(long, value_name = "N")]
        operations_per_second: Option<u64>,
        /// Size from which on values are compressed, such as 1KiB; 0: none are
        #[arg(long, value_name = "SIZE", value_parser = units::size)]
        compress_from: Option<u64>,
        /// Where missing keys are fetched, such as http://origin/{key}; empty: nowhere
        #[arg(long, value_name = "URL")]
        loader: Option<String>,
        /// Events about keys that subscribers are told of, in Redis's letters, such as KEx; empty: none
        #[arg(long, value_name = "LETTERS")]
        key_events: Option<KeyEventLetters>,
    },
    /// Delete a namespace with all its keys
    Delete {
        /// Its name
        namespace: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a `quorate namespace` command.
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
            let wanted = NamespaceSettings {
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
                loader: loader.map(LoaderSettings::at),
                key_events,
            };
            set(session, &namespace, wanted).await
        }
        NamespaceCommand::Delete { namespace, yes } => delete(session, &namespace, yes).await,
    }
}

async fn list(mut session: ApiSession) -> Result<(), Failure> {
    let answer = session.client.call(CliRequest::new(Method::GET, NAMESPACES, About::Cluster)).await?;
    match session.output.format {
        Format::Json => session.output.json(&answer.body)?,
        Format::Table | Format::Raw => session.output.line(&table(&answer.rows("namespaces")?))?,
    }
    Ok(())
}

/// Sends the whole settings: what the namespace has, and over it what was asked for.
async fn set(mut session: ApiSession, name: &str, wanted: NamespaceSettings) -> Result<(), Failure> {
    let all = session.client.call(CliRequest::new(Method::GET, NAMESPACES, About::Cluster)).await?;
    let known: Vec<NamespaceView> = all.rows("namespaces")?;
    let now = known.into_iter().find(|one| one.name == name).map(|one| one.settings).unwrap_or_default();
    let settings = serde_json::json!(wanted.over(now));
    let request = CliRequest::new(Method::PUT, path(name), About::Cluster).json(&settings);
    let answer = session.client.call(request).await?;
    match session.output.format {
        Format::Json => session.output.json(&answer.body)?,
        Format::Table | Format::Raw => {
            let settings: NamespaceSettings = answer.read()?;
            let eviction = settings.eviction.map_or("as default", Eviction::name);
            let (max_bytes, max_keys) =
                (bound_of(settings.max_bytes, human), bound_of(settings.max_keys, |keys| keys.to_string()));
            let others = others(&settings);
            session.output.line(&format!(
                "{name}: eviction {eviction}, most bytes {max_bytes}, most keys {max_keys}, {others}"
            ))?
        }
    }
    Ok(())
}

async fn delete(mut session: ApiSession, name: &str, yes: bool) -> Result<(), Failure> {
    if must_ask(yes)? {
        ask(&format!("All keys of the namespace {name} are deleted."))?;
    }
    let answer = session.client.call(CliRequest::new(Method::DELETE, path(name), About::Cluster)).await?;
    match session.output.format {
        Format::Json => session.output.json(&answer.body)?,
        Format::Table | Format::Raw => session.output.line(&format!("deleted {name}"))?,
    }
    Ok(())
}

fn path(name: &str) -> String {
    format!("{NAMESPACES}/{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

fn bound_of(max: Option<u64>, show: impl Fn(u64) -> String) -> String {
    max.map_or_else(|| "-".to_owned(), show)
}

/// Reads a time as milliseconds. 0 needs no unit.
fn milliseconds(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { units::duration(text).map(|time| time.as_millis() as u64) }
}

/// Returns the settings about lifetimes, rates and compression in words.
fn others(settings: &NamespaceSettings) -> String {
    let all = [
        settings.replication.map(|kind| kind.name().to_owned()),
        settings.default_ttl_ms.map(|ms| format!("ttl {}", units::duration_text(ms))),
        settings.max_ttl_ms.map(|ms| format!("ttl at most {}", units::duration_text(ms))),
        settings.ttl_jitter_percent.map(|percent| format!("ttl less up to {percent} %")),
        settings.idle_ttl_ms.map(|ms| format!("unused at most {}", units::duration_text(ms))),
        settings.operations_per_second.map(|rate| format!("{rate} operations/s")),
        settings.compress_min_bytes.map(|bytes| format!("compressed from {}", human(bytes))),
        settings.loader.as_ref().map(|loader| format!("from {}", redact_url(&loader.url))),
    ];
    let given: Vec<String> = all.into_iter().flatten().collect();
    if given.is_empty() { "no other bounds".to_owned() } else { given.join(", ") }
}

fn table(namespaces: &[NamespaceView]) -> String {
    let mut table = Table::new(&["NAMESPACE", "KEYS", "MOST", "BYTES", "MOST", "EVICTION", "OTHERS"]);
    for NamespaceView { name, settings, eviction, keys, bytes: held, .. } in namespaces {
        table.row(vec![
            name.clone(),
            keys.to_string(),
            bound_of(settings.max_keys, |keys| keys.to_string()),
            human(*held),
            bound_of(settings.max_bytes, human),
            eviction.to_string(),
            others(settings),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_what_a_namespace_holds_and_may_hold() {
        let settings =
            NamespaceSettings { max_keys: Some(9), default_ttl_ms: Some(3_600_000), ..Default::default() };
        let shown = NamespaceView {
            name: "default".into(),
            settings,
            eviction: Eviction::Lru,
            keys: 5,
            bytes: 2048,
            expiring: 1,
        };
        let expected = "NAMESPACE  KEYS  MOST  BYTES  MOST  EVICTION  OTHERS\n\
                        default    5     9     2.0K   -     lru       ttl 1h\n";
        assert_eq!(table(&[shown]), expected);
    }
}
