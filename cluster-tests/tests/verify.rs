//! `cargo verify` runs `cluster-tests verify`.
//!
//! It is a test target because Cargo then selects the same features as for `cargo test --workspace`, and
//! reuses everything from that build, including the server. `cargo run` would compile it all again.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

fn main() -> anyhow::Result<()> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cluster-tests"));
    Err(command.arg("verify").args(std::env::args_os().skip(1)).exec().into())
}
