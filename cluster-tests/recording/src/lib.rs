//! Recordings, with which a test detects an unannounced change of what nodes exchange, or of what a command
//! does.
//!
//! A *recording* is a text file in the directory `recordings` of a crate. Its first line has a version. Each
//! other line is a *case*: a subject, a name and a value, separated by tabs. A *subject* is something that a
//! node must know to understand its peer, such as a kind of command or of message. Its cases are examples of
//! it.
//!
//! `NAME.txt` has the cases of version 3, and `NAME.vN.txt` has those that version N adds. The files up to
//! [`RELEASED_VERSION`] never change, and every build must compute their cases alike.
//!
//! A test, whose name ends in `_matches_its_recording`, computes its cases and calls [`Recording::check`].
//! With `RECORD=1`, that writes the cases which no release has to the file of the next version. A new subject
//! is refused unless [`PROTOCOL_VERSION`] is that version. A missing `NAME.txt` is an error, so that deleting
//! it does not bypass these rules. For a new test, it is the line `version 3`.

#![forbid(unsafe_code)]

mod messages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

pub use messages::sample;
use quorate_primitives::version::{ClusterVersion, PROTOCOL_VERSION, RELEASED_VERSION};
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

#[derive(Debug, Clone)]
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

    /// Fails the test if the cases differ from the files. With `RECORD=1`, writes those of the next version.
    #[track_caller]
    pub fn check(self) {
        let is_recording = std::env::var_os("RECORD").is_some_and(|value| value == "1");
        let mode = if is_recording { Mode::Record } else { Mode::Compare };
        if let Err(problem) = self.check_as(RELEASED_VERSION, PROTOCOL_VERSION, mode) {
            panic!("{}: {problem}\n{RULE}", self.path.display());
        }
    }

    fn check_as(&self, released_version: u16, build: u16, mode: Mode) -> Result<(), String> {
        let mut released = Vec::new();
        for version in ClusterVersion::V3.0..=released_version {
            released.extend(self.read(version)?);
        }

        let (changed, added) = compare(&released, &self.cases);
        if !changed.is_empty() {
            return Err(format!("this build differs from a released version:{}", list(&changed)));
        }

        let subjects: BTreeSet<_> = released.iter().map(|case| &case.subject).collect();
        if build <= released_version
            && let Some(Case { subject, .. }) = added.iter().find(|case| !subjects.contains(&case.subject))
        {
            return Err(format!("{subject} is a new subject, which needs version {}", released_version + 1));
        }

        let next = released_version + 1;
        if mode == Mode::Record {
            return self.write(next, &added).map_err(|error| error.to_string());
        }

        let (mut outdated, unrecorded) = compare(&self.read(next)?, &added);
        outdated.extend(
            unrecorded.iter().map(|case| case.describe(&format!("is new\n    present:  {}", case.value))),
        );
        if !outdated.is_empty() {
            return Err(format!(
                "the recording of version {next} is outdated; run .ci/record{}",
                list(&outdated)
            ));
        }
        Ok(())
    }

    fn path_of(&self, version: u16) -> PathBuf {
        if version == ClusterVersion::V3.0 {
            self.path.clone()
        } else {
            self.path.with_extension(format!("v{version}.txt"))
        }
    }

    /// Returns the cases that a version has added. A later version that has added none has no file.
    fn read(&self, version: u16) -> Result<Vec<Case>, String> {
        let path = self.path_of(version);
        if path != self.path && !path.exists() {
            return Ok(Vec::new());
        }

        let text = fs::read_to_string(&path)
            .map_err(|error| format!("the recording cannot be read ({error}); restore it from Git"))?;
        let parsed = parse(&text).filter(|(stated, _)| *stated == version);
        Ok(parsed.ok_or_else(|| format!("the recording of version {version} is malformed"))?.1)
    }

    fn write(&self, version: u16, cases: &[Case]) -> std::io::Result<()> {
        let path = self.path_of(version);
        if cases.is_empty() {
            return if path.exists() { fs::remove_file(path) } else { Ok(()) };
        }

        let mut text = format!("version {version}\n");
        for Case { subject, name, value } in cases {
            text += &format!("{subject}\t{name}\t{value}\n");
        }
        fs::write(path, text)
    }
}

impl Case {
    fn describe(&self, what: &str) -> String {
        format!("{}: the case \"{}\" {what}", self.subject, self.name)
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

/// Describes the recorded cases that have changed or are gone, and returns the present ones that are new.
fn compare(recorded: &[Case], present: &[Case]) -> (Vec<String>, Vec<Case>) {
    let mut unmatched: BTreeMap<_, _> =
        recorded.iter().map(|case| ((&case.subject, &case.name), case)).collect();

    let mut differences = Vec::new();
    let mut added = Vec::new();
    for case in present {
        match unmatched.remove(&(&case.subject, &case.name)) {
            Some(old) if old.value == case.value => {}
            Some(old) => differences.push(case.describe(&format!(
                "has changed\n    recorded: {}\n    present:  {}",
                old.value, case.value
            ))),
            None => added.push(case.clone()),
        }
    }

    for old in unmatched.into_values() {
        differences.push(old.describe(&format!("was removed\n    recorded: {}", old.value)));
    }
    (differences, added)
}

fn list(differences: &[String]) -> String {
    let mut text = String::new();
    for difference in differences.iter().take(DIFFERENCES_LISTED_MAX) {
        text += &format!("\n  {difference}");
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
