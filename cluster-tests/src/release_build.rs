//! Builds the server for the commands that start real processes. Tests get theirs from Cargo instead.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::Value;

/// Runs the README's release build, with Cargo's progress on the terminal, and returns the binary.
pub(crate) fn build() -> anyhow::Result<PathBuf> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--release", "--package=quorate", "--message-format=json-render-diagnostics"]);
    cargo.arg(concat!("--manifest-path=", env!("CARGO_MANIFEST_PATH")));
    // `cargo run` describes this package in these variables. The build script of `ring` watches them, so
    // passing them on would recompile most of the server, now and in the user's next build.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    let output = cargo.stderr(Stdio::inherit()).output();
    let output = output.context("cannot run cargo; set QUORATE_BIN to an existing server binary")?;
    ensure!(output.status.success(), "cargo build --release: {}", output.status);
    for message in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
        if let Some(binary) = message.context("parse Cargo's messages")?["executable"].as_str() {
            return Ok(binary.into());
        }
    }
    anyhow::bail!("cargo build --release reported no binary")
}
