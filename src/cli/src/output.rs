//! Writes data to stdout, and everything else to stderr. If the reader of stdout goes away, that is not an
//! error.

use std::io::{self, IsTerminal, Write};

use clap::ValueEnum;

use crate::error::Failure;
use quorate_util::outcome::Outcome;
use quorate_util::redact::redact_urls_in;

/// How results are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// For people.
    #[default]
    Table,
    /// The API's JSON.
    Json,
    /// The value alone.
    Raw,
}

/// The output of a command on stdout.
#[derive(Debug)]
pub(crate) struct Output {
    /// The format that the user wants.
    pub(crate) format: Format,
    /// Whether the reader has gone away, so that nobody sees further output.
    pub(crate) closed: bool,
}

impl Output {
    /// Creates an output in this format.
    pub(crate) fn new(format: Format) -> Self {
        Self { format, closed: false }
    }

    /// Writes bytes as they are. A closed pipe is not an error: a reader such as `| head` has what it wanted.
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

    /// Writes text, and adds a line end if the text has none.
    pub(crate) fn line(&mut self, text: &str) -> io::Result<()> {
        let end = if text.ends_with('\n') { "" } else { "\n" };
        self.bytes(format!("{text}{end}").as_bytes())
    }

    /// Writes a JSON body of the API and a line end.
    pub(crate) fn json(&mut self, body: &[u8]) -> io::Result<()> {
        self.bytes(&[body.trim_ascii_end(), b"\n"].concat())
    }
}

/// Returns whether a person may be reading stderr.
pub(crate) fn on_terminal() -> bool {
    io::stderr().is_terminal()
}

/// Writes progress or a hint, but only if a person may be reading.
pub(crate) fn note(text: &str) {
    if on_terminal() {
        stderr(&format!("{text}\n"));
    }
}

/// Writes to stderr, whether it is a terminal or not. Errors are ignored, because there is no other place to
/// report them. The credentials of URLs are masked here, so that no message can forget to do it.
pub(crate) fn stderr(text: &str) {
    let text = redact_urls_in(text);
    let mut err = io::stderr().lock();
    let _ = err.write_all(text.as_bytes()).and_then(|()| err.flush());
}

/// Writes why a command failed.
pub(crate) fn complain(failure: &Failure) {
    stderr(&complaint(failure));
}

fn complaint(failure: &Failure) -> String {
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
        (None, Some(Outcome::Unknown)) => text += "outcome: unknown (it may have been carried out, once)\n",
        (None, None) => {}
    }
    if let Some(hint) = &failure.hint {
        text += &format!("next: {hint}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Exit;

    #[test]
    fn a_complaint_has_title_detail_outcome_and_next_command() {
        let failure = Failure::new(Exit::Unknown, "Group has no leader", "group 5 is electing")
            .outcome(Outcome::Unknown)
            .ask("status");
        let expected = "error: Group has no leader: group 5 is electing\n\
                        outcome: unknown (it may have been carried out, once)\n\
                        next: quorate status\n";
        assert_eq!(complaint(&failure), expected);
    }

    #[test]
    fn what_is_not_known_is_left_out() {
        assert_eq!(complaint(&Failure::usage("No", "")), "error: No\n");
    }
}
