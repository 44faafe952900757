//! Redis ACLs: what is particular to Quorate. Redis's own tests are in
//! `cluster-tests/python/compat/redis-suite`.

use std::net::SocketAddr;

use quorate_auth::limits::AUTH_FAILURES_MAX;
use quorate_config::Secret;

use super::is_refused;
use crate::support::{AuthCluster, Cluster, Redis, eventually};

const KEY: &str = "/v1/kv/default/a";

/// Connects and authenticates, as soon as the node accepts these credentials.
async fn sign_in(addr: SocketAddr, credentials: &str) -> Redis {
    eventually("the node accepts the user", async || {
        let mut redis = Redis::connect(addr).await;
        (redis.call(&format!("AUTH {credentials}")).await == "+OK").then_some(redis)
    })
    .await
}

/// Waits until node `index` has the same users as node `version_of`. Polling with logins instead could
/// trigger the limit on failed logins.
async fn learned(cluster: &Cluster, index: usize, version_of: usize) {
    let version = |index: usize| cluster.servers[index].node.authenticator().version();
    eventually("the node has the change", async || (version(index) >= version(version_of)).then_some(()))
        .await;
}

async fn status(cluster: &Cluster, authorization: Option<&str>, method: &str, path: &str) -> u16 {
    let headers: Vec<_> = authorization.map(|value| ("authorization", value)).into_iter().collect();
    cluster.client(0).send(method, path, &headers, String::new()).await.status
}

/// The rights are `admin`, `metrics` and `replicate`, which Quorate adds to Redis's ACL rules for its HTTP
/// API. A 404 shows that a request was allowed, because the key is missing by then.
#[tokio::test(flavor = "multi_thread")]
async fn requirepass_protects_both_protocols_and_gives_no_rights() {
    let cluster = Cluster::single_with(|config| config.requirepass = Some(Secret::new("pw"))).await;
    let addr = cluster.servers[0].resp;
    let mut redis = sign_in(addr, "pw").await;
    assert_eq!(Redis::connect(addr).await.call("GET a").await, "-NOAUTH Authentication required.");
    for command in ["SET a 1", "FLUSHDB", "CONFIG SET maxclients 99", "ACL SETUSER app on >x ~* +@all"] {
        assert_eq!(redis.call(command).await, "+OK", "{command}");
    }
    // The Basic credentials decode to `default:pw`.
    for (authorization, expected) in
        [(None, 401), (Some("Bearer pw"), 404), (Some("Basic ZGVmYXVsdDpwdw=="), 404)]
    {
        assert_eq!(status(&cluster, authorization, "GET", KEY).await, expected, "{authorization:?}");
    }
    for path in ["/v1/cluster", "/v1/tokens", "/metrics", "/v1/mirror/default"] {
        assert_eq!(status(&cluster, Some("Bearer pw"), "GET", path).await, 403, "{path}");
    }
    for right in ["admin", "metrics", "replicate"] {
        assert!(redis.call(&format!("ACL SETUSER default {right}")).await.starts_with("-NOPERM "), "{right}");
    }
    assert_eq!(redis.call_args(&["CONFIG", "SET", "requirepass", ""]).await, "+OK");
    assert_eq!(status(&cluster, None, "GET", KEY).await, 404);
    assert_eq!(
        status(&cluster, None, "GET", "/v1/cluster").await,
        403,
        "removing the password gives no right"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_change_applies_to_every_node() {
    let cluster = Cluster::of(3).await;
    let addr = |index: usize| cluster.servers[index].resp;
    let mut first = Redis::connect(addr(0)).await;
    let mut earlier = Redis::connect(addr(2)).await;
    assert_eq!(first.call("ACL SETUSER app on >old ~* &news +@all").await, "+OK");
    learned(&cluster, 2, 0).await;
    assert_eq!(earlier.call("PING").await, "+PONG");
    let mut app = sign_in(addr(2), "app old").await;
    let mut subscriber = sign_in(addr(2), "app old").await;
    subscriber.call("SUBSCRIBE news").await;

    assert_eq!(first.call("ACL SETUSER app resetpass >new resetchannels -set").await, "+OK");
    assert_eq!(first.call("CONFIG SET requirepass pw").await, "+OK");
    learned(&cluster, 2, 0).await;
    assert_eq!(subscriber.try_read_reply().await, None, "an idle subscriber is disconnected");
    assert!(app.call("SET a 1").await.starts_with("-NOPERM "));
    assert_eq!(app.call("GET a").await, "nil", "as in Redis, a new password ends no connection");
    assert_eq!(earlier.call("PING").await, "+PONG");
    let mut new = Redis::connect(addr(2)).await;
    assert!(new.call("PING").await.starts_with("-NOAUTH "));
    assert!(new.call("AUTH app old").await.starts_with("-WRONGPASS "));
    assert_eq!(new.call("AUTH app new").await, "+OK");

    // A new user of the same name does not inherit the connections.
    assert_eq!(first.call("ACL DELUSER app").await, ":1");
    assert_eq!(first.call("ACL SETUSER app on >new ~* +@all").await, "+OK");
    learned(&cluster, 2, 0).await;
    assert!(is_refused(&mut app, "GET a").await);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_cannot_grant_or_alter_more_than_it_holds() {
    let secured = AuthCluster::single().await;
    let mut root = secured.redis(AuthCluster::root()).await;
    for rules in ["ops on >x admin db=1", "wide on >x ~* +@all", "other on >x ~* +@all db=2"] {
        assert_eq!(root.call(&format!("ACL SETUSER {rules}")).await, "+OK");
    }

    // The tenant may run every command, but only in database 1, and lacks the `admin` right.
    let mut tenant = secured.redis(&secured.token("tenant", &["(~* +@all db=1)"]).await.1).await;
    assert_eq!(tenant.call("ACL SETUSER helper on >x ~* +@all db=1").await, "+OK");
    for refused in [
        "ACL SETUSER new on >x +acl",
        "ACL SETUSER new on >x db=1,2",
        "ACL SETUSER helper (~* +get)",
        "ACL SETUSER helper admin",
        "ACL SETUSER tenant ~* +@all",
        "ACL SETUSER ops >mine",
        "ACL SETUSER ops <guess",
        "ACL SETUSER ops reset db=1",
        "ACL SETUSER wide off db=1",
        "ACL DELUSER helper other",
        "CONFIG SET requirepass mine",
        "CONFIG SET maxmemory 1",
        "SHUTDOWN ABORT",
        "ACL LOG",
        "FUNCTION FLUSH",
    ] {
        assert!(tenant.call(refused).await.starts_with("-NOPERM "), "{refused}");
    }
    let list = tenant.call("ACL LIST").await;

    // The password hash (`#…`) is shown for `helper`, which the tenant may change, but not for `ops`.
    assert!(list.contains("user helper on #") && list.contains("user ops on resetchannels"), "{list}");
    let (_, ops) = secured.token("limited-admin", &["admin db=1"]).await;
    for (rules, expected) in [("~* +@all db=1", 201), ("~* +@all", 403), ("metrics db=1", 403)] {
        let body = serde_json::json!({ "name": format!("t{}", rules.len()), "allow": [rules] }).to_string();
        assert_eq!(secured.call(Some(&ops), "POST", "/v1/tokens", &body).await.status, expected, "{rules}");
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guessing_locks_out_passwords_but_not_tokens() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("app", &["+ping"]).await;
    let mut redis = secured.redis(AuthCluster::root()).await;
    assert_eq!(redis.call("CONFIG SET requirepass weak").await, "+OK");
    for _ in 0..5 * AUTH_FAILURES_MAX {
        assert!(redis.call("AUTH outdated").await.starts_with("-WRONGPASS "), "a repetition is no guess");
    }

    // Send different passwords until the address is locked out.
    let mut guesses = 1;
    while redis.call(&format!("AUTH guess-{guesses}")).await.starts_with("-WRONGPASS ") {
        guesses += 1;
    }
    assert!(guesses >= AUTH_FAILURES_MAX, "{guesses}");
    assert!(redis.call("AUTH weak").await.starts_with("-ERR too many failed"));
    assert_eq!(secured.call(Some("weak"), "GET", KEY, "").await.status, 429);
    assert_eq!(redis.call(&format!("AUTH {token}")).await, "+OK");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_is_checked_again_if_the_rules_change() {
    let secured = AuthCluster::single().await;
    let mut root = secured.redis(AuthCluster::root()).await;
    let mut redis = secured.redis(&secured.token("app", &["~* +@all"]).await.1).await;
    for command in ["MULTI", "SET a 1", "SET b 1"] {
        redis.call(command).await;
    }
    assert_eq!(root.call("ACL SETUSER app resetkeys ~a").await, "+OK");
    assert!(redis.call("EXEC").await.starts_with("-NOPERM "));
    assert_eq!(root.call("EXISTS a b").await, ":0");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_a_key_specification_misses_are_checked_too() {
    let secured = AuthCluster::single().await;
    let mut redis =
        secured.redis(&secured.token("app", &["~k* +geoadd +georadius +sort +rpush"]).await.1).await;
    redis.call("GEOADD k 1 1 a").await;

    // The key specification, which locates the keys for the ACL check, finds the first `STORE`. The command
    // writes to the last one.
    assert!(redis.call("GEORADIUS k 1 1 1 km STORE k2 STORE z").await.starts_with("-NOPERM "));
    // The commands that `SORT` executes internally need no ACL rules of their own.
    redis.call("RPUSH k3 2 1").await;
    assert_eq!(redis.call("SORT k3 STORE k4").await, ":2");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_needs_the_equivalent_command() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("app", &["~* +@all -del -scan"]).await;

    // The last column says whether the request is forbidden.
    for (method, path, body, expected) in [
        ("PUT", KEY, r#"{"value":1}"#, false),
        ("DELETE", KEY, "", true),
        ("GET", "/v1/kv/default", "", true),
        ("POST", "/v1/txn", r#"{"then":[{"op":"delete","key":"a"}]}"#, true),
    ] {
        assert_eq!(
            secured.call(Some(&token), method, path, body).await.status == 403,
            expected,
            "{method} {path}"
        );
    }
    let (_, lister) = secured.token("lister", &["~* +scan"]).await;
    for (path, expected) in [("/v1/kv/default", 403), ("/v1/kv/default?values=false", 200)] {
        assert_eq!(secured.call(Some(&lister), "GET", path, "").await.status, expected, "{path}");
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_follow_what_a_command_really_does() {
    let secured = AuthCluster::single().await;
    let mut root = secured.redis(AuthCluster::root()).await;
    for command in ["XADD x:s 1-1 secret 1", "XGROUP CREATE x:s g 0"] {
        assert!(!root.call(command).await.starts_with('-'), "{command}");
    }

    // The consumer is named `STREAMS`, so a search for that keyword takes `STREAMS` for the key, which the
    // rule `~S*` allows. The real key is `x:s`, which this user may not read.
    let (_, writer) = secured.token("writer", &["~S* ~> %W~x:* +@all"]).await;
    let mut redis = secured.redis(&writer).await;
    let disguised = "XREADGROUP NOACK GROUP g STREAMS STREAMS x:s >";
    assert!(redis.call(disguised).await.starts_with("-NOPERM "));
    assert!(redis.call(&format!("CACHE.ONCE S {disguised}")).await.starts_with('-'));
    let script = "return redis.call(unpack(ARGV))";
    let eval: Vec<&str> = ["EVAL", script, "0"].into_iter().chain(disguised.split(' ')).collect();
    assert!(redis.call_args(&eval).await.contains("no permissions"));

    let (_, careful) = secured.token("careful", &["~* +@all -@dangerous"]).await;
    let mut redis = secured.redis(&careful).await;

    // An empty prefix invalidates every key, so it counts as dangerous.
    assert!(redis.call_args(&["CACHE.INVALIDATE", "PREFIX", ""]).await.starts_with("-NOPERM "));
    assert_eq!(secured.call(Some(&careful), "POST", "/v1/invalidate", r#"{"prefix":""}"#).await.status, 403);
    assert_eq!(redis.call("CACHE.INVALIDATE PREFIX user:").await, "+OK");
    assert_eq!(redis.call("XLEN x:s").await, ":1");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lockout_can_be_turned_off() {
    let cluster = Cluster::single_with(|config| {
        config.requirepass = Some(Secret::new("pw"));
        config.auth_lockout = false;
    })
    .await;
    let mut redis = sign_in(cluster.servers[0].resp, "pw").await;
    for guess in 0..5 * AUTH_FAILURES_MAX {
        assert!(redis.call(&format!("AUTH guess-{guess}")).await.starts_with("-WRONGPASS "));
    }
    assert_eq!(redis.call("AUTH pw").await, "+OK");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_file_with_a_named_namespace_starts_a_node() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let with_file = |config: &mut quorate_config::Config| config.acl_file = Some(file.path().to_owned());
    let cluster = Cluster::single_with(with_file).await;
    cluster.client(0).send("PATCH", "/v1/namespaces/sessions", &[], "{}".to_owned()).await.json(200);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in ["ACL SETUSER app on >x ~* +@all db=sessions", "ACL SAVE", "ACL LOAD"] {
        assert_eq!(redis.call(command).await, "+OK", "{command}");
    }
    cluster.stop().await;

    // This is a new cluster, which has the user from the file but no namespace `sessions`.
    let cluster = Cluster::single_with(with_file).await;
    assert!(sign_in(cluster.servers[0].resp, "app x").await.call("GET a").await.starts_with("-NOPERM "));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_config_set_keeps_the_password() {
    let cluster = Cluster::single_with(|config| config.host.memory_bytes = Some(5 << 30)).await;
    let addr = cluster.servers[0].resp;
    let mut redis = Redis::connect(addr).await;

    // The host has only 5 GiB, so `maxmemory` is refused, and the password must not be set either.
    let refusal = redis.call("CONFIG SET requirepass new maxmemory 6gb").await;
    assert!(refusal.starts_with("-ERR CONFIG SET failed"), "{refusal}");
    assert_eq!(Redis::connect(addr).await.call("PING").await, "+PONG");

    assert_eq!(redis.call("CONFIG SET requirepass new maxmemory 100mb").await, "+OK");
    assert!(Redis::connect(addr).await.call("PING").await.starts_with("-NOAUTH"));
    assert_eq!(cluster.servers[0].node.config().memory_max, 100 << 20);
}
