//! While both nodes run, a subscriber receives every message in order or is disconnected.

use quorate_checker::pubsub::{Published, Subscription, check};
use quorate_config::resource_plan::MemoryPlan;
use rustix::process::Signal;

use crate::support::{AuthCluster, GROUP_COUNTS, Redis, ThreeNodes};

/// The last message of every test. It is not part of the history.
const END: &str = "end";

async fn subscribe(cluster: &ThreeNodes, index: usize, channel: &str) -> Redis {
    let mut redis = cluster.redis(index).await;
    assert!(redis.call(&format!("SUBSCRIBE {channel}")).await.ends_with(":1]"));
    redis
}

/// Reads messages until [`END`] or a disconnect. Their padding is dropped.
async fn receive(mut redis: Redis) -> Subscription {
    let mut subscription = Subscription { subscribed_ns: 0, received: Vec::new(), is_disconnected: true };
    while let Some(push) = redis.try_read_reply().await {
        let message = push.trim_end_matches(['"', ']', '.']).rsplit('"').next().unwrap();
        if message == END {
            subscription.is_disconnected = false;
            break;
        }
        subscription.received.push(message.to_owned());
    }
    subscription
}

/// Sends `command`, with a new message in place of `{}`, and records that message. Its time is 1 and that
/// of every subscription is 0, so that the checker expects the message at every subscriber.
async fn publish(redis: &mut Redis, published: &mut Vec<Published>, command: &str) {
    let message = format!("m{}", published.len());
    let reply = redis.call(&command.replace("{}", &message)).await;
    published.push(Published {
        publisher: 0,
        message,
        called_ns: 1,
        is_acknowledged: !reply.starts_with('-'),
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn messages_for_a_paused_node_are_delivered_late_or_disconnect_its_subscribers() {
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut publisher = cluster.redis(0).await;
        // The second case publishes more than a node buffers for a peer.
        for (padding, is_disconnected) in
            [(0, false), (MemoryPlan::default().backlog_bytes as usize / 16, true)]
        {
            let subscriber = subscribe(&cluster, 2, "c").await;
            let mut published = Vec::new();
            publish(&mut publisher, &mut published, "PUBLISH c {}").await;
            cluster.nodes[2].signal(Signal::STOP);
            for _ in 0..20 {
                publish(&mut publisher, &mut published, &format!("PUBLISH c {{}}{}", ".".repeat(padding)))
                    .await;
            }
            cluster.nodes[2].signal(Signal::CONT);
            publish(&mut publisher, &mut published, "PUBLISH c {}").await;
            // The subscriber is counted once its node is known to be alive again.
            while !is_disconnected && publisher.call(&format!("PUBLISH c {END}")).await == ":0" {}
            let subscription = receive(subscriber).await;
            assert_eq!(check(&published, &subscription), []);
            assert_eq!(subscription.is_disconnected, is_disconnected);
        }
        cluster.check_agreement_and_restart(&[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs more than 1,024 open files"]
async fn thousands_of_subscribers_miss_no_message() {
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut subscribers = Vec::new();
        for _ in 0..3_000 {
            subscribers.push(subscribe(&cluster, 0, "c").await);
        }
        let mut publisher = cluster.redis(1).await;
        let mut published = Vec::new();
        for _ in 0..5 {
            publish(&mut publisher, &mut published, "PUBLISH c {}").await;
            let script = "redis.call('INCR',KEYS[1]);redis.call('PUBLISH','c',ARGV[1])";
            publish(&mut publisher, &mut published, &format!("EVAL {script} 1 n {{}}")).await;
        }
        publisher.call(&format!("PUBLISH c {END}")).await;
        for subscriber in subscribers {
            let subscription = receive(subscriber).await;
            assert_eq!((check(&published, &subscription), subscription.is_disconnected), (vec![], false));
        }
        cluster.check_agreement_and_restart(&["GET n"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn keyspace_events_arrive_exactly_once_while_leaders_change() {
    for groups in GROUP_COUNTS {
        // The rebalancer would compete with the test's transfers.
        let cluster = ThreeNodes::start(groups, &["--rebalance=no"]).await;
        let mut writer = cluster.redis(0).await;
        let mut published = Vec::new();
        // Each node enables the events before it replies.
        for index in 0..3 {
            assert_eq!(cluster.redis(index).await.call("CONFIG SET notify-keyspace-events E$").await, "+OK");
        }
        let subscriber = subscribe(&cluster, 1, "__keyevent@0__:set").await;
        for node in [2, 3, 1, 3, 2, 1] {
            let mut transfers = std::pin::pin!(async {
                for group in 1..=groups {
                    let path = format!("/v1/cluster/groups/{group}/leader");
                    let body = format!(r#"{{"node": {node}}}"#);
                    cluster.http(AuthCluster::root(), "PUT", &path, body).await.json(200);
                }
            });

            // Keep writing until all leadership transfers have finished.
            while futures_util::FutureExt::now_or_never(&mut transfers).is_none() {
                // Events are ordered within a group, so the keys share a slot.
                publish(&mut writer, &mut published, "SET {t}{} v").await;
            }
        }
        writer.call("SET {t}last v").await;
        let mut subscriber = subscriber;
        let mut subscription =
            Subscription { subscribed_ns: 0, received: Vec::new(), is_disconnected: false };
        loop {
            let push = subscriber.read_reply().await;
            match push.trim_end_matches(['"', ']']).rsplit('}').next().unwrap() {
                "last" => break,
                key => subscription.received.push(key.to_owned()),
            }
        }
        assert_eq!(check(&published, &subscription), []);
        cluster.check_agreement_and_restart(&["GET {t}last"]).await;
    }
}
