//! Confirmation prompts for destructive commands.

use std::io::{BufRead, IsTerminal};

use crate::error::{Exit, Failure};
use crate::output::{on_terminal, stderr};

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
