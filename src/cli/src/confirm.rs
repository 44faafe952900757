//! Asks the user before something is removed.

use std::io::{BufRead, IsTerminal};

use crate::error::{Exit, Failure};
use crate::output::{on_terminal, stderr};

/// Returns whether the user must be asked. `--yes` answers in advance.
///
/// # Errors
/// Fails with exit code 2 if there is no terminal to ask at.
pub(crate) fn must_ask(yes: bool) -> Result<bool, Failure> {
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
pub(crate) fn ask(plan: &str) -> Result<(), Failure> {
    stderr(&format!("{plan}\nGo on? [y/N] "));
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    if matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Failure::new(Exit::Error, "Not confirmed", "nothing was changed"))
}
