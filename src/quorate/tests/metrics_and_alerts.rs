//! Checks that the metrics and alerts in `deploy/` and `docs/` match each other and what a node exports.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::Cluster;

const ALERTS: &str = "deploy/prometheus/alerts.yml";
const DASHBOARD: &str = "deploy/grafana/dashboards/quorate.json";
const METRICS: &str = "docs/reference/metrics.md";
/// Documents the metrics of `quorate mirror`, which runs as a separate process.
const MIRRORS: &str = "docs/guides/mirrors.md";

fn file(path: &str) -> String {
    let path = Path::new(crate::support::ROOT).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the metric families mentioned in `text`, without histogram suffixes. Skips recording rules, whose
/// names contain a colon.
fn metric_names(text: &str) -> BTreeSet<String> {
    let part_of_name = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let tokens = text.split(|c| !part_of_name(c));
    let ours = tokens.filter(|token| token.starts_with("quorate_") || token.starts_with("process_"));
    ours.filter(|token| !token.contains(':')).map(|token| family(token).to_owned()).collect()
}

fn family(name: &str) -> &str {
    let ends = ["_bucket", "_sum", "_count"];
    ends.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name)
}

/// Returns the metric names in the first column of a document's tables.
fn documented(path: &str) -> BTreeSet<String> {
    let text = file(path);
    let cells = text.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    cells.map(|(name, _)| name.to_owned()).collect()
}

/// Returns the values of all `key` lines in a YAML file.
fn values_of(text: &str, key: &str) -> Vec<String> {
    let lines = text.lines().map(|line| line.trim_start().trim_start_matches("- "));
    lines.filter_map(|line| Some(line.strip_prefix(key)?.trim().to_owned())).collect()
}

/// Collects the PromQL expressions of a dashboard's panels.
fn expressions(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get("expr").and_then(Value::as_str).map(ToOwned::to_owned));
            for field in fields.values() {
                expressions(field, found);
            }
        }
        Value::Array(items) => {
            for item in items {
                expressions(item, found);
            }
        }
        _ => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exported_metrics_match_the_documentation() {
    let cluster = Cluster::single().await;
    let reply = cluster.client(0).get("/metrics").await;
    let text = std::str::from_utf8(&reply.body).unwrap();
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let exported: BTreeSet<String> = types.map(|(name, _)| name.to_owned()).collect();
    assert_eq!(exported, documented(METRICS), "left: exported, right: documented");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_metric_family_is_declared_once_with_help() {
    let cluster = Cluster::single().await;
    let reply = cluster.client(0).get("/metrics").await;
    let mut lines = std::str::from_utf8(&reply.body).unwrap().lines().peekable();
    let mut names = BTreeSet::new();
    while let Some(line) = lines.next() {
        let header = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' '));
        let (name, help) = header.unwrap_or_else(|| panic!("expected a HELP line: {line}"));
        assert!(help.ends_with('.'), "the help of {name} is not a sentence: {help}");
        assert!(names.insert(name), "{name} is declared twice");
        assert!(lines.next().unwrap().starts_with(&format!("# TYPE {name} ")), "{name} has no type");
        while let Some(sample) = lines.next_if(|line| !line.starts_with('#')) {
            let sample_name = sample.split(['{', ' ']).next().unwrap();
            assert_eq!(family(sample_name), name, "{sample} is not in its family");
        }
    }
    assert_eq!(names.len(), documented(METRICS).len());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_are_counted_as_hits_and_misses() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    client.put("/v1/kv/default/m", r#"{"value":1}"#).await.json(201);
    client.get("/v1/kv/default/m").await.json(200);
    client.get("/v1/kv/default/none").await.problem(404, "miss");
    client.get("/v1/raw/default/nothing").await.problem(404, "miss");
    let reply = client.get("/metrics").await;
    let text = std::str::from_utf8(&reply.body).unwrap();
    for line in [r#"quorate_reads_total{found="hit"} 1"#, r#"quorate_reads_total{found="miss"} 2"#] {
        assert!(text.lines().any(|known| known == line), "{line} is not in\n{text}");
    }
    cluster.stop().await;
}

#[test]
fn alerts_and_dashboard_use_only_documented_metrics() {
    let documented = &documented(METRICS) | &documented(MIRRORS);
    for path in [ALERTS, "deploy/prometheus/alerts_test.yml", DASHBOARD] {
        let unknown: Vec<String> = metric_names(&file(path)).difference(&documented).cloned().collect();
        assert_eq!(unknown, Vec::<String>::new(), "used in {path} but not documented");
    }
}

#[test]
fn every_alert_has_a_test_and_a_section_of_the_runbook() {
    let alerts = file(ALERTS);
    let tests = file("deploy/prometheus/alerts_test.yml");
    let runbook = file("docs/operations/runbook.md");
    let alerts = values_of(&alerts, "alert:");
    assert!(!alerts.is_empty());
    let tested: BTreeSet<String> = values_of(&tests, "alertname:").into_iter().collect();
    let sections: BTreeSet<&str> = runbook.lines().filter_map(|line| line.strip_prefix("## ")).collect();
    for alert in &alerts {
        assert!(tested.contains(alert), "{alert} has no test");
        assert!(sections.contains(alert.as_str()), "{alert} has no section in the runbook");
    }
    for section in sections.iter().filter(|section| section.starts_with("Quorate")) {
        assert!(alerts.iter().any(|alert| alert == section), "{section} is not an alert");
    }
}

#[test]
fn the_dashboard_uses_only_series_that_rules_record() {
    let rules = file(ALERTS);
    let recorded = values_of(&rules, "record:");
    let mut all = Vec::new();
    expressions(&serde_json::from_str(&file(DASHBOARD)).unwrap(), &mut all);
    assert!(all.len() >= 10, "{all:?}");
    for expression in all {
        let tokens = expression.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':'));
        for token in tokens.filter(|token| token.starts_with("quorate:")) {
            assert!(recorded.iter().any(|name| name == token), "no rule records {token}");
        }
    }
}

#[test]
fn metric_names_are_extracted_from_text() {
    let text =
        r#"rate(quorate_a_seconds_bucket{le="1"}[5m]) / quorate:b:rate5m + process_c "quorate_d_total""#;
    assert_eq!(Vec::from_iter(metric_names(text)), ["process_c", "quorate_a_seconds", "quorate_d_total"]);
}
