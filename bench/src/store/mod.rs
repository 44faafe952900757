//! In-process benchmarks of the storage layer. They need no server.

mod complexity;

use clap::Subcommand;

/// What to measure.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Growth of each data command's CPU time with the size of its data. Fails if it exceeds what Redis
    /// documents.
    Complexity(complexity::ComplexityArguments),
}

/// Runs the command and prints its table.
pub(crate) fn run(command: StoreCommand, json: bool) -> anyhow::Result<()> {
    match command {
        StoreCommand::Complexity(arguments) => complexity::run(&arguments, json),
    }
}
