//! Embeds the name of the build profile and the commit hash: `QUORATE_COMMIT` if it is set, otherwise the
//! output of git, otherwise nothing.
//!
//! Only release builds run git, so that a commit does not trigger a rebuild during development.

use std::env;
use std::path::Path;
use std::process::Command;

const COMMIT_DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    println!("cargo::rerun-if-changed=build.rs");
    let optimised = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let given = env::var("QUORATE_COMMIT").ok().filter(|text| !text.is_empty());
    let commit = given.or_else(|| if optimised { from_git() } else { None });
    let commit: String =
        commit.unwrap_or_default().chars().filter(char::is_ascii_alphanumeric).take(COMMIT_DIGITS).collect();
    let version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let full_version = if commit.is_empty() { version } else { format!("{version} ({commit})") };
    println!("cargo::rustc-env=QUORATE_BUILD_COMMIT={commit}");
    println!("cargo::rustc-env=QUORATE_BUILD_VERSION={full_version}");
    println!("cargo::rustc-env=QUORATE_BUILD_PROFILE={}", profile().as_deref().unwrap_or("unknown"));
}

/// Cargo's `PROFILE` says `release` for every profile that inherits from it. Only the output directory,
/// `target/PROFILE/build/…/out`, has the real name.
fn profile() -> Option<String> {
    let out_dir = env::var_os("OUT_DIR")?;
    let build_dir = Path::new(&out_dir).ancestors().find(|dir| dir.ends_with("build"))?;
    Some(build_dir.parent()?.file_name()?.to_str()?.to_owned())
}

/// The commit checked out here; `None` without git or outside a repository.
fn from_git() -> Option<String> {
    // Every commit and checkout appends to the reflog, also in a worktree.
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    println!("cargo::rerun-if-changed={reflog}");
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| output.status.success() && !text.is_empty())
}
