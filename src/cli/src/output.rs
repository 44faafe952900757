//! Command output and confirmation prompts. Data goes to stdout, everything else to stderr. A closed stdout
//! pipe is not an error.

use std::io::{self, BufRead, IsTerminal, Write};

use clap::ValueEnum;
use quorate_util::outcome::Outcome;
use quorate_util::redact::redact_urls_in;

use crate::api_client::CliResponse;
use crate::error::{Exit, Failure};

/// How results are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// The API's JSON.
    Json,
    /// Only the value.
    Raw,
}

/// The output of a command on stdout.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) format: Format,
    /// Whether the reader has closed the pipe, so that further output is discarded.
    pub(crate) closed: bool,
}

impl Output {
    pub(crate) fn new(format: Format) -> Self {
        Self { format, closed: false }
    }

    /// A closed pipe is not an error, because a reader such as `| head` may stop early.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed = true;
                Ok(())
            }
            result => result,
        }
    }

    pub(crate) fn line(&mut self, text: &str) -> io::Result<()> {
        let end = if text.ends_with('\n') { "" } else { "\n" };
        self.bytes(format!("{text}{end}").as_bytes())
    }

    pub(crate) fn json(&mut self, body: &[u8]) -> io::Result<()> {
        self.bytes(&[body.trim_ascii_end(), b"\n"].concat())
    }

    /// Prints the response's body if the format is JSON, and otherwise the text that `render` returns.
    pub(crate) fn response(
        &mut self,
        response: &CliResponse,
        render: impl FnOnce() -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Json => Ok(self.json(&response.body)?),
            Format::Table | Format::Raw => Ok(self.line(&render()?)?),
        }
    }
}

pub(crate) fn on_terminal() -> bool {
    io::stderr().is_terminal()
}

pub(crate) fn progress_message(text: &str) {
    if on_terminal() {
        stderr(&format!("{text}\n"));
    }
}

/// Writes to stderr, always masking URL credentials. Write errors are ignored.
pub(crate) fn stderr(text: &str) {
    let text = redact_urls_in(text);
    let _ = crate::progress::suspend(|| io::stderr().write_all(text.as_bytes()));
}

pub(crate) fn print_failure(failure: &Failure) {
    stderr(&format_failure(failure));
}

fn format_failure(failure: &Failure) -> String {
    let mut text = format!("error: {}", failure.title);
    if !failure.detail.is_empty() {
        text += &format!(": {}", failure.detail);
    }
    text += "\n";
    match (failure.partial, failure.outcome) {
        (Some(keys), _) => {
            text += &format!("outcome: partial (at least {keys} keys were written, and they remain)\n")
        }
        (None, Some(Outcome::NotApplied)) => text += "outcome: not_applied (nothing was changed)\n",
        (None, Some(Outcome::Unknown)) => {
            text += "outcome: unknown (it may have been applied, at most once)\n"
        }
        (None, None) => {}
    }
    if let Some(hint) = &failure.hint {
        text += &format!("next: {hint}\n");
    }
    text
}

/// Returns whether to prompt for confirmation. `--yes` skips the prompt.
///
/// # Errors
/// Fails with exit code 2 if a prompt is needed but there is no terminal.
pub(crate) fn needs_confirmation(yes: bool) -> Result<bool, Failure> {
    if yes || (on_terminal() && std::io::stdin().is_terminal()) {
        return Ok(!yes);
    }
    let detail = "without a terminal this command needs --yes";
    Err(Failure::usage("Not confirmed", detail).hint("the same command with --yes"))
}

/// Asks the user to confirm the plan, unless `--yes` was given.
pub(crate) fn confirm_unless(yes: bool, plan: &str) -> Result<(), Failure> {
    if needs_confirmation(yes)? { confirm(plan) } else { Ok(()) }
}

/// Shows the plan, and returns only if the user agrees.
///
/// # Errors
/// Fails with exit code 1 if the user declines.
pub(crate) fn confirm(plan: &str) -> Result<(), Failure> {
    stderr(&format!("{plan}\nContinue? [y/N] "));
    let mut input = String::new();
    std::io::stdin().lock().read_line(&mut input)?;
    if matches!(input.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Failure::new(Exit::Error, "Not confirmed", "nothing was changed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Exit;

    #[test]
    fn failure_shows_title_detail_outcome_and_hint() {
        let failure = Failure::new(Exit::Unknown, "Group has no leader", "group 5 is electing")
            .outcome(Outcome::Unknown)
            .suggest_command("status");
        let expected = "error: Group has no leader: group 5 is electing\n\
                        outcome: unknown (it may have been applied, at most once)\n\
                        next: quorate status\n";
        assert_eq!(format_failure(&failure), expected);
    }

    #[test]
    fn empty_fields_are_omitted() {
        assert_eq!(format_failure(&Failure::usage("No", "")), "error: No\n");
    }
}
