//! Command output and confirmation prompts. Data goes to stdout, everything else to stderr. A closed stdout
//! pipe is not an error.

use std::io::{self, BufRead, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use quorate_client::Outcome;
use quorate_primitives::redact::redact_urls_in;
use serde_json::{Value, json};

use crate::api_client::CliResponse;
use crate::bounded_write;
use crate::error::Failure;
use crate::text_format::plural;

/// The format of warnings and notices. It is global because stderr is.
static MESSAGE_FORMAT: OnceLock<Format> = OnceLock::new();

/// Whether [`drop_when_blocked`] has been called.
static DROPS_WHEN_BLOCKED: AtomicBool = AtomicBool::new(false);
/// How long a message waits for its reader after `drop_when_blocked`. It is longer than a node's wait for a
/// log line, because the message may be the only explanation of an exit.
const BLOCKED_WAIT: Duration = Duration::from_secs(1);

/// How results are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// JSON, also for errors; streams print one value per line.
    Json,
    /// Only the value.
    Raw,
}

/// The output of a command on stdout.
#[derive(Debug)]
pub struct Output {
    /// The format that the user has selected.
    pub format: Format,
    /// Whether the reader has closed the pipe, so that further output is discarded. Writes still return
    /// `Ok`, so a command that streams output checks this field to know when to stop.
    pub closed: bool,
}

impl Output {
    /// Returns the standard output in this format.
    pub fn new(format: Format) -> Self {
        Self { format, closed: false }
    }

    /// Writes bytes to stdout and flushes it.
    ///
    /// # Errors
    /// Stdout cannot be written. A closed pipe is not an error, because a reader such as `| head` may stop
    /// early.
    pub fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        match write(io::stdout().lock(), bytes) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed = true;
                Ok(())
            }
            result => result,
        }
    }

    /// Writes a line of text.
    ///
    /// # Errors
    /// As for [`Self::bytes`].
    pub fn line(&mut self, text: &str) -> io::Result<()> {
        let end = if text.ends_with('\n') { "" } else { "\n" };
        let mut line = format!("{text}{end}");
        if self.format == Format::Table && io::stdout().is_terminal() {
            line = escape_controls(&line);
        }
        self.bytes(line.as_bytes())
    }

    /// Writes a JSON document.
    ///
    /// # Errors
    /// As for [`Self::bytes`].
    pub fn json(&mut self, body: &[u8]) -> io::Result<()> {
        self.bytes(&[body.trim_ascii_end(), b"\n"].concat())
    }

    /// Prints `json` on one line if the format is JSON, and otherwise `text`.
    ///
    /// # Errors
    /// As for [`Self::bytes`].
    pub fn result(&mut self, text: &str, json: &Value) -> io::Result<()> {
        match self.format {
            Format::Json => self.line(&json.to_string()),
            Format::Table | Format::Raw => self.line(text),
        }
    }

    /// Prints the response's body if the format is JSON, and otherwise the text that `render` returns.
    ///
    /// # Errors
    /// The failure of `render`, or the error of [`Self::bytes`].
    pub fn response(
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

/// Makes each later write drop its remaining bytes once the reader has accepted nothing for a second. A
/// write to a slow reader may take longer in total. A command that runs nodes calls this, because it must
/// react to signals even if its output is not read.
pub fn drop_when_blocked() {
    DROPS_WHEN_BLOCKED.store(true, Ordering::Relaxed);
}

fn write(mut to: impl Write + AsFd, bytes: &[u8]) -> io::Result<()> {
    if DROPS_WHEN_BLOCKED.load(Ordering::Relaxed) {
        return bounded_write::write(to, bytes, BLOCKED_WAIT).map(drop);
    }
    to.write_all(bytes)?;
    to.flush()
}

/// Escapes control characters, so that stored data cannot control the terminal. Newlines and tabs are
/// harmless, and are kept.
fn escape_controls(text: &str) -> String {
    replace_controls(text, |control| control.escape_default().to_string())
}

/// Returns a message as a line of JSON. `serde_json` escapes only the control characters below U+0020.
fn json_message(message: &Value) -> String {
    replace_controls(&format!("{message}\n"), |control| format!("\\u{:04x}", u32::from(control)))
}

fn replace_controls(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let is_control = character.is_control() || matches!(character, '\u{2028}' | '\u{2029}');
        if is_control && !matches!(character, '\n' | '\t') {
            escaped += &escape(character);
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns whether messages go to a terminal.
pub fn on_terminal() -> bool {
    io::stderr().is_terminal()
}

/// Sets the format of all later warnings and notices. Only the first call has an effect.
pub fn set_message_format(format: Format) {
    MESSAGE_FORMAT.get_or_init(|| format);
}

/// Prints a notice only if stderr is a terminal, so that scripts do not see it.
pub fn print_if_terminal(text: &str) {
    if on_terminal() {
        notice(text);
    }
}

/// Reports the state of a long-running command.
pub fn notice(text: &str) {
    print_message("info", "", text);
}

/// Writes a warning to stderr.
pub fn warn(text: &str) {
    print_message("warning", "warning: ", text);
}

/// Prints a warning that starts with its own label, such as `skipped:`.
pub fn warn_labelled(text: &str) {
    print_message("warning", "", text);
}

fn print_message(level: &str, prefix: &str, text: &str) {
    write_stderr(&format_message(MESSAGE_FORMAT.get().copied().unwrap_or_default(), level, prefix, text));
}

fn format_message(format: Format, level: &str, prefix: &str, text: &str) -> String {
    let text = redact_urls_in(text);
    match format {
        Format::Json => json_message(&json!({ "level": level, "message": text.trim() })),
        Format::Table | Format::Raw => format!("{prefix}{text}\n"),
    }
}

/// Writes to stderr, always masking URL credentials. Write errors are ignored.
pub fn stderr(text: &str) {
    write_stderr(&redact_urls_in(text));
}

/// Replaces the last line of the terminal on stderr, and leaves the cursor in it.
pub fn redraw_line(text: &str) {
    // The control sequence returns to the start of the line and erases it.
    write_stderr_verbatim(&format!("\r\x1b[K{}", escape_controls(text)));
}

/// A message may quote stored data. It is escaped even without a terminal, because logs are read on one.
fn write_stderr(text: &str) {
    write_stderr_verbatim(&escape_controls(text));
}

fn write_stderr_verbatim(text: &str) {
    let _ = crate::progress::suspend(|| write(io::stderr(), text.as_bytes()));
}

/// Writes a failure to stderr.
pub fn print_failure(failure: &Failure, format: Format) {
    match format {
        Format::Json => write_stderr(&json_message(&failure_json(failure))),
        Format::Table | Format::Raw => stderr(&format_failure(failure)),
    }
}

/// Returns a failure as a JSON object. Credentials are masked field by field, because masking the
/// serialized object could break its syntax.
fn failure_json(failure: &Failure) -> Value {
    let mut object = json!({
        "code": failure.code.as_deref().unwrap_or(failure.exit.name()),
        "exit_code": failure.exit as u8,
        "message": redact_urls_in(&failure.message()),
    });
    if let Some(keys) = failure.partial {
        object["outcome"] = json!("partial");
        object["keys_written"] = json!(keys);
    } else if let Some(outcome) = failure.outcome {
        object["outcome"] = json!(outcome);
    }
    if let Some(hint) = &failure.hint {
        object["hint"] = json!(redact_urls_in(&hint.to_string()));
    }
    object
}

fn format_failure(failure: &Failure) -> String {
    let mut text = format!("error: {}\n", failure.message());
    match (failure.partial, failure.outcome) {
        (Some(keys), _) => {
            text += &format!(
                "outcome: partial (at least {} written or deleted; nothing was rolled back)\n",
                plural(keys, "key")
            )
        }
        (None, Some(Outcome::NotApplied)) => text += "outcome: not_applied (nothing was changed)\n",
        (None, Some(Outcome::Unknown)) => {
            text += "outcome: unknown (it may have been applied, at most once)\n"
        }
        (None, None) => {}
    }
    if let Some(hint) = &failure.hint {
        text += &format!("hint: {hint}\n");
    }
    text
}

/// Returns whether to prompt for confirmation. `--yes` skips the prompt.
///
/// # Errors
/// Fails with exit code 2 if a prompt is needed but there is no terminal.
pub fn needs_confirmation(yes: bool) -> Result<bool, Failure> {
    if yes || (on_terminal() && std::io::stdin().is_terminal()) {
        return Ok(!yes);
    }
    Err(Failure::usage("Not confirmed", "without a terminal this command needs --yes"))
}

/// Prompts the user to confirm the plan, unless `--yes` was given.
///
/// # Errors
/// As for [`needs_confirmation`] and [`confirm`].
pub fn confirm_unless(yes: bool, plan: &str) -> Result<(), Failure> {
    if needs_confirmation(yes)? { confirm(plan) } else { Ok(()) }
}

/// Shows the plan, and returns only if the user agrees.
///
/// # Errors
/// Fails with exit code 1 if the user declines.
pub fn confirm(plan: &str) -> Result<(), Failure> {
    stderr(&format!("{plan}\nContinue? [y/N] "));
    let mut input = String::new();
    std::io::stdin().lock().read_line(&mut input)?;
    if matches!(input.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(Failure::error("Not confirmed", "nothing was changed"))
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
                        hint: quorate status\n";
        assert_eq!(format_failure(&failure), expected);
    }

    #[test]
    fn json_failure_has_code_message_outcome_and_hint() {
        let failure = Failure::new(Exit::Unknown, "Timed out", "after 5s").outcome(Outcome::Unknown);
        let expected = json!({
            "code": "unknown-outcome", "exit_code": 6, "message": "Timed out: after 5s",
            "outcome": "unknown", "hint": "quorate status",
        });
        assert_eq!(failure_json(&failure.suggest_command("status")), expected);
        let expected = json!({ "code": "usage", "exit_code": 2, "message": "No" });
        assert_eq!(failure_json(&Failure::usage("No", "")), expected);
    }

    #[test]
    fn json_failure_masks_credentials() {
        let failure =
            Failure::usage("Invalid URL", "redis://ann:s3cret@host:1").hint("redis://:s3cret@host:1");
        assert!(!failure_json(&failure).to_string().contains("s3cret"));
    }

    #[test]
    fn warning_is_one_line_of_text_or_json() {
        let line = |format| format_message(format, "warning", "warning: ", "too slow");
        assert_eq!(line(Format::Table), "warning: too slow\n");
        let parsed: Value = serde_json::from_str(&line(Format::Json)).unwrap();
        assert_eq!(parsed, json!({ "level": "warning", "message": "too slow" }));
    }

    #[test]
    fn empty_fields_are_omitted() {
        assert_eq!(format_failure(&Failure::usage("No", "")), "error: No\n");
    }

    #[test]
    fn control_characters_are_escaped_except_newlines_and_tabs() {
        assert_eq!(escape_controls("ä\x1b[2J\r\u{9b}\t\n"), "ä\\u{1b}[2J\\r\\u{9b}\t\n");
    }
}
