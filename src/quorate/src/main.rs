//! `quorate`: one binary for the server, the demo cluster and the command line.

#![forbid(unsafe_code)]

#[global_allocator]
static ALLOCATOR: quorate_alloc::Allocator = quorate_alloc::Allocator;

fn main() -> std::process::ExitCode {
    quorate_cli::main()
}
