use serde::{Deserialize, Serialize};

use super::*;

const RECORDED: &str = "version 3\nset\tnew key\t01\nset\told key\t02\n";

type Cases<'a> = &'a [(&'a str, &'a str, &'a str)];

const SAME: Cases = &[("set", "new key", "01"), ("set", "old key", "02")];
const NEW_CASE: Cases = &[SAME[0], SAME[1], ("set", "expired key", "03")];
const NEW_SUBJECT: Cases = &[SAME[0], SAME[1], ("delete", "old key", "03")];
const CHANGED: Cases = &[SAME[0], ("set", "old key", "ff")];
const REMOVED: Cases = &[SAME[0]];

/// A directory with the released recording [`RECORDED`], which no check may change.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("commands.txt"), RECORDED).unwrap();
        Self(dir)
    }

    fn check(&self, cases: Cases, released: u16, build: u16, mode: Mode) -> Result<(), String> {
        let mut recording = Recording::new(self.0.path().join("commands.txt"));
        for (subject, name, value) in cases {
            recording.case(subject, name, value);
        }

        let result = recording.check_as(released, build, mode);
        assert_eq!(fs::read_to_string(&recording.path).unwrap(), RECORDED);
        result
    }
}

#[test]
fn comparison_fails_for_any_difference() {
    assert_eq!(Files::new().check(SAME, 3, 4, Mode::Compare), Ok(()));
    for cases in [NEW_CASE, NEW_SUBJECT, CHANGED, REMOVED] {
        assert!(Files::new().check(cases, 3, 4, Mode::Compare).is_err(), "{cases:?}");
    }
}

#[test]
fn released_case_is_never_recorded_again() {
    for build in 3..=6 {
        for cases in [CHANGED, REMOVED] {
            assert!(Files::new().check(cases, 3, build, Mode::Record).is_err(), "{cases:?} at {build}");
        }
    }
}

#[test]
fn new_subject_needs_an_unreleased_version() {
    assert_eq!(Files::new().check(NEW_CASE, 3, 3, Mode::Record), Ok(()));
    assert!(Files::new().check(NEW_SUBJECT, 3, 3, Mode::Record).is_err());
    assert_eq!(Files::new().check(NEW_SUBJECT, 3, 4, Mode::Record), Ok(()));
}

#[test]
fn cases_of_a_version_may_change_until_it_is_released() {
    let files = Files::new();
    for cases in [NEW_CASE, SAME, NEW_SUBJECT] {
        assert!(files.check(cases, 3, 4, Mode::Compare).is_err(), "{cases:?}");
        assert_eq!(files.check(cases, 3, 4, Mode::Record), Ok(()));
        assert_eq!(files.check(cases, 3, 4, Mode::Compare), Ok(()));
    }

    assert_eq!(files.check(NEW_SUBJECT, 4, 4, Mode::Compare), Ok(()));
    assert!(files.check(NEW_CASE, 4, 5, Mode::Record).is_err());
}

#[test]
fn failure_names_the_subject_and_shows_both_values() {
    let problem = Files::new().check(CHANGED, 3, 4, Mode::Compare).unwrap_err();
    assert!(problem.ends_with("set: the case \"old key\" has changed\n    recorded: 02\n    present:  ff"));
}

#[test]
fn missing_or_empty_file_is_not_recorded_again() {
    let dir = tempfile::tempdir().unwrap();
    let recording = Recording::new(dir.path().join("deleted.txt"));
    assert!(recording.check_as(3, 4, Mode::Record).is_err());
    assert!(!recording.path.exists());

    fs::write(&recording.path, "").unwrap();
    assert!(recording.check_as(3, 4, Mode::Record).is_err());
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
