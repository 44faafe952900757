//! `quorate`: one binary for the server, the demo cluster and the command line.

#[global_allocator]
static ALLOCATOR: raft_store::allocator::Allocator = raft_store::allocator::Allocator;

fn main() -> std::process::ExitCode {
    quorate::cli::main()
}
