//! Rules for a namespace that was deleted: how they are shown, reported and repaired.

use std::process::{Command, Output};

use quorate_config::Secret;
use serde_json::json;

use crate::support::AuthCluster;

const RULES: &str = "~* +@all db=default,sessions";
const NOTE: &str = "rule db=sessions is bound to a namespace that was deleted";

fn cli(secured: &AuthCluster, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--endpoint", &secured.cluster.servers[0].http.to_string()]).args(arguments);
    command.env("QUORATE_TOKEN", AuthCluster::root());
    command.output().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

async fn recreate_sessions(secured: &AuthCluster) {
    assert!(secured.as_root("DELETE", "/v1/namespaces/sessions", "").await.status < 300);
    secured.as_root("PUT", "/v1/namespaces/sessions", "{}").await.json(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_and_doctor_name_the_token_and_an_update_repairs_it() {
    let secured = AuthCluster::single().await;
    secured.as_root("PUT", "/v1/namespaces/sessions", "{}").await.json(200);
    let (id, token) = secured.token("web", &[RULES]).await;
    secured.token("other", &["~* +@all db=default"]).await;
    let key = "/v1/kv/sessions/a";
    assert!(secured.call(Some(&token), "PUT", key, r#"{"value":1}"#).await.status < 300);

    let backups = quorate_test_dir::tempdir().unwrap();
    let backups = backups.path().to_str().unwrap();
    assert!(cli(&secured, &["backup", "create", backups]).status.success());
    assert!(cli(&secured, &["namespace", "delete", "sessions", "--yes"]).status.success());
    let restore = cli(&secured, &["backup", "restore", backups]);
    assert!(restore.status.success(), "{restore:?}");

    let doctor = cli(&secured, &["doctor"]);
    for report in [text(&restore.stderr), text(&doctor.stdout)] {
        assert!(report.contains("the token web has no access to sessions"), "{report}");
        assert_eq!(report.matches("quorate token update").count(), 1, "{report}");
    }
    let list = cli(&secured, &["token", "list"]);
    let list = text(&list.stdout);
    assert!(list.contains("no access to sessions") && !list.contains(",sessions"), "{list}");
    secured.call(Some(&token), "GET", key, "").await.problem(403, "forbidden");

    let update = cli(&secured, &["token", "update", "web", "--allow", RULES]);
    assert_eq!(text(&update.stdout), format!("updated {id}\n"));
    assert_eq!(secured.call(Some(&token), "GET", key, "").await.json(200)["value"], 1);
    assert!(!text(&cli(&secured, &["doctor"]).stdout).contains("token"));
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_name_a_dead_binding_and_rules_omit_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let secured = AuthCluster::single_with(|config| config.acl_file = Some(file.path().to_owned())).await;
    secured.as_root("PUT", "/v1/namespaces/sessions", "{}").await.json(200);
    let (id, token) = secured.token("web", &[RULES, "(%R~* +get db=sessions)"]).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    assert_eq!(root.call("ACL SAVE").await, "+OK");
    let with_live_binding = std::fs::read_to_string(&file).unwrap();
    recreate_sessions(&secured).await;

    let get = r#"[{"op":"get","ns":"sessions","key":"a"}]"#;
    for (method, path, body) in [
        ("GET", "/v1/kv/sessions/a", String::new()),
        ("GET", "/v1/kv/sessions", String::new()),
        ("GET", "/v1/watch/sessions", String::new()),
        ("GET", "/v1/locks/sessions/a", String::new()),
        ("POST", "/v1/batch", format!(r#"{{"operations":{get}}}"#)),
        ("POST", "/v1/txn", format!(r#"{{"then":{get}}}"#)),
        ("POST", "/v1/redis/pipeline", r#"[["SELECT",1025],["GET","a"]]"#.to_owned()),
    ] {
        let response = secured.call(Some(&token), method, path, &body).await;
        assert_eq!(text(&response.body).matches(NOTE).count(), 1, "{path}: {response:?}");
    }
    let mut web = secured.redis(&token).await;
    assert_eq!(web.call("SELECT 1025").await, "+OK");
    assert!(web.call("GET a").await.contains(NOTE));

    let shown = secured.as_root("GET", &format!("/v1/tokens/{id}"), "").await.json(200);
    let in_effect = ["~* resetchannels db=default +@all", "(%R~* resetchannels resetdbs -@all +get)"];
    assert_eq!((&shown["allow"], &shown["dead_bindings"]), (&json!(in_effect), &json!(["sessions"])));
    assert_eq!(root.call("ACL SAVE").await, "+OK");
    let saved = std::fs::read_to_string(&file).unwrap();
    for rules in [root.call("ACL LIST").await, root.call("ACL GETUSER web").await, saved] {
        assert!(rules.contains("db=default") && !rules.contains("sessions"), "{rules}");
    }

    // A file that names the namespace binds the rule again.
    std::fs::write(&file, with_live_binding).unwrap();
    assert_eq!(root.call("ACL LOAD").await, "+OK");
    assert_eq!(web.call("GET a").await, "nil");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn configured_user_keeps_every_name_that_has_no_namespace_yet() {
    let users = Secret::new("user web on >x ~* +@all db=pages,sessions");
    let secured = AuthCluster::single_with(|config| config.acl_users = Some(users)).await;
    let tokens = async || secured.as_root("GET", "/v1/tokens", "").await.json(200)["tokens"].get(0).cloned();
    let web = crate::support::eventually("the node has stored its users", tokens).await;
    assert_eq!(web["dead_bindings"], json!(["pages", "sessions"]));
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn update_replaces_only_the_permissions_and_only_within_those_of_its_caller() {
    let secured = AuthCluster::single().await;
    let body = json!({"name": "web", "allow": ["~* +@all metrics"], "expires_in_ms": 600_000, "operations_per_second": 900});
    let (id, token) = secured.create_token(&body).await;
    let (_, ops) = secured.token("ops", &["admin"]).await;
    let path = format!("/v1/tokens/{id}");
    let mut expected = secured.as_root("GET", &path, "").await.json(200);
    let mut open = secured.redis(&token).await;
    let allow = |rules: &str| json!({"allow": [rules]}).to_string();

    for rules in ["", "nopass", "~* >password", "~* off", "db=unknown", "+unknown"] {
        secured.as_root("PATCH", &path, &allow(rules)).await.not_applied(422, "invalid-value");
    }
    secured
        .as_root("PATCH", "/v1/tokens/0000000000000001", &allow("~*"))
        .await
        .not_applied(404, "unknown-token");
    secured.call(Some(&ops), "PATCH", &path, &allow("~*")).await.not_applied(403, "forbidden");

    expected["allow"] = json!(["~a resetchannels -@all +get"]);
    assert_eq!(secured.as_root("PATCH", &path, &allow("~a +get")).await.json(200), expected);
    assert!(open.call("GET b").await.starts_with("-NOPERM"));
    assert_eq!(secured.redis(&token).await.call("GET a").await, "nil");
    secured.call(Some(&ops), "PATCH", &path, &allow("metrics")).await.not_applied(403, "forbidden");
    secured.stop().await;
}
