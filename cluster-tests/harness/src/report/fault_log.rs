//! The fault log of a run: one JSON object per line, in time order.
//!
//! A lasting fault has a begin and an end event, which share an id or else the kind and description. An
//! instantaneous fault, such as a kill, may omit the end. Faults may overlap.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// Whether an event begins or ends a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FaultEdge {
    /// The fault begins, or is instantaneous.
    Begin,
    /// The fault is healed.
    End,
}

/// The begin or the end of one fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultEvent {
    /// The time on the clock of the run's history, in ns.
    pub t_ns: u64,
    /// Whether the fault begins or ends.
    #[serde(alias = "edge")]
    pub at: FaultEdge,
    /// The fault's id within the run, which its two events share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<u64>,
    /// The kind, one word: `partition`, `kill`, `pause`, `clock`, `disk`, `members`, …
    pub kind: String,
    /// A short description. It must be the same in both events unless they have an id.
    #[serde(default, alias = "detail")]
    pub what: String,
    /// The affected nodes; empty if the fault affects all or none.
    #[serde(default)]
    pub nodes: Vec<u64>,
}

#[cfg(test)]
impl FaultEvent {
    /// Appends this event to a fault log.
    pub(crate) fn append(&self, to: &mut impl std::io::Write) -> anyhow::Result<()> {
        serde_json::to_writer(&mut *to, self)?;
        to.write_all(b"\n").context("write a fault event")
    }
}

/// Reads a fault log. A missing file is an empty log.
pub(crate) fn read(path: &Path) -> anyhow::Result<Vec<FaultEvent>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened.with_context(|| format!("open {}", path.display()))?,
    };
    let mut events = Vec::new();
    for (number, line) in BufReader::new(file).lines().enumerate() {
        let parse = || anyhow::Ok(serde_json::from_str(&line?)?);
        events.push(parse().with_context(|| format!("{} line {}", path.display(), number + 1))?);
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_round_trip() {
        let event = FaultEvent {
            t_ns: 5,
            at: FaultEdge::Begin,
            fault: None,
            kind: "partition".into(),
            what: "isolate 2".into(),
            nodes: vec![2],
        };
        let mut bytes = Vec::new();
        event.append(&mut bytes).unwrap();
        let line = String::from_utf8(bytes).unwrap();
        let expected = r#"{"t_ns":5,"at":"begin","kind":"partition","what":"isolate 2","nodes":[2]}"#;
        assert_eq!(line, format!("{expected}\n"));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), line).unwrap();
        assert_eq!(read(file.path()).unwrap(), [event]);
    }

    #[test]
    fn event_with_id_needs_no_description() {
        let line = r#"{"t_ns":5,"edge":"end","fault":3,"kind":"pause","nodes":[1]}"#;
        let event: FaultEvent = serde_json::from_str(line).unwrap();
        assert_eq!((event.at, event.fault, event.what.as_str()), (FaultEdge::End, Some(3), ""));
    }

    #[test]
    fn missing_file_is_empty_and_bad_line_is_named() {
        assert_eq!(read(Path::new("/nowhere/faults.jsonl")).unwrap(), []);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "{}\n").unwrap();
        assert!(format!("{:#}", read(file.path()).unwrap_err()).contains("line 1"));
    }
}
