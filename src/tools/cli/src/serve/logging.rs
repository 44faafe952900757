//! Initialises a node's logging: the destination, the format, the reloadable filter, and span export.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{Stderr, Write as _};
use std::sync::LazyLock;

use quorate_auth::audit;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output;
use quorate_config::log_filter::{self, LogFilterError};
use quorate_config::settings::{LogFormat, Settings};
use tokio::runtime::Handle;
use tracing::Level;
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, fmt, reload};

use super::log_writer::LogWriter;

#[cfg(feature = "otlp")]
pub(super) use super::otlp::Exporter as SpanExporter;

const OPENRAFT: &str = "openraft";

static STDERR: LazyLock<LogWriter<Stderr>> = LazyLock::new(|| LogWriter::new(std::io::stderr()));

/// A layer that receives events and spans.
pub(super) type Sink = Box<dyn tracing_subscriber::Layer<Registry> + Send + Sync>;

/// An uninhabited exporter, for builds without the `otlp` feature.
#[cfg(not(feature = "otlp"))]
#[derive(Debug)]
pub(super) enum SpanExporter {}

#[cfg(not(feature = "otlp"))]
impl SpanExporter {
    /// Is never called, because there is no exporter.
    pub(super) async fn stop(self) {
        match self {}
    }
}

/// Starts the log on stderr, and starts to send spans if the settings say so. The caller must stop the
/// exporter at the end.
pub(super) fn start(settings: &Settings, runtime: &Handle) -> Result<Option<SpanExporter>, Failure> {
    let filter = parse(&settings.log).map_err(|error| Failure::usage("Invalid --log", error.to_string()))?;
    let audit = audit_filter(&filter);
    let (filter, handle) = reload::Layer::new(filter);
    let (exporter, spans) = export(settings, runtime)?.unzip();
    let lines = lines(settings.log_format).with_filter(filter.or(audit)).boxed();
    let sinks: Vec<Sink> = spans.into_iter().chain([lines]).collect();
    tracing_subscriber::registry().with(sinks).init();
    log_filter::register(&settings.log, move |text| {
        let filter = parse(text)?;
        handle.reload(filter).map_err(|error| LogFilterError::Invalid(error.to_string()))
    });
    Ok(exporter)
}

/// Writes the message of each later panic like a log line. The default hook would block its thread on a full
/// stderr, before the panic could be handled.
pub(super) fn log_panics() {
    std::panic::set_hook(Box::new(|info| {
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {info}\n", thread.name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text += &format!("stack backtrace:\n{backtrace}");
        }

        let _ = (&*STDERR).write_all(text.as_bytes());
    }));
}

#[cfg(feature = "otlp")]
fn export(settings: &Settings, runtime: &Handle) -> Result<Option<(SpanExporter, Sink)>, Failure> {
    let started = |endpoint: &String| super::otlp::start(endpoint, settings.node.id, runtime);
    settings.otlp_endpoint.as_ref().map(started).transpose()
}

/// Exports nothing. A build without the `otlp` feature rejects `--otlp-endpoint` when it reads the
/// settings.
#[cfg(not(feature = "otlp"))]
fn export(_settings: &Settings, _runtime: &Handle) -> Result<Option<(SpanExporter, Sink)>, Failure> {
    Ok(None)
}

fn parse(filter: &str) -> Result<Targets, LogFilterError> {
    log_filter::validate(filter)?;
    let targets: Targets =
        filter.parse().map_err(|error: ParseError| LogFilterError::Invalid(error.to_string()))?;
    // openraft floods the log at the levels below `ERROR`, so it is limited to errors unless the filter
    // names it.
    let names_openraft = targets.iter().any(|(target, _)| target == OPENRAFT);
    if names_openraft || !targets.would_enable(OPENRAFT, &Level::ERROR) {
        return Ok(targets);
    }
    Ok(targets.with_target(OPENRAFT, Level::ERROR))
}

/// Returns the filter for the audit log, which applies beside the reloadable one, so that a client cannot
/// silence it. Only a configured filter that names the audit log's target can disable it.
fn audit_filter(configured: &Targets) -> Targets {
    let named = configured.iter().find(|(target, _)| *target == audit::TARGET);
    Targets::new().with_target(audit::TARGET, named.map_or(LevelFilter::INFO, |(_, level)| level))
}

fn lines(format: LogFormat) -> Sink {
    let colour = output::on_terminal() && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
    let lines = fmt::layer().with_writer(|| &*STDERR);
    match format {
        LogFormat::Human => lines.with_ansi(colour).boxed(),
        LogFormat::Json => lines.json().boxed(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openraft_logs_only_errors_unless_the_filter_names_it() {
        let module = format!("{OPENRAFT}::core");
        let logs = |filter: &str, level| parse(filter).unwrap().would_enable(&module, &level);
        assert!(logs("debug", Level::ERROR) && !logs("debug", Level::WARN));
        assert!(logs("info,openraft=debug", Level::DEBUG));
        assert!(logs(&format!("info,{module}=debug"), Level::DEBUG));
        assert!(!logs("off", Level::ERROR));
    }

    #[test]
    fn audit_log_is_enabled_unless_the_configured_filter_names_it() {
        let logs = |filter| audit_filter(&parse(filter).unwrap()).would_enable(audit::TARGET, &Level::INFO);
        assert!(logs("off") && logs("warn,quorate=error"));
        assert!(!logs("info,quorate::audit=off"));
    }

    #[test]
    fn filter_accepts_levels_and_targets() {
        assert!(parse("quorate::request=debug,info").is_ok());
        for odd in ["quorate=loud", "a=b=c", "quorate[=debug"] {
            assert!(parse(odd).is_err(), "{odd}");
        }
    }
}
