//! Locates the server binary under test. Nothing here compiles it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, ensure};

static DEFAULT: OnceLock<PathBuf> = OnceLock::new();

/// Returns the binary that `QUORATE_BIN` names, or else the one that Cargo has built for the running test, or
/// else the one given to [`set_default`].
///
/// # Errors
/// If there is none of these.
pub fn quorate() -> anyhow::Result<PathBuf> {
    for variable in ["QUORATE_BIN", "CARGO_BIN_EXE_quorate-under-test"] {
        if let Some(path) = std::env::var_os(variable) {
            return Ok(path.into());
        }
    }
    DEFAULT.get().cloned().context("no server binary to test; use `cargo test`, or set QUORATE_BIN")
}

/// Sets the server binary to use when Cargo has not provided one, as in a program that is not a test. Only
/// the first call has an effect.
pub fn set_default(path: PathBuf) {
    DEFAULT.get_or_init(|| path);
}

/// The version, build profile and features that the binary reports, on one line.
///
/// # Errors
/// The binary is not found, cannot be started, or exits with an error.
pub fn version() -> anyhow::Result<String> {
    let output = Command::new(quorate()?).arg("version").output().context("run quorate version")?;
    ensure!(output.status.success(), "quorate version: {}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).trim().replace('\n', "; "))
}
