//! Short forms of `cluster-tests verify`, as a user without privileges. `.ci/suite` runs the full ones.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context, ensure};
use quorate_harness::{binary, cluster, short_or_full};

/// The conventional user and group id without privileges.
const UNPRIVILEGED_ID: u32 = 65_534;

/// Runs the command, requires this exit status, and returns the report whose path it printed.
async fn verify(flags: &[&str], status: i32) -> anyhow::Result<String> {
    let _permit = cluster::acquire_all_permits().await?;
    let dir = quorate_test_dir::tempdir()?;
    // Put the copies of the binaries in /tmp, because `dir` may be in /dev/shm, which containers mount with
    // noexec.
    let copies = tempfile::tempdir_in("/tmp")?;
    let mut programs = [env!("CARGO_BIN_EXE_cluster-tests").into(), binary::quorate()?];
    let is_root = dir.path().metadata()?.uid() == 0;
    if is_root {
        // The target directory may be in root's home, which other users cannot read.
        for program in &mut programs {
            let copy = copies.path().join(program.file_name().context("the binary has no name")?);
            // Copy with `install` rather than in this process. A process that another test forks would
            // inherit our open file, which would make the copy impossible to execute.
            ensure!(Command::new("install").arg(&program).arg(&copy).status()?.success(), "copy a binary");
            *program = copy;
        }
        std::fs::set_permissions(copies.path(), Permissions::from_mode(0o755))?;
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o1777))?;
    }
    let [program, server] = programs;
    let mut command = Command::new(program);
    command.arg("verify").args(flags).env("QUORATE_BIN", server).env("TMPDIR", dir.path());
    command.args(["--seconds", &short_or_full(15_u64, 60).to_string()]);
    if is_root {
        command.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
    }
    let output = command.output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(status), "{printed}{errors}kept in {}", dir.keep().display());
    let (_, path) =
        printed.rsplit_once("Report: ").with_context(|| format!("no report: {printed}{errors}"))?;
    Ok(std::fs::read_to_string(path.trim_end())?)
}

#[tokio::test]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn verify_passes_without_privileges() -> anyhow::Result<()> {
    let page = verify(&[], 0).await?;
    ensure!(page.contains("PASSED: linearizable"), "{page}");
    for fault in ["<td>kill</td>", "<td>pause</td>", "/voters"] {
        ensure!(page.contains(fault), "the fault log lacks {fault}: {page}");
    }
    ensure!(page.contains("200 OK"), "no voter change completed: {page}");
    Ok(())
}

#[tokio::test]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn verify_fails_with_local_reads_and_shows_a_stale_read() -> anyhow::Result<()> {
    let page = verify(&["--local-reads"], 1).await?;
    ensure!(page.contains("FAILED: not linearizable") && page.contains("Timeline of a stale read"), "{page}");
    Ok(())
}
