//! An expired token is deleted when a new user needs its name or the capacity that it occupies. A wrong
//! clock never causes its deletion.

use std::fmt::Write as _;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use hyper::Method;
use quorate_harness::cluster::{Options, READY_TIMEOUT, acquire_permit};
use quorate_harness::http::HttpResponse;
use quorate_harness::process::{Launch, Process};
use quorate_harness::{admin, binary, ports, wait};
use serde_json::{Value, json};

use crate::support::{is_ready, quorate, redis, resp_address, with_cluster};

const USERS_MAX: usize = 1024;
const HOUR_MS: u64 = 3_600_000;

async fn create(node: SocketAddr, name: &str, rules: &str, lifetime_ms: u64) -> anyhow::Result<HttpResponse> {
    let body = json!({ "name": name, "allow": [rules], "expires_in_ms": lifetime_ms });
    admin::call(node, Method::POST, "/v1/tokens", body).await
}

/// Creates a token, and waits until its lifetime has passed.
async fn create_expired(node: SocketAddr, name: &str, rules: &str) -> anyhow::Result<()> {
    create(node, name, rules, 1).await?.parse::<Value>().with_context(|| name.to_owned())?;

    let time_ms = async || {
        let response = admin::call(node, Method::GET, "/readyz", Value::Null).await.ok()?;
        response.number("x-quorate-cluster-time-ms")
    };
    let created_ms = time_ms().await.context("no cluster time")?;
    let has_passed = async || time_ms().await.filter(|now_ms| *now_ms > created_ms + 2).map(drop);
    wait::until("the lifetime has passed", READY_TIMEOUT, has_passed).await
}

async fn tokens(node: SocketAddr) -> anyhow::Result<Vec<Value>> {
    let list: Value = admin::call(node, Method::GET, "/v1/tokens", Value::Null).await?.parse()?;
    list["tokens"].as_array().cloned().context("no list of tokens")
}

/// Returns the names of the users that have an expiry.
async fn expiring(node: SocketAddr) -> anyhow::Result<Vec<Value>> {
    let mut tokens = tokens(node).await?;
    tokens.retain(|token| !token["expires_ms"].is_null());
    Ok(tokens.iter().map(|token| token["name"].clone()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn creation_at_the_user_limit_deletes_the_token_that_expired_first() -> anyhow::Result<()> {
    let _permit = acquire_permit().await?;
    let dir = quorate_test_dir::tempdir()?;
    let (http, resp) = (ports::free()?, ports::free()?);

    // An ACL file creates all but four of the permitted number of users, which is much faster than a
    // request for each user.
    let mut users = String::new();
    for number in 4..USERS_MAX {
        writeln!(users, "user u{number} off")?;
    }
    let acl_file = dir.path().join("users.acl");
    std::fs::write(&acl_file, users)?;
    let arguments = vec![
        "serve".to_owned(),
        "--resp-cluster=none".to_owned(),
        format!("--http={http}"),
        format!("--resp={resp}"),
        format!("--peer={}", ports::free()?),
        format!("--acl-file={}", acl_file.display()),
        format!("--data-dir={}", dir.path().join("data").display()),
    ];
    let launch = Launch { program: binary::quorate()?, arguments, ..Launch::default() };
    let _node = Process::start(&launch, &dir.path().join("log"))?;
    wait::until("the users are loaded", READY_TIMEOUT, async || {
        (is_ready(http).await.ok()? && tokens(http).await.ok()?.len() == USERS_MAX - 4).then_some(())
    })
    .await?;

    assert_eq!(create(http, "valid", "+get", HOUR_MS).await?.status, 201);

    // These tokens use the remaining capacity. They expire in an order that differs from that of their
    // names.
    for name in ["c", "a", "b"] {
        create_expired(http, name, "+get").await?;
    }

    // Neither a change of an existing user nor a refused creation needs capacity, so no token is deleted.
    assert_eq!(redis(resp, &["ACL SETUSER u4 +get"]).await?.to_string(), "+OK");
    assert!(redis(resp, &["ACL SETUSER new nonsense"]).await?.to_string().starts_with("-ERR"));
    assert_eq!(expiring(http).await?, ["a", "b", "c", "valid"]);

    assert_eq!(create(http, "http", "+get", HOUR_MS).await?.status, 201);
    assert_eq!(expiring(http).await?, ["a", "b", "http", "valid"]);
    assert_eq!(redis(resp, &["ACL SETUSER redis on"]).await?.to_string(), "+OK");
    assert_eq!(expiring(http).await?, ["b", "http", "valid"]);
    assert_eq!(quorate(http, &["token", "create", "--name=cli", "--allow=+get"]).await?.0, 0);
    assert_eq!(expiring(http).await?, ["http", "valid"]);

    assert_eq!(create(http, "refused", "+get", HOUR_MS).await?.status, 409);
    assert_eq!(tokens(http).await?.len(), USERS_MAX);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn creation_at_the_size_limit_deletes_expired_tokens() -> anyhow::Result<()> {
    with_cluster(1, Options::default(), async |cluster| {
        let node = cluster.http(1)?;
        let patterns: Vec<String> = (0..200).map(|number| format!("~{number:0>250}")).collect();

        // Each token has 50 kB of rules, and the limit for the rules of all users is 1 MiB.
        for number in 0..25 {
            create_expired(node, &format!("t{number}"), &patterns.join(" ")).await?;
        }

        let names = expiring(node).await?;
        ensure!(!names.contains(&json!("t0")) && names.contains(&json!("t23")), "{names:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_of_an_expired_token_starts_a_new_user() -> anyhow::Result<()> {
    with_cluster(1, Options::default(), async |cluster| {
        let (http, resp) = (cluster.http(1)?, resp_address(cluster, 1)?);
        for name in ["http", "redis", "unneeded"] {
            create_expired(http, name, "~* +@all").await?;
        }

        assert_eq!(create(http, "http", "+get", HOUR_MS).await?.status, 201);
        assert_eq!(create(http, "http", "+get", HOUR_MS).await?.status, 409);

        // The new user must not inherit the permissions of the expired token.
        let reply = redis(resp, &["ACL SETUSER redis on >secret", "AUTH redis secret", "GET a"]).await?;
        assert!(reply.to_string().starts_with("-NOPERM"), "{reply}");
        assert_eq!(expiring(http).await?, ["http", "unneeded"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn wall_clock_jump_deletes_no_token() -> anyhow::Result<()> {
    with_cluster(1, Options { fake_wall: true, ..Options::default() }, async |cluster| {
        let (http, resp) = (cluster.http(1)?, resp_address(cluster, 1)?);
        let created: Value = create(http, "app", "~* +get", HOUR_MS).await?.parse()?;
        let auth = format!("AUTH {}", created["token"].as_str().context("no token")?);

        // The wall clock jumps 30 days ahead, so the token appears to have expired.
        cluster.step_wall(1, 30 * 86_400)?;
        assert!(redis(resp, &[&auth]).await?.to_string().starts_with("-WRONGPASS"));
        assert_eq!(create(http, "app", "+get", HOUR_MS).await?.status, 409);
        assert_eq!(redis(resp, &["ACL SETUSER app +set"]).await?.to_string(), "+OK");

        cluster.step_wall(1, 0)?;
        assert_eq!(redis(resp, &[&auth]).await?.to_string(), "+OK");
        Ok(())
    })
    .await
}
