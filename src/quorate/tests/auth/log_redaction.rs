//! Secrets and values never appear in the log, even at the most verbose level.

use std::process::Output;

use super::secret_of;
use crate::support::{AuthProcess, Redis};

const GUESS: &str = "qrt_0000000000000001_guessguessguessguessguessguessguessguessguess0";
const VALUE: &str = "the-value-that-must-not-appear-in-a-log";

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_secret_is_logged() {
    let node = AuthProcess::start("trace,openraft=trace").await;

    // Create a token with the CLI, and run several commands with the root token.
    let token =
        text(&node.cli(&["token", "create", "--name", "app", "--allow", "~* +@all -@admin db=default"]));
    assert!(token.starts_with("qrt_"), "{token}");
    assert!(text(&node.cli(&["token", "list"])).contains("~* resetchannels db=default +@all -@admin"));
    for command in [&["status"][..], &["doctor"], &["node", "list"]] {
        node.cli(command);
    }
    let refused = node.cli_without_token(&["status"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("hint: pass a valid token with --token-file"));

    // Both protocols, with right and wrong tokens.
    let body = format!("{{\"value\":\"{VALUE}\"}}");
    for (token, status) in [(token.as_str(), 201), (AuthProcess::ROOT, 200), (GUESS, 401)] {
        assert_eq!(node.call(Some(token), "PUT", "/v1/kv/default/a", &body).await.status, status);
    }
    let mut redis = Redis::connect(node.resp).await;
    redis.call(&format!("AUTH {GUESS}")).await;

    // A misspelt `AUTH` is an unknown command that has the secret as its argument.
    redis.call(&format!("AHTU {token}")).await;
    assert_eq!(redis.call(&format!("AUTH {token}")).await, "+OK");
    for command in
        [format!("SET b {VALUE}"), "GET b".into(), "MULTI".into(), format!("APPEND b {VALUE}"), "EXEC".into()]
    {
        redis.call(&command).await;
    }
    node.cli(&["group", "snapshot", "1"]);
    node.cli(&["token", "delete", "app", "--yes"]);

    let log = node.log();
    assert!(log.contains("\"DEBUG\"") && log.lines().count() > 1000, "the log must be verbose");
    let secret = secret_of(&token);

    // This is how `Debug` prints a byte slice.
    let escaped = VALUE.bytes().map(|byte| byte.to_string()).collect::<Vec<_>>().join(", ");
    for (what, text) in [
        ("root token", AuthProcess::ROOT),
        ("token", secret),
        ("guess", GUESS),
        ("value", VALUE),
        ("value's bytes", &escaped),
    ] {
        let line = log.lines().find(|line| line.contains(text));
        assert!(line.is_none(), "the {what} is in the log: {}", line.unwrap_or_default());
    }
}
