//! In-process benchmarks of the storage layer: memory, CPU time, pauses and disk usage. They need no server.

mod complexity;
mod expiry;
mod latency;
mod log;
mod map;
mod memory;
mod os_helpers;
mod replica;
mod result_table;
mod size;
mod snapshot;
mod startup;
pub(crate) mod test_data;
#[cfg(test)]
mod tests;
mod timed_disk;
mod write_loop;

use clap::Subcommand;

/// What to measure.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Memory per key, by resident set size and by the store's own accounting.
    Memory(memory::MemoryArguments),
    /// One measurement of `memory`, in its own process.
    #[command(hide = true)]
    MemoryOne(memory::OneArguments),
    /// CPU time of single map operations.
    Map(map::MapArguments),
    /// Growth of each data command's CPU time with the size of its data. Fails if it exceeds what Redis
    /// documents.
    Complexity(complexity::ComplexityArguments),
    /// Pause, write latency, memory and disk usage during a snapshot.
    Snapshot(snapshot::SnapshotArguments),
    /// Startup time: opening the log and snapshots and loading all maps.
    Start(startup::StartArguments),
    /// One measurement of `start`, in its own process.
    #[command(hide = true)]
    StartOne(startup::OneArguments),
    /// Write latency while many keys expire at once.
    Expiry(expiry::ExpiryArguments),
    /// Append latency and throughput of the write-ahead log.
    Log(log::LogArguments),
}

/// Runs the command and prints its tables.
pub(crate) fn run(command: StoreCommand, json: bool) -> anyhow::Result<()> {
    let tables = match command {
        StoreCommand::Memory(arguments) => memory::run(&arguments)?,
        StoreCommand::MemoryOne(arguments) => return memory::run_one(&arguments),
        StoreCommand::Map(arguments) => map::run(&arguments)?,
        StoreCommand::Complexity(arguments) => return complexity::run(&arguments, json),
        StoreCommand::Snapshot(arguments) => snapshot::run(&arguments)?,
        StoreCommand::Start(arguments) => startup::run(&arguments)?,
        StoreCommand::StartOne(arguments) => return startup::run_one(&arguments),
        StoreCommand::Expiry(arguments) => expiry::run(&arguments)?,
        StoreCommand::Log(arguments) => log::run(&arguments)?,
    };
    result_table::print(&tables, json)
}
