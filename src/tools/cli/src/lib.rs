//! The command-line interface of the `quorate` binary. It converts arguments to settings or requests, and
//! responses to text and exit codes.
//!
//! The binary only calls [`main`]. To add a command, add a variant to `Subcommands`, and a function that
//! takes its arguments and, if it needs a cluster, an `ApiSession`. It returns a `Failure` to select the
//! error message and the exit code. List the command in `help.rs`, and give it an example in `examples.rs`.
//! Only data goes to stdout; messages for the user go to stderr.
//!
//! Commands reach a running cluster only through the HTTP API, and contain no cluster logic. `serve` starts a
//! node in this process, and `demo` starts processes that run `serve`.

#![forbid(unsafe_code)]

mod capacity;
mod cgroup;
mod config;
mod demo;
mod doctor;
mod events;
mod examples;
mod export;
mod group;
mod help;
mod host;
mod invalidate;
mod key_stats;
mod kv;
pub mod limits;
mod lock;
mod log_filter;
mod mirror;
mod namespace;
mod node;
mod online_config;
mod operation;
mod process_setup;
mod process_title;
mod program_name;
mod rebalance;
mod redis_commands;
mod redis_config;
mod redis_databases;
#[cfg(test)]
mod reference_docs;
mod repair;
#[cfg(test)]
mod response_tests;
mod scan;
mod serve;
mod slow_log;
mod status;
mod tls;
mod token;
mod usage;
mod version_and_docs;
mod watch;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use futures_util::FutureExt as _;
use quorate_backup_import::{backup, versions};
use quorate_cli_io::command_context::{ApiSession, GlobalArgs};
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output;
use quorate_cli_io::output::{Format, Output};
use quorate_config::load::client_variable_warning;

use crate::config::ConfigCommand;

/// A Raft-replicated, strongly consistent, sharded cache, with an HTTP API and the Redis protocol
#[derive(Debug, Parser)]
#[command(name = "quorate", version = version_and_docs::LONG_VERSION, max_term_width = 110)]
struct Cli {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Start one node
    Serve(Box<serve::ServeArgs>),
    /// Start a local cluster for experiments
    Demo(demo::DemoArgs),
    /// Print a key's value
    Get(kv::KeyArgs),
    /// Set a key
    Set(kv::SetArgs),
    /// Delete a key
    Del(kv::DelArgs),
    /// Increment a key's integer value
    Incr(kv::IncrArgs),
    /// Invalidate all keys with a tag or a prefix
    Invalidate(invalidate::InvalidateArgs),
    /// List keys
    Scan(scan::ScanArgs),
    /// List the keys with the most recent reads and writes
    Hotkeys(key_stats::ReportArgs),
    /// List the keys that use the most memory
    Bigkeys(key_stats::ReportArgs),
    /// Print changes to keys until interrupted
    Watch(watch::WatchArgs),
    /// Run a command while holding a distributed lock
    Lock(lock::LockArgs),
    /// Continuously mirror keys to another cluster, to Redis or to Kafka
    Mirror(mirror::MirrorArgs),
    /// Raise versions and fencing tokens above those of another cluster, for a switch to a standby
    RaiseVersions(versions::RaiseVersionsArgs),
    /// Back up and restore all keys, using a directory or an S3 bucket
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Export a point-in-time copy of keys as JSON lines, Redis commands or a Redis dump
    Export(export::ExportArgs),
    /// Import keys from a Redis dump, a running Redis, another cluster, or JSON lines
    Import(quorate_backup_import::ImportArgs),
    /// Print a key's remaining TTL
    Ttl(kv::KeyArgs),
    /// Set a key's TTL
    Touch(kv::TouchArgs),
    /// Show the cluster: nodes, groups, health
    Status(status::StatusArgs),
    /// List, add, drain and remove nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// List and change Raft groups
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Migrate slots between groups
    #[command(subcommand)]
    Slots(group::SlotsCommand),
    /// List and cancel long-running operations
    #[command(subcommand)]
    Operation(operation::OperationCommand),
    /// Rebalance replicas, slots and leaders and wait for it; or show the plan, or pause rebalancing
    Rebalance(rebalance::RebalanceArgs),
    /// List, configure and delete namespaces
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Create, list, update and delete access tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Show or change the log filter of a running node
    #[command(subcommand)]
    Log(log_filter::LogCommand),
    /// Show the slow operations of all nodes, with their commands, keys and clients
    Slowlog(slow_log::SlowLogArgs),
    /// List recent elections, membership changes, repairs and changes of settings
    Events(events::EventsArgs),
    /// Estimate the memory, disk and CPU needed for a data set and load
    Plan(capacity::PlanArgs),
    /// Check or repair the data directory of a stopped node
    Repair(repair::RepairArgs),
    /// Diagnose a cluster or a local data directory, and suggest remedies
    Doctor(doctor::DoctorArgs),
    /// Show and change the settings of a running cluster, or check those of a node without starting it
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create and inspect TLS certificates
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Print the completion script for a shell
    Completion(version_and_docs::CompletionArgs),
    /// Print the manual page, or write one for each command
    Man(version_and_docs::ManArgs),
    /// Print the description of the HTTP API (OpenAPI 3.1)
    Openapi,
    /// Print the version, commit, build profile and features
    Version,
}

/// Runs the program with the process's arguments and environment.
pub fn main() -> ExitCode {
    if program_name::is(lock::watchdog::PROGRAM_NAME) {
        return lock::watchdog::run();
    }

    let (format, result) = if program_name::is_redis_server() {
        (Format::Table, redis_config::run_server())
    } else {
        match usage::parse() {
            Ok(cli) => (cli.global.output, run(cli)),
            // `usage::parse` returns an error only if the arguments request JSON output. Otherwise it
            // exits.
            Err(failure) => (Format::Json, Err(failure)),
        }
    };
    let Err(failure) = result else { return Exit::Done.into() };
    output::print_failure(&failure, format);
    failure.exit.into()
}

fn run(cli: Cli) -> Result<(), Failure> {
    output::set_message_format(cli.global.output);
    process_title::hide_secrets();
    let mut output = Output::new(cli.global.output);

    match cli.command {
        Subcommands::Serve(args) => serve::run(&args),
        Subcommands::Demo(args) => block_on(demo::run(args, output)),
        Subcommands::Plan(args) => capacity::run(&args, output),
        Subcommands::Repair(args) => repair::run(&args, output),
        Subcommands::Openapi => version_and_docs::openapi(output),
        Subcommands::Version => version_and_docs::version(output),
        Subcommands::Config(ConfigCommand::Validate(sources)) => config::validate(&sources, output),
        Subcommands::Config(ConfigCommand::Dump(sources)) => config::show_own(&sources, output),
        Subcommands::Config(ConfigCommand::FromRedis(args)) => redis_config::print_equivalent(&args, output),
        Subcommands::Config(ConfigCommand::Online(command)) => {
            run_with_session("config", cli.global, online_config::run, command)
        }
        Subcommands::Events(args) => run_with_session("events", cli.global, events::run, args),
        Subcommands::Tls(command) => tls::run(&command, output),
        Subcommands::Completion(args) => version_and_docs::completion(&args, Cli::command(), &mut output),
        Subcommands::Man(args) => version_and_docs::man(&args, help::command(), &mut output),
        Subcommands::Doctor(args) => run_with_session("doctor", cli.global, doctor::run, args),

        Subcommands::Get(args) => run_with_session("get", cli.global, kv::get, args),
        Subcommands::Set(args) => run_with_session("set", cli.global, kv::set, args),
        Subcommands::Del(args) => run_with_session("del", cli.global, kv::del, args),
        Subcommands::Incr(args) => run_with_session("incr", cli.global, kv::incr, args),
        Subcommands::Invalidate(args) => run_with_session("invalidate", cli.global, invalidate::run, args),
        Subcommands::Scan(args) => run_with_session("scan", cli.global, scan::run, args),
        Subcommands::Hotkeys(args) => run_with_session("hotkeys", cli.global, key_stats::hot_keys, args),
        Subcommands::Bigkeys(args) => run_with_session("bigkeys", cli.global, key_stats::big_keys, args),
        Subcommands::Watch(args) => run_with_session("watch", cli.global, watch::run, args),
        Subcommands::Lock(args) => run_with_session("lock", cli.global, lock::run, args),

        Subcommands::Mirror(args) => {
            // A mirror uses only `--from` and `--to`, so an `http` endpoint in the environment is no error.
            let mut global = cli.global;
            global.endpoints.clear();
            run_with_session("mirror", global, mirror::run, args)
        }
        Subcommands::RaiseVersions(args) => {
            run_with_session("raise-versions", cli.global, versions::run, args)
        }
        Subcommands::Backup(command) => run_with_session("backup", cli.global, backup::run, command),
        Subcommands::Export(args) => run_with_session("export", cli.global, export::run, args),
        Subcommands::Import(args) => run_with_session("import", cli.global, quorate_backup_import::run, args),
        Subcommands::Ttl(args) => run_with_session("ttl", cli.global, kv::ttl, args),
        Subcommands::Touch(args) => run_with_session("touch", cli.global, kv::touch, args),

        Subcommands::Status(args) => run_with_session("status", cli.global, status::run, args),
        Subcommands::Node(command) => run_with_session("node", cli.global, node::run, command),
        Subcommands::Group(command) => run_with_session("group", cli.global, group::run, command),
        Subcommands::Operation(command) => {
            run_with_session("operation", cli.global, operation::command, command)
        }
        Subcommands::Slots(command) => run_with_session("slots", cli.global, group::slots, command),
        Subcommands::Rebalance(args) => run_with_session("rebalance", cli.global, rebalance::run, args),
        Subcommands::Namespace(command) => run_with_session("namespace", cli.global, namespace::run, command),
        Subcommands::Token(command) => run_with_session("token", cli.global, token::run, command),
        Subcommands::Slowlog(args) => run_with_session("slowlog", cli.global, slow_log::run, args),
        Subcommands::Log(command) => run_with_session("log", cli.global, log_filter::run, command),
    }
}

/// Runs a command that connects to a cluster. `name` is the command's name, so that a hint never suggests
/// the command that has just failed.
fn run_with_session<A>(
    name: &str,
    global: GlobalArgs,
    command: impl AsyncFnOnce(ApiSession, A) -> Result<(), Failure>,
    args: A,
) -> Result<(), Failure> {
    // With JSON output, a script may parse stderr too.
    if global.output != Format::Json {
        for warning in std::env::vars_os().filter_map(|(name, _)| client_variable_warning(name.to_str()?)) {
            output::stderr(&format!("warning: {warning}\n"));
        }
    }
    let given = global.endpoint_urls()?;
    block_on(command(ApiSession::new(global)?, args)).map_err(|failure| failure.resolve_hint(name, &given))
}

fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Boxing gives all commands the same type of future, so the binary contains only one copy of the
    // runtime's loop.
    runtime.block_on(command.boxed_local())
}

#[cfg(test)]
mod tests;
