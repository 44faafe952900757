//! A token learns nothing about keys and channels that its rules do not allow, and cannot disturb other clients.

use crate::support::{Guarded, Redis, eventually, request};

const NO_CHANNEL: &str =
    "-NOPERM this user has no permissions to access one of the channels used as arguments";

/// The commands that any token may run, besides every `HELP`. They concern only the caller's own connection.
const UNRESTRICTED: &str = "acl|cat acl|whoami asking auth client|caching client|consistency client|getname \
    client|getredir client|id client|info client|no-evict client|no-touch client|reply client|setinfo client|setname \
    client|trackinginfo cluster|info cluster|keyslot cluster|myid cluster|nodes cluster|replicas cluster|shards \
    cluster|slaves cluster|slots command command|count command|docs command|getkeys command|getkeysandflags \
    command|info command|list config|get discard echo exec function|list hello info multi ping punsubscribe quit \
    readonly readwrite reset select sunsubscribe time unsubscribe unwatch wait";

async fn connect(guarded: &Guarded, name: &str, rules: &[&str]) -> Redis {
    guarded.redis(&guarded.token(name, rules).await.1).await
}

/// Returns every command and subcommand of the server, each with its minimum number of arguments.
async fn command_table(guarded: &Guarded) -> Vec<(String, Vec<String>)> {
    let mut root = guarded.redis(Guarded::root()).await;
    let list = root.ask("COMMAND LIST").await;
    let names: Vec<&str> =
        list.trim_matches(['[', ']']).split(", ").map(|name| name.trim_matches('"')).collect();
    let mut table = Vec::new();
    for name in &names {
        let is_container = names.iter().any(|other| other.starts_with(&format!("{name}|")));
        if is_container && *name != "command" {
            continue;
        }
        let mut words: Vec<String> = name.split('|').map(str::to_owned).collect();
        let info = root.ask(&format!("COMMAND INFO {name}")).await;
        let arity = info.split(", :").nth(1).and_then(|rest| rest.split(',').next()?.parse::<i32>().ok());
        words.resize(arity.expect(name).unsigned_abs() as usize, "1".to_owned());
        table.push(((*name).to_owned(), words));
    }
    table
}

#[tokio::test(flavor = "multi_thread")]
async fn token_without_permissions_is_refused_by_the_whole_command_table() {
    let guarded = Guarded::single().await;
    let (_, token) = guarded.token("nothing", &["metrics"]).await;
    let (table, server) = (command_table(&guarded).await, &guarded.cluster.servers[0]);
    assert!(table.len() > 250, "{}", table.len());
    for (addr, is_queued) in [(server.resp, false), (server.resp, true), (server.resp_cluster, false)] {
        let mut allowed = Vec::new();
        for (name, words) in table.iter().filter(|(name, _)| !name.ends_with("|help")) {
            let mut redis = Redis::connect(addr).await;
            assert_eq!(redis.ask(&format!("AUTH {token}")).await, "+OK");
            if is_queued {
                assert_eq!(redis.ask("MULTI").await, "+OK");
            }
            if !redis.ask(&words.join(" ")).await.starts_with("-NOPERM ") {
                allowed.push(name.as_str());
            }
        }
        allowed.sort_unstable();
        assert_eq!(allowed, UNRESTRICTED.split(' ').collect::<Vec<_>>(), "{addr}, in MULTI: {is_queued}");
    }
    let http = guarded.call(Some(&token), "POST", "/v1/redis", r#"["PUBLISH","a","b"]"#).await;
    assert_eq!(http.status, 403);
    guarded.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_rules_apply_to_commands_transactions_scripts_and_http() {
    let guarded = Guarded::single().await;
    let (_, token) = guarded.token("news", &["publish,subscribe on channels news.*"]).await;
    let mut other = guarded.redis(Guarded::root()).await;
    other.ask("SUBSCRIBE secret").await;
    let (mut subscriber, mut redis) = (guarded.redis(&token).await, guarded.redis(&token).await);
    assert_eq!(subscriber.ask("SUBSCRIBE news.a").await, r#"["subscribe", "news.a", :1]"#);
    assert_eq!(subscriber.ask("PSUBSCRIBE news.*").await, r#"["psubscribe", "news.*", :2]"#);
    assert_eq!(redis.ask("PUBLISH news.a x").await, ":2");
    assert_eq!(redis.ask("PUBSUB CHANNELS").await, r#"["news.a"]"#);
    for refused in [
        "SUBSCRIBE news.a secret",
        "SSUBSCRIBE secret",
        "PSUBSCRIBE *",
        "PSUBSCRIBE news.?",
        "PUBLISH secret x",
        "SPUBLISH secret x",
        "PUBSUB NUMSUB news.a secret",
    ] {
        assert_eq!(redis.ask(refused).await, NO_CHANNEL, "{refused}");
    }
    let script = "EVAL return(redis.call('publish',ARGV[1],'x')) 0";
    assert_eq!(redis.ask(&format!("{script} news.a")).await, ":0");
    assert!(redis.ask(&format!("{script} secret")).await.contains("NOPERM"));
    assert_eq!(
        (redis.ask("MULTI").await, redis.ask("PUBLISH secret x").await),
        ("+OK".into(), NO_CHANNEL.into())
    );
    for (channel, status) in [("news.a", 200), ("secret", 403)] {
        let body = format!(r#"["PUBLISH","{channel}","x"]"#);
        assert_eq!(guarded.call(Some(&token), "POST", "/v1/redis", &body).await.status, status);
    }
    assert_eq!(other.ask("PING").await, r#"["pong", ""]"#, "it has received no message");
    guarded.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyspace_events_need_read_permission_and_cannot_be_forged() {
    let guarded = Guarded::of(3).await;
    let rules = ["publish,subscribe on channels *", "read on default prefix {k}own"];
    let (_, token) = guarded.token("events", &rules).await;
    let mut root = guarded.redis(Guarded::root()).await;
    assert_eq!(root.ask("CONFIG SET notify-keyspace-events KEA").await, "+OK");
    let mut subscribers = Vec::new();
    for server in &guarded.cluster.servers {
        let ready = async || {
            let mut redis = Redis::connect(server.resp).await;
            let is_known = redis.ask(&format!("AUTH {token}")).await == "+OK";
            (is_known && redis.ask("CONFIG GET notify-keyspace-events").await.contains("AKE"))
                .then_some(redis)
        };
        let mut subscriber = eventually("the node knows the token and the setting", ready).await;
        subscriber.ask("PSUBSCRIBE *").await;
        subscribers.push(subscriber);
    }
    let mut forger = guarded.redis(&token).await;
    for channel in ["__keyspace@0__:{k}own", "__keyevent@0__:del", "__redis__:invalidate"] {
        assert_eq!(forger.ask(&format!("PUBLISH {channel} x")).await, NO_CHANNEL);
    }
    // A group starts to record events a moment after its node has learnt the setting.
    let mut probe = guarded.redis(Guarded::root()).await;
    probe.ask("SUBSCRIBE __keyevent@0__:set").await;
    let received = tokio::spawn(async move { probe.answer().await });
    let is_sent = async || {
        guarded.redis(Guarded::root()).await.ask("SET {k}secret 1").await;
        received.is_finished().then_some(())
    };
    eventually("events are sent", is_sent).await;
    for command in ["SELECT 1", "SET {k}own 1", "SELECT 0", "SET {k}secret 1", "SET {k}own 1"] {
        assert_eq!(root.ask(command).await, "+OK");
    }
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.answer().await, r#"["pmessage", "*", "__keyspace@0__:{k}own", "set"]"#);
        assert_eq!(subscriber.answer().await, r#"["pmessage", "*", "__keyevent@0__:set", "{k}own"]"#);
    }
    guarded.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidations_need_read_permission() {
    let guarded = Guarded::single().await;
    let (_, token) = guarded.token("own", &["read on default prefix {k}own"]).await;
    let mut root = guarded.redis(Guarded::root()).await;
    for mode in ["", " BCAST"] {
        let mut redis = guarded.redis(&token).await;
        redis.ask("HELLO 3").await;
        assert_eq!(redis.ask(&format!("CLIENT TRACKING ON{mode}")).await, "+OK");
        assert!(redis.ask("GET {k}secret").await.starts_with("-NOPERM "));
        redis.ask("MGET {k}own1 {k}own2").await;
        for command in
            ["SET {k}secret 1", "SELECT 1", "SET {k}own1 1", "FLUSHDB", "SELECT 0", "SET {k}own2 1"]
        {
            assert_eq!(root.ask(command).await, "+OK");
        }
        assert_eq!(redis.answer().await, r#"push ["invalidate", ["{k}own2"]]"#, "{mode}");
    }
    let foreign = root.ask("CLIENT ID").await;
    let refused =
        guarded.redis(&token).await.ask(&format!("CLIENT TRACKING ON REDIRECT {}", &foreign[1..])).await;
    assert_eq!(refused, "-ERR The client ID you want redirect to does not exist");
    guarded.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_end_with_their_token() {
    let guarded = Guarded::single().await;
    let (id, token) = guarded.token("old", &["subscribe on channels a"]).await;
    let (_, rotated) = guarded.token("new", &["subscribe on channels a"]).await;
    let (_, nothing) = guarded.token("nothing", &["metrics"]).await;
    let mut subscribers = Vec::new();
    for next in [&token, &nothing, &rotated] {
        let mut redis = guarded.redis(&token).await;
        redis.ask("HELLO 3").await;
        redis.ask("SUBSCRIBE a").await;
        assert_eq!(redis.ask(&format!("AUTH {next}")).await, "+OK");
        subscribers.push(redis);
    }
    guarded.as_root("DELETE", &format!("/v1/tokens/{id}"), "").await.json(200);
    guarded.redis(Guarded::root()).await.ask("PUBLISH a x").await;
    for (redis, expected) in subscribers.iter_mut().zip([None, None, Some(r#"push ["message", "a", "x"]"#)]) {
        assert_eq!(redis.try_answer().await.as_deref(), expected);
    }
    guarded.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_names_and_counts_need_read_permission_for_the_namespace() {
    let guarded = Guarded::single().await;
    let mut root = guarded.redis(Guarded::root()).await;
    root.send(&["SET a 1", "SELECT 1", "SET a 1"].map(request).concat()).await;
    assert_eq!([root.answer().await, root.answer().await, root.answer().await], ["+OK"; 3]);
    for (name, rule, is_allowed) in
        [("all", "read on default", true), ("some", "read on default prefix b", false)]
    {
        let mut redis = Redis::connect(guarded.cluster.servers[0].resp_cluster).await;
        redis.ask(&format!("AUTH {}", guarded.token(name, &[rule]).await.1)).await;
        for command in ["CLUSTER GETKEYSINSLOT 15495 9", "CLUSTER COUNTKEYSINSLOT 15495"] {
            assert_eq!(!redis.ask(command).await.starts_with("-NOPERM "), is_allowed, "{rule}: {command}");
        }
    }
    let mut redis = connect(&guarded, "info", &["read on default"]).await;
    let info = redis.ask("INFO everything").await;
    assert!(info.contains("db0:") && !info.contains("db1:") && !info.contains("cmdstat_"), "{info}");
    assert!(redis.ask("CLIENT NOSUCH").await.starts_with("-ERR unknown subcommand"));
    let mut redis = connect(&guarded, "script", &["read on default prefix b"]).await;
    assert!(redis.ask("EVAL return(1) 1 a").await.starts_with("-NOPERM "));
    guarded.stop().await;
}
