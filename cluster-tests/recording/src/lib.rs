//! Recordings, with which a test detects an unannounced change of what nodes exchange, or of what a command
//! does.
//!
//! A *recording* is a text file in the directory `recordings` of a crate. Its first line has the
//! [`PROTOCOL_VERSION`] of the build that wrote it. Each other line is a *case*: a subject, a name and a
//! value, separated by tabs. A *subject* is something that a node must know to understand its peer, such as
//! a kind of command or of message. Its cases are examples of it.
//!
//! A test, whose name ends in `_matches_its_recording`, computes its cases and calls [`Recording::check`].
//! With `RECORD=1`, that writes the file, but only if the difference is safe for the builds that can share a
//! cluster with the recorded one:
//!
//! | Version of the build | New case | New subject | Changed or removed case |
//! |---|---|---|---|
//! | The recorded one | Written | Refused | Refused |
//! | The next one | Written | Written | Refused |
//! | A later one, which refuses the recorded build as a peer | Written | Written | Written |
//!
//! A missing file is an error, so that deleting it does not bypass these rules. The file of a new test
//! begins as the line `version 0`.

#![forbid(unsafe_code)]

mod messages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

pub use messages::sample;
use quorate_primitives::version::PROTOCOL_VERSION;
pub use serde_json::{Value, json};

const RULE: &str = "The rule for changes is in CONTRIBUTING.md#changing-a-format.";
/// The most differences that a failure lists. One change of the state machine can affect every case.
const DIFFERENCES_LISTED_MAX: usize = 8;
/// The most bytes that [`show`] prints. A checksum stands for the others, so that recordings stay small.
const SHOWN_BYTES_MAX: usize = 192;
/// The fewest consecutive printable bytes that [`show`] prints as text. Fewer are usually part of a number.
const TEXT_BYTES_MIN: usize = 3;

/// The cases that a test has computed, and the file with which they are compared.
#[derive(Debug)]
pub struct Recording {
    path: PathBuf,
    cases: Vec<Case>,
}

#[derive(Debug)]
struct Case {
    subject: String,
    name: String,
    value: String,
}

/// Whether a check may write the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Compare,
    Record,
}

/// A case in which the build differs from the file.
struct Difference {
    /// By how much the version must rise before the difference may be recorded.
    versions_needed: u16,
    description: String,
}

impl Recording {
    /// Creates a recording without cases, for the file at `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), cases: Vec::new() }
    }

    /// Adds a case. Its name must be unique within its subject.
    pub fn case(&mut self, subject: &str, name: &str, value: impl ToString) {
        let case = Case { subject: subject.to_owned(), name: name.to_owned(), value: value.to_string() };
        let is_repeated = self.cases.iter().any(|other| other.name == name && other.subject == subject);
        assert!(!is_repeated, "{subject} has two cases with the name \"{name}\"");
        assert!(![subject, name, &case.value].concat().contains(['\t', '\n']), "{case:?} is not one line");

        self.cases.push(case);
    }

    /// Fails the test unless `subject` has a case, or a subject whose first words are `subject` has one.
    #[track_caller]
    pub fn require(&self, subject: &str) {
        let prefix = format!("{subject} ");
        let has_case =
            self.cases.iter().any(|case| case.subject == subject || case.subject.starts_with(&prefix));
        assert!(has_case, "{subject} has no recording; add a case for it to this test. {RULE}");
    }

    /// Fails the test if the cases differ from the file. With `RECORD=1`, writes the file if that is allowed.
    #[track_caller]
    pub fn check(self) {
        let is_recording = std::env::var_os("RECORD").is_some_and(|value| value == "1");
        let mode = if is_recording { Mode::Record } else { Mode::Compare };
        if let Err(problem) = self.check_as(PROTOCOL_VERSION, mode) {
            panic!("{}: {problem}\n{RULE}", self.path.display());
        }
    }

    fn check_as(&self, version: u16, mode: Mode) -> Result<(), String> {
        let text = fs::read_to_string(&self.path)
            .map_err(|error| format!("the recording cannot be read ({error}); restore it from Git"))?;
        let (recorded_version, recorded) = parse(&text).ok_or("the recording is malformed")?;
        let Some(versions_raised) = version.checked_sub(recorded_version) else {
            return Err(format!("version {version} is lower than the recorded version {recorded_version}"));
        };

        let (allowed, refused): (Vec<_>, Vec<_>) = differences(&recorded, &self.cases)
            .into_iter()
            .partition(|difference| difference.versions_needed <= versions_raised);
        if !refused.is_empty() {
            return Err(format!(
                "this build has version {version}, and could share a cluster with the recorded build of \
                 version {recorded_version}, but it differs from that build:{}",
                list(&refused)
            ));
        }

        if mode == Mode::Record {
            return fs::write(&self.path, self.text(version)).map_err(|error| error.to_string());
        }
        if versions_raised > 0 || !allowed.is_empty() {
            return Err(format!(
                "the recording of version {recorded_version} is outdated for this build of version \
                 {version}; run the test with RECORD=1{}",
                list(&allowed)
            ));
        }
        Ok(())
    }

    fn text(&self, version: u16) -> String {
        let mut text = format!("version {version}\n");
        for Case { subject, name, value } in &self.cases {
            text += &format!("{subject}\t{name}\t{value}\n");
        }
        text
    }
}

/// Returns the version and the cases of a file.
fn parse(text: &str) -> Option<(u16, Vec<Case>)> {
    let mut lines = text.lines();
    let version = lines.next()?.strip_prefix("version ")?.parse().ok()?;

    let mut cases = Vec::new();
    for line in lines {
        let (subject, rest) = line.split_once('\t')?;
        let (name, value) = rest.split_once('\t')?;
        cases.push(Case { subject: subject.to_owned(), name: name.to_owned(), value: value.to_owned() });
    }
    Some((version, cases))
}

fn differences(recorded: &[Case], present: &[Case]) -> Vec<Difference> {
    let known_subjects: BTreeSet<_> = recorded.iter().map(|case| &case.subject).collect();
    let mut unmatched: BTreeMap<_, _> =
        recorded.iter().map(|case| ((&case.subject, &case.name), &case.value)).collect();

    let mut differences = Vec::new();
    for Case { subject, name, value } in present {
        let (versions_needed, what) = match unmatched.remove(&(subject, name)) {
            Some(old) if old == value => continue,
            Some(old) => (2, format!("has changed\n    recorded: {old}")),
            None if known_subjects.contains(subject) => (0, "is new".to_owned()),
            None => (1, "has a new subject, which needs a new version".to_owned()),
        };
        let description = format!("{subject}: the case \"{name}\" {what}\n    present:  {value}");
        differences.push(Difference { versions_needed, description });
    }

    for ((subject, name), old) in unmatched {
        let description = format!("{subject}: the case \"{name}\" was removed\n    recorded: {old}");
        differences.push(Difference { versions_needed: 2, description });
    }
    differences
}

fn list(differences: &[Difference]) -> String {
    let mut text = String::new();
    for difference in differences.iter().take(DIFFERENCES_LISTED_MAX) {
        text += &format!("\n  {}", difference.description);
    }
    if differences.len() > DIFFERENCES_LISTED_MAX {
        text += &format!("\n  and {} more", differences.len() - DIFFERENCES_LISTED_MAX);
    }
    text
}

/// Formats bytes for a recording: text in quotes, and all other bytes in hexadecimal.
pub fn show(bytes: &[u8]) -> String {
    let is_text = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'\'';
    let (shown, rest) = bytes.split_at(bytes.len().min(SHOWN_BYTES_MAX));

    let mut text = String::new();
    for run in shown.chunk_by(|one, next| is_text(one) == is_text(next)) {
        if run.len() >= TEXT_BYTES_MIN && is_text(&run[0]) {
            text += &format!("'{}'", String::from_utf8_lossy(run));
        } else {
            text.extend(run.iter().map(|byte| format!("{byte:02x}")));
        }
    }

    if !rest.is_empty() {
        text += &format!("+{}:{:08x}", rest.len(), crc32fast::hash(rest));
    }
    // An empty value would end its line with a tab, which editors remove.
    if text.is_empty() { "-".to_owned() } else { text }
}
