//! The command line. It turns arguments into settings or requests, and answers into text and exit codes.
//!
//! Each command has its own file. Commands reach a cluster only through the HTTP API. `serve` starts a node
//! in this process, and `demo` starts processes that run `serve`. stdout gets only data. Text for a person at
//! a terminal goes to stderr.

mod backup;
mod client;
mod completion;
mod config;
mod confirm;
mod del;
mod demo;
mod doctor;
mod export;
mod error;
mod flags;
mod get;
mod group;
mod import;
mod incr;
mod kv;
mod log;
mod member;
mod mirror;
mod namespace;
mod openapi;
mod operation;
mod output;
mod capacity;
mod rebalance;
mod repair;
mod scan;
mod serve;
mod session;
mod set;
mod signals;
mod status;
mod table;
mod tls;
mod token;
mod touch;
mod ttl;
mod version;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, Parser, Subcommand};

use error::{Exit, Failure};
use output::Output;
use session::{ApiSession, Global};

use quorate_util::redact::redact_url;

/// A strongly consistent, sharded cache: Raft-replicated TTL maps over HTTP JSON.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = quorate_node::version::BOTH, max_term_width = 110)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Start one node
    Serve(Box<serve::ServeArgs>),
    /// Start a local cluster to try things on
    Demo(demo::DemoArgs),
    /// Print a key's value
    Get(get::GetArgs),
    /// Set a key
    Set(set::SetArgs),
    /// Delete a key
    Del(del::DelArgs),
    /// Add to a key's number
    Incr(incr::IncrArgs),
    /// List keys
    Scan(scan::ScanArgs),
    /// Print what changes in keys, until it is ended
    Watch(watch::WatchArgs),
    /// Keep keys of one cluster in another one too, until it is ended
    Mirror(mirror::MirrorArgs),
    /// Write all keys to a folder or bucket, and back
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Print the keys of a namespace, as they are at one moment, for other programs
    Export(export::ExportArgs),
    /// Take over keys from a dump of Redis, from a running Redis, or from lines of JSON
    Import(import::ImportArgs),
    /// Print the time a key has left
    Ttl(ttl::TtlArgs),
    /// Give a key a new time to live
    Touch(touch::TouchArgs),
    /// Show the cluster: nodes, groups, health
    Status(status::StatusArgs),
    /// List, add and remove nodes
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// List and change Raft groups
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Move slots between groups
    #[command(subcommand)]
    Slots(group::SlotsCommand),
    /// List what is under way in the cluster, and cancel it
    #[command(subcommand)]
    Operation(operation::OperationCommand),
    /// Let replicas, slots and leaderships spread, and wait for that; or show the plan, or pause it
    Rebalance(rebalance::RebalanceArgs),
    /// List namespaces, and set what each may hold
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Make, list and delete the access tokens of clients
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Show or change the log filter of a running node
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Say what memory, disks and processors some keys and some load need
    Plan(capacity::PlanArgs),
    /// Check or repair the data directory of a stopped node
    Repair(repair::RepairArgs),
    /// Look for what is wrong with a cluster, or with a folder of this machine, and say what to do
    Doctor(doctor::DoctorArgs),
    /// Check and show the settings of a node without starting it
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Make and look at certificates
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Print the completion script for a shell
    Completion(completion::CompletionArgs),
    /// Print this program's manual page, or write one for each command
    Man(completion::ManArgs),
    /// Print the description of the HTTP API (OpenAPI 3.1)
    Openapi,
    /// Print version and commit
    Version,
}

/// Runs the program with the process's arguments and environment.
pub fn main() -> ExitCode {
    // A usage error ends the process, with exit code 2.
    let cli = Cli::try_parse().unwrap_or_else(|error| without_credentials(error).exit());
    let result = run(cli);
    if let Err(failure) = &result {
        output::complain(failure);
    }
    match result {
        Ok(()) => Exit::Done.into(),
        Err(failure) => failure.exit.into(),
    }
}

/// Masks the credentials in a usage error, which quotes arguments and environment variables.
fn without_credentials(error: clap::Error) -> clap::Error {
    let redact = |argument: OsString| {
        let argument = argument.to_string_lossy();
        match argument.split_once('=') {
            Some((flag, value)) if flag.starts_with("--") => format!("{flag}={}", redact_url(value)),
            _ => redact_url(&argument),
        }
    };
    // Parsing the masked arguments also covers the messages of value parsers, and values that a comma splits.
    let masked = Cli::try_parse_from(std::env::args_os().map(redact)).err();
    let mut error = masked.filter(|masked| masked.kind() == error.kind()).unwrap_or(error);
    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) {
        let value = ContextValue::String(redact_url(value));
        error.insert(ContextKind::InvalidValue, value);
    }
    error
}

fn run(cli: Cli) -> Result<(), Failure> {
    let mut output = Output::new(cli.global.output);
    match cli.command {
        Subcommands::Serve(args) => serve::run(&args),
        Subcommands::Demo(args) => in_this_thread(demo::run(args, output)),
        Subcommands::Plan(args) => capacity::run(&args, output),
        Subcommands::Repair(args) => repair::run(&args, output),
        Subcommands::Openapi => openapi::run(output),
        Subcommands::Version => version::run(output),
        Subcommands::Config(command) => config::run(&command, output),
        Subcommands::Tls(command) => tls::run(&command, output),
        Subcommands::Completion(args) => completion::completion(&args, Cli::command(), &mut output),
        Subcommands::Man(args) => completion::man(&args, Cli::command(), &mut output),
        Subcommands::Doctor(args) => ask("doctor", cli.global, |s| doctor::run(s, args)),
        Subcommands::Get(args) => ask("get", cli.global, |s| get::run(s, args)),
        Subcommands::Set(args) => ask("set", cli.global, |s| set::run(s, args)),
        Subcommands::Del(args) => ask("del", cli.global, |s| del::run(s, args)),
        Subcommands::Incr(args) => ask("incr", cli.global, |s| incr::run(s, args)),
        Subcommands::Scan(args) => ask("scan", cli.global, |s| scan::run(s, args)),
        Subcommands::Watch(args) => ask("watch", cli.global, |s| watch::run(s, args)),
        Subcommands::Mirror(args) => ask("mirror", cli.global, |s| mirror::run(s, args)),
        Subcommands::Backup(command) => ask("backup", cli.global, |s| backup::run(s, command)),
        Subcommands::Export(args) => ask("export", cli.global, |s| export::run(s, args)),
        Subcommands::Import(args) => ask("import", cli.global, |s| import::run(s, args)),
        Subcommands::Ttl(args) => ask("ttl", cli.global, |s| ttl::run(s, args)),
        Subcommands::Touch(args) => ask("touch", cli.global, |s| touch::run(s, args)),
        Subcommands::Status(args) => ask("status", cli.global, |s| status::run(s, args)),
        Subcommands::Member(command) => ask("member", cli.global, |s| member::run(s, command)),
        Subcommands::Group(command) => ask("group", cli.global, |s| group::run(s, command)),
        Subcommands::Operation(command) => ask("operation", cli.global, |s| operation::command(s, command)),
        Subcommands::Slots(command) => ask("slots", cli.global, |s| group::slots(s, command)),
        Subcommands::Rebalance(args) => ask("rebalance", cli.global, |s| rebalance::run(s, args)),
        Subcommands::Namespace(command) => ask("namespace", cli.global, |s| namespace::run(s, command)),
        Subcommands::Token(command) => ask("token", cli.global, |s| token::run(s, command)),
        Subcommands::Log(command) => ask("log", cli.global, |s| log::run(s, command)),
    }
}

/// Runs the command called `name`, which talks to a cluster.
fn ask<F>(name: &str, global: Global, command: impl FnOnce(ApiSession) -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    let given = global.endpoints.clone();
    in_this_thread(command(ApiSession::new(global)?)).map_err(|failure| failure.after(name, &given))
}

fn in_this_thread(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(command)
}

#[cfg(test)]
mod tests;
