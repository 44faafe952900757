//! The commands that describe the binary itself and need no node: `version`, `openapi`, `completion` and
//! `man`. Completion scripts and manual pages are generated from the definition of the command line.

use std::io;
use std::path::PathBuf;

use clap::{Command, ValueEnum};
use clap_complete::aot::{Shell, generate};
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::{Format, Output};
use quorate_node::VERSION;

/// The abbreviated hash of the commit from which this binary was built. Empty if unknown.
pub(crate) const COMMIT: &str = env!("QUORATE_BUILD_COMMIT");

/// The version and commit for display: `0.1.0 (11b0583c8a2e)`, or the version alone.
pub(crate) const LONG_VERSION: &str = env!("QUORATE_BUILD_VERSION");

/// The build profile: `debug`, `release` or `dist`.
const BUILD_PROFILE: &str = env!("QUORATE_BUILD_PROFILE");

/// The optional features, and whether this binary has them. `mutants` compiles in deliberate bugs that
/// tests can switch on.
const FEATURES: [(&str, bool); 4] = [
    ("kafka", cfg!(feature = "kafka")),
    ("mutants", cfg!(feature = "mutants")),
    ("otlp", cfg!(feature = "otlp")),
    ("s3", cfg!(feature = "s3")),
];

pub(crate) fn version(mut output: Output) -> Result<(), Failure> {
    let features: Vec<&str> =
        FEATURES.iter().filter(|(_, enabled)| *enabled).map(|(name, _)| *name).collect();
    Ok(output.line(&version_text(output.format, COMMIT, &features))?)
}

fn version_text(format: Format, commit: &str, features: &[&str]) -> String {
    match format {
        Format::Table => {
            let features = if features.is_empty() { "none".to_owned() } else { features.join(", ") };
            format!("quorate {LONG_VERSION}\nprofile: {BUILD_PROFILE}\nfeatures: {features}")
        }
        Format::Raw => VERSION.to_owned(),
        Format::Json => {
            let commit = Some(commit).filter(|commit| !commit.is_empty());
            serde_json::json!({ "version": VERSION, "commit": commit, "profile": BUILD_PROFILE, "features": features })
                .to_string()
        }
    }
}

/// Prints the OpenAPI document of `GET /v1/openapi.json`, without needing a node.
pub(crate) fn openapi(mut output: Output) -> Result<(), Failure> {
    Ok(output.bytes(quorate_http::openapi().as_bytes())?)
}

const PROGRAM: &str = "quorate";

#[derive(Debug, clap::Args)]
pub(crate) struct CompletionArgs {
    /// The shell to generate a completion script for
    #[arg(value_enum)]
    shell: CompletionShell,
}

/// The shells for which completion is available.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum CompletionShell {
    /// `source <(quorate completion bash)`
    Bash,
    /// `quorate completion zsh > ~/.zfunc/_quorate`
    Zsh,
    /// `quorate completion fish > ~/.config/fish/completions/quorate.fish`
    Fish,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ManArgs {
    /// Write a page for every command into this directory [default: the main page, to stdout]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(crate) fn completion(
    args: &CompletionArgs,
    command: Command,
    output: &mut Output,
) -> Result<(), Failure> {
    Ok(output.bytes(&script(args.shell, command))?)
}

fn script(shell: CompletionShell, mut command: Command) -> Vec<u8> {
    let shell = match shell {
        CompletionShell::Bash => Shell::Bash,
        CompletionShell::Zsh => Shell::Zsh,
        CompletionShell::Fish => Shell::Fish,
    };
    let mut script = Vec::new();
    generate(shell, &mut command, PROGRAM, &mut script);
    script
}

pub(crate) fn man(args: &ManArgs, command: Command, output: &mut Output) -> Result<(), Failure> {
    if let Some(dir) = &args.dir {
        std::fs::create_dir_all(dir)?;
        clap_mangen::generate_to(command, dir)?;
        return Ok(output.line(&format!("man -l {}", dir.join("quorate.1").display()))?);
    }
    Ok(output.bytes(&page(command)?)?)
}

fn page(command: Command) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    clap_mangen::Man::new(command).render(&mut page)?;
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_version_includes_commit_when_known() {
        let both = if COMMIT.is_empty() { VERSION.to_owned() } else { format!("{VERSION} ({COMMIT})") };
        assert_eq!(LONG_VERSION, both);
    }

    #[test]
    fn raw_prints_version_and_json_adds_the_build() {
        assert_eq!(version_text(Format::Raw, "abc", &["s3"]), VERSION);
        assert_eq!(
            version_text(Format::Json, "abc", &["s3"]),
            format!(
                r#"{{"commit":"abc","features":["s3"],"profile":"{BUILD_PROFILE}","version":"{VERSION}"}}"#
            )
        );
        assert!(version_text(Format::Json, "", &[]).starts_with(r#"{"commit":null,"features":[],"#));
    }

    #[test]
    fn version_lists_profile_and_features() {
        assert_ne!(BUILD_PROFILE, "unknown");
        let text = version_text(Format::Table, "", &["otlp", "s3"]);
        assert_eq!(text, format!("quorate {LONG_VERSION}\nprofile: {BUILD_PROFILE}\nfeatures: otlp, s3"));
        assert!(version_text(Format::Table, "", &[]).ends_with("\nfeatures: none"));
    }

    use clap::CommandFactory;

    use crate::Cli;

    #[test]
    fn every_shell_completes_every_command() {
        let commands: Vec<String> =
            Cli::command().get_subcommands().map(|command| command.get_name().to_owned()).collect();
        for shell in [CompletionShell::Bash, CompletionShell::Zsh, CompletionShell::Fish] {
            let script = String::from_utf8(script(shell, Cli::command())).unwrap();
            for name in &commands {
                assert!(script.contains(name.as_str()), "{name} in {shell:?}");
            }
        }
    }

    #[test]
    fn the_manual_has_a_page_for_every_command() {
        let page = String::from_utf8(page(Cli::command()).unwrap()).unwrap();
        assert!(page.contains(".TH quorate 1") && page.contains("doctor"), "{page}");
        let dir = tempfile::tempdir().unwrap();
        clap_mangen::generate_to(Cli::command(), dir.path()).unwrap();
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let file = dir.path().join(format!("quorate-{}.1", command.get_name()));
            assert!(file.is_file(), "{}", file.display());
        }
    }
}
