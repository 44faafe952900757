//! Locates the `quorate` binary next to the test executable. It is built once first, so tests never run a
//! stale binary.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, anyhow, bail, ensure};

/// The `quorate` binary for the build profile of these tests. `QUORATE_BIN` overrides it.
pub fn quorate() -> anyhow::Result<PathBuf> {
    static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let found = BINARY.get_or_init(|| locate().map_err(|error| format!("{error:#}")));
    found.clone().map_err(|error| anyhow!(error))
}

/// The version, profile and features that the binary reports, on one line.
pub fn version() -> anyhow::Result<String> {
    let output = Command::new(quorate()?).arg("version").output().context("run quorate version")?;
    ensure!(output.status.success(), "quorate version: {}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).trim().replace('\n', "; "))
}

fn locate() -> anyhow::Result<PathBuf> {
    if let Some(named) = std::env::var_os("QUORATE_BIN") {
        return Ok(named.into());
    }
    let test = std::env::current_exe().context("find the test executable")?;
    let dir = profile_dir(&test).context("the test executable is not in a target directory")?;
    build(dir)?;
    let binary = dir.join(format!("quorate{}", std::env::consts::EXE_SUFFIX));
    ensure!(binary.is_file(), "cargo build did not produce {}", binary.display());
    Ok(binary)
}

/// Returns `target/debug` for `target/debug/deps/cluster-0123`.
fn profile_dir(test: &Path) -> Option<&Path> {
    let dir = test.parent()?;
    if dir.file_name()? == "deps" { dir.parent() } else { Some(dir) }
}

/// Builds the binary; a no-op if it is up to date. `--workspace` selects the same features as `cargo test
/// --workspace`, so nothing is compiled twice.
fn build(dir: &Path) -> anyhow::Result<()> {
    let profile = match dir.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(other) => other,
    };
    let target = dir.parent().context("the profile directory has no parent")?;
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--quiet", "--workspace", "--bin", "quorate", "--profile", profile])
        .arg("--target-dir")
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .context("run cargo build")?;
    if !output.status.success() {
        bail!("cargo build --bin quorate: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
