//! A token learns nothing about keys and channels that its rules do not allow, and cannot disturb other
//! clients.

use crate::support::{AuthCluster, Redis, eventually, request};

const NO_CHANNEL: &str =
    "-NOPERM this user has no permissions to access one of the channels used as arguments";

/// The commands that need no permission. They concern only the caller's own connection.
const UNRESTRICTED: &str = "auth hello quit reset";

async fn connect(secured: &AuthCluster, name: &str, rules: &[&str]) -> Redis {
    secured.redis(&secured.token(name, rules).await.1).await
}

/// Returns every command and subcommand of the server, each with its minimum number of arguments.
async fn command_table(secured: &AuthCluster) -> Vec<(String, Vec<String>)> {
    let mut root = secured.redis(AuthCluster::root()).await;
    let list = root.call("COMMAND LIST").await;
    let names: Vec<&str> =
        list.trim_matches(['[', ']']).split(", ").map(|name| name.trim_matches('"')).collect();
    let mut table = Vec::new();
    for name in &names {
        let is_container = names.iter().any(|other| other.starts_with(&format!("{name}|")));
        if is_container && *name != "command" {
            continue;
        }
        let mut args: Vec<String> = name.split('|').map(str::to_owned).collect();
        let info = root.call(&format!("COMMAND INFO {name}")).await;

        // The arity is the first integer of the reply. It is negative if it is a minimum.
        let arity = info.split(", :").nth(1).and_then(|rest| rest.split(',').next()?.parse::<i32>().ok());
        args.resize(arity.expect(name).unsigned_abs() as usize, "1".to_owned());
        table.push(((*name).to_owned(), args));
    }
    table
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn token_without_permissions_is_refused_by_the_whole_command_table() {
    let secured = AuthCluster::single().await;
    // Keys, channels and rights allow nothing without a rule for the command.
    let (_, token) = secured.token("nothing", &["~* &* admin metrics"]).await;
    let (_, queueing) = secured.token("queueing", &["~* &* +multi"]).await;
    let table = command_table(&secured).await;
    let server = &secured.cluster.servers[0];
    assert!(table.len() > 250, "{}", table.len());
    for (addr, is_queued) in [(server.resp, false), (server.resp, true), (server.resp_cluster, false)] {
        let mut allowed = Vec::new();
        for (name, args) in table.iter().filter(|(name, _)| !(is_queued && name == "multi")) {
            let mut redis = Redis::connect(addr).await;
            assert_eq!(
                redis.call(&format!("AUTH {}", if is_queued { &queueing } else { &token })).await,
                "+OK"
            );
            if is_queued {
                assert_eq!(redis.call("MULTI").await, "+OK");
            }
            if !redis.call(&args.join(" ")).await.starts_with("-NOPERM ") {
                allowed.push(name.as_str());
            }
        }
        allowed.sort_unstable();
        assert_eq!(allowed, UNRESTRICTED.split(' ').collect::<Vec<_>>(), "{addr}, in MULTI: {is_queued}");
    }
    let mut redis = connect(&secured, "scripting", &["~* &* +eval"]).await;
    for (name, args) in &table {
        let call = ["EVAL", "return redis.call(unpack(ARGV))", "0"]
            .into_iter()
            .chain(args.iter().map(String::as_str));
        let reply = redis.call_args(&call.collect::<Vec<_>>()).await;
        assert!(
            reply.starts_with("-NOPERM ") || reply.contains("not allowed from script"),
            "{name}: {reply}"
        );
    }
    let http = secured.call(Some(&token), "POST", "/v1/redis", r#"["PUBLISH","a","b"]"#).await;
    assert_eq!(http.status, 403);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_rules_apply_to_commands_transactions_scripts_and_http() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("news", &["&news.* +@all -@admin", "%R~* +@all -@admin db=default"]).await;
    let mut other = secured.redis(AuthCluster::root()).await;
    other.call("SUBSCRIBE secret").await;
    let mut subscriber = secured.redis(&token).await;
    let mut redis = secured.redis(&token).await;
    assert_eq!(subscriber.call("SUBSCRIBE news.a").await, r#"["subscribe", "news.a", :1]"#);
    assert_eq!(subscriber.call("PSUBSCRIBE news.*").await, r#"["psubscribe", "news.*", :2]"#);
    assert_eq!(redis.call("PUBLISH news.a x").await, ":2");
    assert_eq!(redis.call("PUBSUB CHANNELS").await, r#"["news.a"]"#);
    for refused in [
        "SUBSCRIBE news.a secret",
        "SSUBSCRIBE secret",
        "PSUBSCRIBE *",
        "PSUBSCRIBE news.?",
        "PUBLISH secret x",
        "SPUBLISH secret x",
        "PUBSUB NUMSUB news.a secret",
    ] {
        assert_eq!(redis.call(refused).await, NO_CHANNEL, "{refused}");
    }
    let script = "EVAL return(redis.call('publish',ARGV[1],'x')) 0";
    assert_eq!(redis.call(&format!("{script} news.a")).await, ":2");
    assert!(redis.call(&format!("{script} secret")).await.contains("NOPERM"));
    assert_eq!(
        (redis.call("MULTI").await, redis.call("PUBLISH secret x").await),
        ("+OK".into(), NO_CHANNEL.into())
    );
    for (channel, status) in [("news.a", 200), ("secret", 403)] {
        let body = format!(r#"["PUBLISH","{channel}","x"]"#);
        assert_eq!(secured.call(Some(&token), "POST", "/v1/redis", &body).await.status, status);
    }
    assert_eq!(other.call("PING").await, r#"["pong", ""]"#, "it has received no message");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyspace_events_need_read_permission_and_cannot_be_forged() {
    let secured = AuthCluster::of(3).await;
    let rules = ["&* %R~{k}own* +@all db=default"];
    let (_, token) = secured.token("events", &rules).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    assert_eq!(root.call("CONFIG SET notify-keyspace-events KEA").await, "+OK");
    let mut subscribers = Vec::new();
    for server in &secured.cluster.servers {
        let ready = async || {
            let mut redis = Redis::connect(server.resp).await;
            let is_known = redis.call(&format!("AUTH {token}")).await == "+OK";
            (is_known && redis.call("CONFIG GET notify-keyspace-events").await.contains("AKE"))
                .then_some(redis)
        };
        let mut subscriber = eventually("the node knows the token and the setting", ready).await;
        subscriber.call("PSUBSCRIBE *").await;
        subscribers.push(subscriber);
    }
    let mut forger = secured.redis(&token).await;
    for channel in ["__keyspace@0__:{k}own", "__keyevent@0__:del", "__redis__:invalidate"] {
        assert_eq!(forger.call(&format!("PUBLISH {channel} x")).await, NO_CHANNEL);
    }
    // A group starts to record events a moment after its node has learnt the setting.
    let mut probe = secured.redis(AuthCluster::root()).await;
    probe.call("SUBSCRIBE __keyevent@0__:set").await;
    let received = tokio::spawn(async move { probe.read_reply().await });
    let is_sent = async || {
        secured.redis(AuthCluster::root()).await.call("SET {k}secret 1").await;
        received.is_finished().then_some(())
    };
    eventually("events are sent", is_sent).await;

    // Only the last write is to a key that the subscribers may read. The hash tag `{k}` puts all keys into
    // one group, so an event of an earlier write would arrive first.
    for command in ["SELECT 1", "SET {k}own 1", "SELECT 0", "SET {k}secret 1", "SET {k}own 1"] {
        assert_eq!(root.call(command).await, "+OK");
    }
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.read_reply().await, r#"["pmessage", "*", "__keyspace@0__:{k}own", "set"]"#);
        assert_eq!(subscriber.read_reply().await, r#"["pmessage", "*", "__keyevent@0__:set", "{k}own"]"#);
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidations_need_read_permission() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("own", &["%R~{k}own* +@all -@admin db=default"]).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    for mode in ["", " BCAST"] {
        let mut redis = secured.redis(&token).await;
        redis.call("HELLO 3").await;
        assert_eq!(redis.call(&format!("CLIENT TRACKING ON{mode}")).await, "+OK");
        assert!(redis.call("GET {k}secret").await.starts_with("-NOPERM "));
        redis.call("MGET {k}own1 {k}own2").await;

        // The client may read only the key of the last write, so its invalidation must be the first
        // message.
        for command in
            ["SET {k}secret 1", "SELECT 1", "SET {k}own1 1", "FLUSHDB", "SELECT 0", "SET {k}own2 1"]
        {
            assert_eq!(root.call(command).await, "+OK");
        }
        assert_eq!(redis.read_reply().await, r#"push ["invalidate", ["{k}own2"]]"#, "{mode}");
    }
    let foreign = root.call("CLIENT ID").await;
    let refused =
        secured.redis(&token).await.call(&format!("CLIENT TRACKING ON REDIRECT {}", &foreign[1..])).await;
    assert_eq!(refused, "-ERR The client ID you want redirect to does not exist");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_end_with_their_token() {
    let secured = AuthCluster::single().await;
    let (id, token) = secured.token("old", &["&a +@all -@admin"]).await;
    let (_, rotated) = secured.token("new", &["&a +@all -@admin"]).await;
    let (_, nothing) = secured.token("nothing", &["metrics"]).await;
    let mut subscribers = Vec::new();

    // Each connection subscribes with the old token, and then authenticates again. Only the last one
    // changes to a token that will still exist and allows the channel.
    for next in [&token, &nothing, &rotated] {
        let mut redis = secured.redis(&token).await;
        redis.call("HELLO 3").await;
        redis.call("SUBSCRIBE a").await;
        assert_eq!(redis.call(&format!("AUTH {next}")).await, "+OK");
        subscribers.push(redis);
    }
    secured.as_root("DELETE", &format!("/v1/tokens/{id}"), "").await.json(200);
    secured.redis(AuthCluster::root()).await.call("PUBLISH a x").await;
    for (redis, expected) in subscribers.iter_mut().zip([None, None, Some(r#"push ["message", "a", "x"]"#)]) {
        assert_eq!(redis.try_read_reply().await.as_deref(), expected);
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_names_and_counts_need_read_permission_for_the_namespace() {
    let secured = AuthCluster::single().await;
    let mut root = secured.redis(AuthCluster::root()).await;
    root.send(&["SET a 1", "SELECT 1", "SET a 1"].map(request).concat()).await;
    assert_eq!([root.read_reply().await, root.read_reply().await, root.read_reply().await], ["+OK"; 3]);
    for (name, rule, is_allowed) in
        [("all", "%R~* +@all -@admin db=default", true), ("some", "%R~b* +@all -@admin db=default", false)]
    {
        let mut redis = Redis::connect(secured.cluster.servers[0].resp_cluster).await;
        redis.call(&format!("AUTH {}", secured.token(name, &[rule]).await.1)).await;

        // The key `a` is in slot 15495.
        for command in ["CLUSTER GETKEYSINSLOT 15495 9", "CLUSTER COUNTKEYSINSLOT 15495"] {
            assert_eq!(!redis.call(command).await.starts_with("-NOPERM "), is_allowed, "{rule}: {command}");
        }
    }
    let mut redis = connect(&secured, "info", &["%R~* +@all -@admin db=default"]).await;
    let info = redis.call("INFO everything").await;
    assert!(info.contains("db0:") && !info.contains("db1:") && !info.contains("cmdstat_"), "{info}");
    assert!(redis.call("CLIENT NOSUCH").await.starts_with("-ERR unknown subcommand"));
    let mut redis = connect(&secured, "script", &["%R~b* +@all -@admin db=default"]).await;
    assert!(redis.call("EVAL return(1) 1 a").await.starts_with("-NOPERM "));
    secured.stop().await;
}
