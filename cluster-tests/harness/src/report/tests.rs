//! Tests of generating a report from a run's output directory.

use quorate_checker::history::{Input, Output, Seen};

use super::*;

fn op(key: &str, call_s: f64, outcome: Outcome, error: &str) -> Operation {
    let call_ns = (call_s * 1e9) as u64;
    Operation {
        key: key.into(),
        call_ns,
        return_ns: call_ns + 2_000_000,
        input: Input::Set { value: format!("<{call_s}>"), ttl_ms: None },
        output: (outcome == Outcome::Ok).then(|| Output::Written {
            version: Some((call_s * 100.0) as u64 + 1),
            created: None,
            value: None,
        }),
        outcome,
        error: error.into(),
        ..Operation::default()
    }
}

/// Creates a run directory: ten seconds of writes, some rejected during a partition, and a read of a value
/// that was never written.
fn run_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut ops: Vec<Operation> =
        (0..100).map(|n| op("key-1", f64::from(n) / 10.0, Outcome::Ok, "")).collect();
    ops.extend(
        (40..60).map(|n| op("ttl-0.1", f64::from(n) / 10.0, Outcome::Fail, &format!("503 group {n}"))),
    );
    let seen = Seen { value: "</td><script>".into(), version: Some(5000) };
    ops.push(Operation {
        input: Input::default(),
        output: Some(Output::Read(Some(seen))),
        ..op("cas-1", 11.0, Outcome::Ok, "")
    });
    history::write(&dir.path().join(HISTORY), &ops).unwrap();
    let mut faults = Vec::new();
    for (t_s, at) in [(4, FaultEdge::Begin), (6, FaultEdge::End)] {
        let event = FaultEvent {
            t_ns: t_s * 1_000_000_000,
            at,
            fault: None,
            kind: "partition".into(),
            what: "isolate 2".into(),
            nodes: vec![2],
        };
        event.append(&mut faults).unwrap();
    }
    std::fs::write(dir.path().join(FAULTS), faults).unwrap();
    Run::here("nemesis", 7, "again --seed 7".into(), &[("nodes", "3".into())]).write(dir.path()).unwrap();
    dir
}

#[test]
fn report_is_written_as_html_and_json() {
    let dir = run_dir();
    let report = write(dir.path()).unwrap();
    assert!(!report.valid);
    let page = std::fs::read_to_string(dir.path().join(PAGE)).unwrap();
    let fragments = [
        "Quorate: nemesis, seed 7",
        "INVALID",
        "again --seed 7",
        "partition: isolate 2, 4.0 s to 6.0 s",
        "Phantom",
        "<td>nodes</td><td class=\"text\">3</td>",
        "503 group 40",
        "<td>register</td>",
    ];
    for expected in fragments {
        assert!(page.contains(expected), "the page does not contain {expected:?}");
    }
    assert!(
        !page.contains("{{") && !page.contains("<script"),
        "a placeholder was not filled, or a value was not escaped"
    );
    for outside in ["http:", "https:", "src=", "@import", "url("] {
        assert!(!page.contains(outside), "the page references an external resource: {outside}");
    }
    let json: serde_json::Value =
        serde_json::from_slice(&std::fs::read(dir.path().join(JSON)).unwrap()).unwrap();
    assert_eq!(json["valid"], false);
    assert_eq!(json["run"]["seed"], 7);
    assert_eq!(json["faults"][0]["to_s"], 6.0);
    assert_eq!(json["points"][4]["fail"], 10.0);
    assert_eq!(json["failures"][0]["count"], 20);
    assert_eq!(json["violations"][0]["workload"], "cas");
}

#[test]
fn charts_show_points_and_faults() {
    let report = write(run_dir().path()).unwrap();
    let axis = chart::Axis::of(&report.points, &report.faults);
    let throughput = chart::throughput(&axis, &report.points, &report.faults);
    assert_eq!(throughput.matches(r#"class="shadow""#).count(), 1);

    // Operations succeed in seconds 0 to 9 and 11, and fail in seconds 4 and 5.
    assert_eq!(throughput.matches(r#"class="ok""#).count(), 11);
    assert_eq!(throughput.matches(r#"class="fail""#).count(), 2);
    let latency = chart::latency(&axis, &report.points, &report.faults);
    // Second 10 has no operations, which splits each of the three lines in two. Each part begins with the
    // SVG command `M`.
    assert_eq!(latency.matches(r#"class="line p99" d="M"#).count(), 1);
    assert_eq!(latency.matches('M').count(), 6, "{latency}");
}

#[test]
fn empty_run_has_a_report() {
    let dir = tempfile::tempdir().unwrap();
    history::write(&dir.path().join(HISTORY), &[]).unwrap();
    let report = write(dir.path()).unwrap();
    assert!(report.valid && report.points.is_empty());
}

#[test]
fn fault_labels_do_not_overlap() {
    let band = |from_s| Band {
        kind: "kill".into(),
        what: String::new(),
        nodes: vec![1, 2, 3, 4, 5],
        from_s,
        to_s: None,
        result: String::new(),
    };
    // The bands are far apart, but the second label extends to the left, into the first.
    let bands = [band(85.0), band(100.0)];
    let svg = chart::faults(&chart::Axis::of(&[], &bands), &bands, None);
    let rows: Vec<_> = svg.split(r#"class="label""#).skip(1).map(|label| label.split('"').nth(3)).collect();
    assert_ne!(rows[0], rows[1], "{svg}");
}

#[test]
fn stale_read_is_shown_only_if_it_began_after_the_new_write() {
    let read = |call_s| Operation {
        input: Input::default(),
        output: Some(Output::Read(Some(Seen { value: "<1>".into(), version: Some(101) }))),
        ..op("key-1", call_s, Outcome::Ok, "")
    };
    let history =
        [op("key-1", 1.0, Outcome::Ok, ""), op("key-1", 2.0, Outcome::Ok, ""), read(2.001), read(3.0)];
    let verdict = quorate_checker::check(&history);
    assert_eq!(StaleRead::find(&history, &verdict).unwrap().read, history[3]);
    assert_eq!(StaleRead::find(&history[..3], &verdict), None);
}

#[test]
fn valid_history_does_not_hide_another_failure() {
    let mut report = Report::of(Run::default(), &[], &Verdict::default(), &[]);
    report.set_run(Run { failure: Some("replicas differ".into()), ..Run::default() });
    assert!(!report.valid && report.verdict().starts_with("FAILED"));
}
