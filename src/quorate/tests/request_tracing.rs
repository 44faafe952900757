//! Request tracing: request ids in the log of every node involved, the slow log, and operation metrics.

use std::cell::Cell;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{Client, Process, Redis, eventually};

const TRACED: &str = "--log=info,quorate::request=debug";

/// Returns the messages that a node logged for a request, each with its enclosing spans.
fn logged(process: &Process, id: &str) -> Vec<(String, Vec<String>)> {
    let of_it = |line: &Value| {
        line["spans"].as_array().is_some_and(|spans| spans.iter().any(|span| span["request_id"] == id))
    };
    let message = |line: &Value| line["fields"]["message"].as_str().unwrap_or_default().to_owned();
    let names = |line: &Value| {
        let spans = line["spans"].as_array().into_iter().flatten();
        spans.map(|span| span["name"].as_str().unwrap_or_default().to_owned()).collect()
    };
    process.log().iter().filter(|line| of_it(line)).map(|line| (message(line), names(line))).collect()
}

/// Waits until a node has logged exactly these messages and spans for a request.
async fn logs(process: &Process, id: &str, expected: &[(&str, &[&str])]) {
    let expected: Vec<(String, Vec<String>)> = expected
        .iter()
        .map(|(message, spans)| {
            ((*message).to_owned(), spans.iter().map(|name| (*name).to_owned()).collect())
        })
        .collect();
    eventually(&format!("{id}: {expected:?}"), async || (logged(process, id) == expected).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_id_is_logged_on_every_node_involved() {
    let leader = Process::start_with(&[TRACED, "--rebalance=no"]);
    leader.ready().await;
    // This node has no replicas, so it forwards every request.
    let other = leader.join(2, &[TRACED]).await;
    let client = Client::new(other.http);
    let put = async |id: &str| {
        let headers = [("x-request-id", id), ("content-type", "application/json")];
        client.send("PUT", "/v1/kv/default/secret-key", &headers, r#"{"value":"secret-value"}"#).await
    };
    // The first request opens the peer connection, whose handshake negotiates trace propagation.
    put("first").await;
    assert_eq!(put("w-1").await.status, 200);
    logs(&other, "w-1", &[("route", &["request"])]).await;
    let within: &[&str] = &["forwarded", "propose"];
    logs(&leader, "w-1", &[("batch", within), ("apply", within)]).await;

    client.send("GET", "/v1/kv/default/secret-key", &[("x-request-id", "r-1")], "").await.json(200);
    logs(&other, "r-1", &[("route", &["request"])]).await;
    // The leader is the only member of its group.
    logs(&leader, "r-1", &[("no round", &["forwarded", "read"])]).await;

    let mut redis = Redis::connect(leader.resp).await;
    assert_eq!(redis.call("SET b secret-value").await, "+OK");
    let resp_id = async || logged_ids(&leader).into_iter().find(|id| id.starts_with("resp-"));
    let id = eventually("the command is logged", resp_id).await;
    let within: &[&str] = &["request", "propose"];
    logs(&leader, &id, &[("route", &["request"]), ("batch", within), ("apply", within)]).await;
    for line in [leader.log(), other.log()].concat() {
        assert!(!line.to_string().contains("secret"), "neither keys nor values are logged: {line}");
    }
}

/// With a valid lease the leader does not contact the other voter. This is the shortest read path.
#[tokio::test(flavor = "multi_thread")]
async fn lease_read_without_a_quorum_round_is_traced() {
    let leader = Process::start_with(&[TRACED, "--rebalance=no"]);
    let client = leader.ready().await;
    let _other = leader.join(2, &[]).await;
    client.post("/v1/cluster/groups/1/voters?wait=30s", r#"{"node":2}"#).await.json(200);
    // The key `b` is in group 1.
    client.put("/v1/kv/default/b", r#"{"value":1}"#).await.json(201);
    let number = Cell::new(0);
    let alone = [("route".to_owned(), vec!["request".to_owned()])];
    eventually("a read finds a valid lease", async || {
        number.set(number.get() + 1);
        let id = format!("l-{}", number.get());
        let path = "/v1/kv/default/b?consistency=lease";
        client.send("GET", path, &[("x-request-id", &id)], "").await.json(200);
        let events = eventually("the read's route is logged", async || {
            let events = logged(&leader, &id);
            events.iter().any(|(message, _)| message == "route").then_some(events)
        });
        (events.await == alone).then_some(())
    })
    .await;
}

fn logged_ids(process: &Process) -> Vec<String> {
    let spans =
        process.log().into_iter().flat_map(|line| line["spans"].as_array().cloned().unwrap_or_default());
    spans.filter_map(|span| Some(span["request_id"].as_str()?.to_owned())).collect()
}

/// Sends a write whose body follows its headers after a delay.
async fn slow_write(process: &Process, delay: Duration) {
    let mut stream = TcpStream::connect(process.http).await.unwrap();
    let head = "PUT /v1/raw/default/private HTTP/1.1\r\nHost: localhost\r\nX-Request-Id: s-1\r\nConnection: close\r\n\
                Expect: 100-continue\r\nContent-Length: 2\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();

    // Wait for `HTTP/1.1 100 Continue` and its empty line, 25 bytes, so that the delay starts after the
    // server has begun the request.
    stream.read_exact(&mut [0; 25]).await.unwrap();
    tokio::time::sleep(delay).await;
    stream.write_all(b"ab").await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    assert!(reply.starts_with("HTTP/1.1 20"), "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_operation_is_recorded_with_its_key_and_logged_without() {
    let process = Process::start_with(&["--slow-log=300ms"]);
    let client = process.ready().await;
    slow_write(&process, Duration::from_millis(400)).await;
    let view = client.get("/v1/slow").await.json(200);
    assert_eq!((&view["from_ms"], &view["total"]), (&json!(300.0), &json!(1)), "{view}");
    let slow = &view["slow"][0];
    for (name, value) in
        [("request_id", json!("s-1")), ("protocol", json!("http")), ("operation", json!("write"))]
    {
        assert_eq!(slow[name], value, "{slow}");
    }
    assert_eq!(
        (&slow["keys"], &slow["key_bytes"], &slow["group"]),
        (&json!(1), &json!(7), &json!(1)),
        "{slow}"
    );
    let took = slow["took_ms"].as_f64().unwrap();
    assert!(took >= 400.0 && slow["applied_ms"].as_f64().unwrap() < took, "{slow}");
    assert!(slow["queued_ms"].is_number() && slow.get("forwarded_ms").is_none(), "{slow}");
    let line = process.wait_for_log("slow operation").await;
    assert_eq!((&line["level"], &line["fields"]["request_id"]), (&json!("WARN"), &json!("s-1")), "{line}");
    assert!(slow["key"] == "private" && !line.to_string().contains("private"), "{view} {line}");

    let mut redis = Redis::connect(process.resp).await;
    assert_eq!(redis.call("SLOWLOG LEN").await, ":1");
    let output = redis.call("SLOWLOG GET 5").await;
    assert!(output.contains("[\"WRITE\", \"private\"], \"127.0.0.1:"), "{output}");
    assert_eq!(
        redis.call("CONFIG GET slowlog-log-slower-than").await,
        "[\"slowlog-log-slower-than\", \"300000\"]"
    );
    for odd in ["SLOWLOG GET -2", "SLOWLOG GET x", "SLOWLOG LEN 1", "SLOWLOG NOSUCH"] {
        assert!(redis.call(odd).await.starts_with("-ERR"), "{odd}");
    }
    assert_eq!(
        (redis.call("SLOWLOG RESET").await, redis.call("SLOWLOG LEN").await),
        ("+OK".into(), ":0".into())
    );
    assert_eq!(redis.call("SLOWLOG GET").await, "[]");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_log_can_write_keys_to_the_log_or_be_disabled() {
    let process = Process::start_with(&["--slow-log=50ms", "--log-keys=yes"]);
    process.ready().await;
    slow_write(&process, Duration::from_millis(60)).await;
    let line: Value = process.wait_for_log("slow operation").await;
    assert_eq!(line["fields"]["key"], "private", "{line}");

    let process = Process::start_with(&["--slow-log=0"]);
    let client = process.ready().await;
    slow_write(&process, Duration::from_millis(120)).await;
    let view = client.get("/v1/slow").await.json(200);
    assert_eq!(view, json!({ "from_ms": null, "total": 0, "slow": [] }));
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_are_counted_by_protocol_type_consistency_and_outcome() {
    let process = Process::start();
    let client = process.ready().await;
    let mut redis = Redis::connect(process.resp).await;
    client.put("/v1/kv/default/a", r#"{"value":1}"#).await.json(201);
    client
        .send("PUT", "/v1/kv/default/a", &[("if-none-match", "*")], r#"{"value":1}"#)
        .await
        .not_applied(412, "version-mismatch");
    client.get("/v1/kv/default/a?consistency=lease").await.json(200);
    client.get("/v1/kv/default?prefix=a").await.json(200);
    assert_eq!(redis.call("MGET a b c").await, "[\"1\", nil, nil]");
    assert_eq!((redis.call("GET a").await, redis.call("GET b").await), ("\"1\"".into(), "nil".into()));
    assert_eq!(redis.call("SET b 1").await, "+OK");
    let reply = client.get("/metrics").await;
    let text = std::str::from_utf8(&reply.body).unwrap();
    let operation = |protocol: &str, operation: &str, consistency: &str, outcome: &str, count: u64| {
        format!(
            "quorate_operations_total{{protocol=\"{protocol}\",operation=\"{operation}\",\
             consistency=\"{consistency}\",outcome=\"{outcome}\"}} {count}"
        )
    };
    for line in [
        operation("http", "set", "linearizable", "done", 1),
        operation("http", "set", "linearizable", "rejected", 1),
        operation("http", "read", "lease", "hit", 1),
        operation("http", "scan", "linearizable", "done", 1),
        operation("resp", "read", "linearizable", "hit", 2),
        operation("resp", "read", "linearizable", "miss", 3),
        operation("resp", "set", "linearizable", "done", 1),
        "quorate_operation_seconds_count{protocol=\"http\",kind=\"write\"} 2".to_owned(),
        "quorate_operation_seconds_count{protocol=\"resp\",kind=\"read\"} 3".to_owned(),
        "quorate_operation_seconds_count{protocol=\"resp\",kind=\"write\"} 1".to_owned(),
    ] {
        assert!(text.lines().any(|known| known == line), "{line} is not in\n{text}");
    }
}
