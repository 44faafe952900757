//! The slow log and `MONITOR`: what they show, and to whom.

use crate::support::{AuthCluster, Redis};

/// The SHA-1 digest of `return 1`.
const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

#[tokio::test(flavor = "multi_thread")]
async fn slow_log_shows_scripts_transactions_and_readable_keys() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("ops", &["admin %R~own:* +@all db=default"]).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    for command in ["CLIENT SETNAME app", "CONFIG SET slowlog-log-slower-than 0", "MULTI"] {
        assert_eq!(root.call(command).await, "+OK");
    }
    assert_eq!(root.call("SET other:1 payload").await, "+QUEUED");
    assert_eq!(root.call("EXEC").await, "[+OK]");
    assert_eq!(root.call_args(&["EVAL", "return 1", "1", "own:1", "payload"]).await, ":1");
    let mut ops = secured.redis(&token).await;

    let script = format!("[\"EVAL\", \"{SHA}\", \"own:1\"], \"127.0.0.1:");
    for (reader, key) in [(&mut root, "other:1"), (&mut ops, "(redacted)")] {
        let log = reader.call("SLOWLOG GET -1").await;
        for expected in [script.as_str(), format!("[\"EXEC\", \"{key}\"]").as_str(), "[\"AUTH\"]", "\"app\"]"]
        {
            assert!(log.contains(expected), "{expected} is not in {log}");
        }
        assert!(!log.contains("payload"), "{log}");
    }
    for path in ["/v1/slow", "/v1/cluster/slow"] {
        let log = secured.call(Some(token.as_str()), "GET", path, "").await.json(200).to_string();
        assert!(log.contains(SHA) && log.contains("own:1") && !log.contains("other:1"), "{log}");
    }
    secured.stop().await;
}

/// Reads a line of `MONITOR`, and returns the command in it.
async fn next_command(monitor: &mut Redis) -> String {
    let line = monitor.read_reply().await;
    line.split_once("] ").expect(&line).1.to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn monitor_shows_commands_without_secrets_or_unreadable_data() {
    let secured = AuthCluster::single().await;

    // This user has no key pattern, so it may read no key.
    let (_, token) = secured.token("ops", &["admin +@all"]).await;
    let mut client = secured.redis(AuthCluster::root()).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    let mut ops = secured.redis(&token).await;
    assert_eq!(root.call("MONITOR").await, "+OK");
    assert_eq!(ops.call("MONITOR").await, "+OK");
    let auth = format!("AUTH {}", AuthCluster::root());
    for command in [
        "SET k v",
        "GET k",
        "AHTU secret",
        "CONFIG SET requirepass secret",
        "ACL SETUSER a >secret",
        auth.as_str(),
    ] {
        client.call(command).await;
    }

    // The misspelt `AUTH`, `CONFIG SET` and `ACL SETUSER` are not shown at all.
    for expected in [r#""SET" "k" "v""#, r#""GET" "k""#, r#""AUTH" "(redacted)""#] {
        assert_eq!(next_command(&mut root).await, expected);
    }
    assert_eq!(next_command(&mut ops).await, r#""SET" "(redacted)" "(redacted)""#);
    assert_eq!(root.call("RESET").await, "+RESET");
    client.call("GET k").await;
    assert_eq!(root.call(&auth).await, "+OK", "RESET ends the stream");
    secured.stop().await;
}
