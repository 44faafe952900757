use std::path::Path;

use serde_json::json;

use super::case::case;
use super::server::LogCounters;
use super::*;

#[test]
fn templates_expand_to_steps_commands_and_arguments() {
    let text =
        template::expand("MSET <<k{j} {i} >>; ECHO '{n} b' '' | <<GET {dir}{j};>>", 2, Path::new("/d"));
    let steps: Vec<String> = template::steps(&text, 7).collect();
    assert_eq!(steps, ["MSET k0 7 k1 7; ECHO '2 b' ''", "GET /d0;GET /d1"]);

    let commands: Vec<_> = template::commands(&steps[0]).collect();
    assert_eq!(commands, [vec!["MSET", "k0", "7", "k1", "7"], vec!["ECHO", "2 b", ""]]);
}

#[test]
fn filters_select_cases_at_both_sizes_through_each_interface() {
    let selected: Vec<String> = trials(&["get-large".to_owned()]).iter().map(Trial::to_string).collect();
    let expected =
        ["redis at size 100000", "http at size 100000", "redis at size 1000000", "http at size 1000000"];
    assert_eq!(selected, expected.map(|trial| format!("get-large over {trial}")));
}

#[test]
fn entries_count_once_and_syncs_on_every_node() {
    let scrapes = "# HELP quorate_log_syncs_total Syncs of the log.\n\
                   quorate_group_applied_index{group=\"0\"} 5\n\
                   quorate_group_applied_index{group=\"1\"} 20\n\
                   quorate_log_syncs_total 7\n\
                   quorate_group_applied_index{group=\"1\"} 19\n\
                   quorate_log_syncs_total 6\n";
    assert_eq!(LogCounters::of(scrapes), LogCounters { entries: 25.0, syncs: 13.0 });
}

#[test]
fn the_worst_ratio_comes_first() {
    let cost = |cpu_us| Cost { cpu_us, wall_us: 0.0, entries: 0.0, syncs: 0.0 };
    let row = |quorate, valkey: Option<f64>| Row {
        trial: trials(&[])[0],
        groups: 1,
        quorate: cost(quorate),
        valkey: valkey.map(cost),
    };
    let rows = vec![row(900.0, Some(300.0)), row(1.0, None), row(80.0, Some(2.0)), row(7.0, None)];

    let [compared, alone] = ranking::tables("", rows).map(|table| table.to_json()["rows"].clone());
    assert_eq!([&compared[0]["ratio"], &compared[1]["ratio"]], [&json!(40.0), &json!(3.0)]);
    assert_eq!([&alone[0]["cpu_us"], &alone[1]["cpu_us"]], [&json!(7), &json!(1)]);
}

/// Starts a node in this process.
async fn embedded(dir: &Path) -> (quorate_embed::Node, Server) {
    let builder = quorate_embed::Builder::new(dir.join("data"), 1 << 30);
    let node = builder.set("http", "127.0.0.1:0").set("resp", "127.0.0.1:0").start().await.unwrap();
    node.ready().await.unwrap();

    // The other tests would keep this process from being idle, so the CPU time is that of the parent.
    let server = Server {
        name: "embedded".to_owned(),
        resp: node.resp_addr().unwrap(),
        http: vec![node.http_addr().unwrap()],
        pids: vec![std::os::unix::process::parent_id()],
        dir: dir.to_owned(),
    };
    (node, server)
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_counted_and_refusals_fail() {
    static WRITE: Case = case("write", 1)
        .redis("SET a 1 | SET a 2")
        .http_write("DELETE /v1/kv/default/a | DELETE /v1/kv/default/b");
    static REFUSED: Case =
        case("refused", 1).data("SET k v").redis("INCR k").http(r#"POST /v1/redis/pipeline [["INCR","k"]]"#);
    let dir = tempfile::tempdir().unwrap();
    let (node, server) = embedded(dir.path()).await;

    // The node may add entries of its own.
    for trial in WRITE.trials(1) {
        let cost = measure(&server, trial, Duration::ZERO).await.unwrap();
        assert!(cost.entries >= 2.0 && cost.syncs >= 2.0, "{trial}: {cost:?}");
    }
    for trial in REFUSED.trials(1) {
        let error = measure(&server, trial, Duration::ZERO).await.unwrap_err();
        assert!(error.to_string().contains("not an integer"), "{trial}: {error:#}");
    }
    node.shutdown().await.unwrap();
}

/// The command line needs the binary, so only the suite `benchmarks` runs those trials.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn every_case_runs_over_redis_and_http() {
    let dir = tempfile::tempdir().unwrap();
    let (node, server) = embedded(dir.path()).await;

    for trial in
        cases::all().flat_map(|case| case.trials(2)).filter(|trial| trial.interface != Interface::Cli)
    {
        measure(&server, trial, Duration::ZERO).await.unwrap_or_else(|error| panic!("{trial}: {error:#}"));
    }
    node.shutdown().await.unwrap();
}
