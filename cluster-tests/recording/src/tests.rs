use serde::{Deserialize, Serialize};

use super::*;

const RECORDED: &str = "version 3\nset\tnew key\t01\nset\told key\t02\n";

type Cases<'a> = &'a [(&'a str, &'a str, &'a str)];

const SAME: Cases = &[("set", "new key", "01"), ("set", "old key", "02")];
const NEW_CASE: Cases = &[SAME[0], SAME[1], ("set", "expired key", "03")];
const NEW_SUBJECT: Cases = &[SAME[0], SAME[1], ("delete", "old key", "03")];
const CHANGED: Cases = &[SAME[0], ("set", "old key", "ff")];
const REMOVED: Cases = &[SAME[0]];

/// Checks cases against [`RECORDED`]. The file must change only if it is recorded, and must then match.
fn check(cases: Cases, version: u16, mode: Mode) -> Result<(), String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, RECORDED).unwrap();
    let mut recording = Recording::new(file.path());
    for (subject, name, value) in cases {
        recording.case(subject, name, value);
    }

    let result = recording.check_as(version, mode);
    if result.is_ok() && mode == Mode::Record {
        assert_eq!(recording.check_as(version, Mode::Compare), Ok(()));
    } else {
        assert_eq!(fs::read_to_string(&file).unwrap(), RECORDED);
    }
    result
}

#[test]
fn comparison_fails_for_any_difference_and_for_another_version() {
    assert_eq!(check(SAME, 3, Mode::Compare), Ok(()));
    for cases in [NEW_CASE, NEW_SUBJECT, CHANGED, REMOVED] {
        assert!(check(cases, 3, Mode::Compare).is_err(), "{cases:?}");
    }
    for version in [2, 4, 5] {
        assert!(check(SAME, version, Mode::Compare).is_err(), "{version}");
    }
}

#[test]
fn recorder_writes_a_difference_only_from_the_version_that_makes_it_safe() {
    for (cases, first_version) in [(SAME, 3), (NEW_CASE, 3), (NEW_SUBJECT, 4), (CHANGED, 5), (REMOVED, 5)] {
        for version in 2..=6 {
            let result = check(cases, version, Mode::Record);
            assert_eq!(result.is_ok(), version >= first_version, "{cases:?} at {version}: {result:?}");
        }
    }
}

#[test]
fn failure_names_the_subject_and_shows_both_values() {
    let problem = check(CHANGED, 3, Mode::Compare).unwrap_err();
    assert!(problem.ends_with("set: the case \"old key\" has changed\n    recorded: 02\n    present:  ff"));
}

#[test]
fn missing_or_empty_file_is_not_recorded_again() {
    let dir = tempfile::tempdir().unwrap();
    let recording = Recording::new(dir.path().join("deleted.txt"));
    assert!(recording.check_as(3, Mode::Record).is_err());
    assert!(!recording.path.exists());

    fs::write(&recording.path, "").unwrap();
    assert!(recording.check_as(3, Mode::Record).is_err());
}

#[test]
fn every_byte_affects_what_is_shown() {
    assert_eq!(show(b"\x01key\0a'"), "01'key'006127");
    assert_ne!(show(&[vec![0; 999], vec![1]].concat()), show(&[0; 1000]));
}

#[derive(Serialize, Deserialize)]
enum Request {
    Ping,
    Remove {
        node: u64,
        #[serde(default)]
        is_forced: bool,
    },
}

#[test]
#[should_panic(expected = "request Remove has no recording")]
fn variant_with_fields_needs_a_sample() {
    Recording::new("").binary::<Request>("request", &[]);
}

#[test]
fn variants_and_added_json_fields_are_subjects() {
    let mut recording = Recording::new("");
    recording.json::<Request>("request", &[json!({"Remove": {"node": 1}})]);

    let subjects: Vec<&str> = recording.cases.iter().map(|case| &case.subject[..]).collect();
    assert_eq!(subjects, ["request Ping", "request Remove", "request Remove .Remove .is_forced"]);
}

#[test]
#[should_panic(expected = "is now encoded as")]
fn json_field_that_is_no_longer_sent_fails() {
    Recording::new("").json::<Request>("request", &[json!({"Remove": {"node": 1, "group": 2}})]);
}
