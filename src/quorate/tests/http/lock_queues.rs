//! The waiters of a lock get it in the order of their arrival, at any node and in either protocol.

use std::sync::Arc;
use std::time::Duration;

use quorate_group::limits::LOCK_PLACES_MAX;
use quorate_group::{Group, LockRequest, NoPlace};
use quorate_node::lock_key;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::support::{Client, Cluster, HttpResponse, Redis, eventually};

const LOCK: &str = "/v1/locks/default/job";

fn body(owner: &str) -> String {
    json!({"owner": owner, "ttl_ms": 600_000}).to_string()
}

async fn acquire(client: &Client, owner: &str, query: &str) -> HttpResponse {
    client.put(&format!("{LOCK}{query}"), &body(owner)).await
}

async fn release(client: &Client, owner: &str) -> bool {
    client.delete(&format!("{LOCK}?owner={owner}")).await.json(200)["released"] == true
}

/// Returns the replica that leads the lock's group.
async fn leader(cluster: &Cluster) -> Arc<Group> {
    let group = cluster.servers[0].node.group_of(&lock_key(0, b"job").unwrap()).unwrap();
    let find = async || {
        let mut replicas =
            cluster.servers.iter().filter_map(|server| server.node.storage().replicas.get(group));
        replicas.find(|replica| replica.leads())
    };
    eventually("the group has a leader", find).await
}

async fn await_waiters(cluster: &Cluster, count: usize) {
    let has_count = async || (leader(cluster).await.lock_queues().waiters() == count).then_some(());
    eventually("the queue has the expected length", has_count).await;
}

/// Starts a worker that waits for the lock, releases it at once, and returns its fencing token.
fn worker(client: &Client, owner: &str) -> JoinHandle<u64> {
    let (client, owner) = (client.clone(), owner.to_owned());
    tokio::spawn(async move {
        let fence = acquire(&client, &owner, "?wait=60s").await.json(200)["fence"].as_u64().unwrap();
        assert!(release(&client, &owner).await);
        fence
    })
}

async fn redis_worker(cluster: &Cluster, node: usize, owner: &str) -> JoinHandle<u64> {
    let (mut redis, owner) = (Redis::connect(cluster.servers[node].resp).await, owner.to_owned());
    tokio::spawn(async move {
        let fence = redis.call(&format!("LOCK.ACQUIRE job {owner} 600000 WAIT 60000")).await;
        assert_eq!(redis.call(&format!("LOCK.RELEASE job {owner}")).await, ":1");
        fence.trim_start_matches(':').parse().unwrap()
    })
}

async fn assert_served_in_order(workers: Vec<JoinHandle<u64>>) {
    let mut fences = Vec::new();
    for worker in workers {
        fences.push(worker.await.unwrap());
    }
    assert!(fences.is_sorted(), "{fences:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_at_all_nodes_get_the_lock_in_order_with_two_entries_each() {
    const WAITERS: usize = 12;
    let cluster = Cluster::with_groups(3, 1).await;
    acquire(cluster.client(0), "first", "").await.json(200);

    // The sizes of the entries leave out the ticks, whose number depends on the time.
    let commands = async || leader(&cluster).await.entry_sizes().get_sample_sum();
    let (leader_before, before) = (leader(&cluster).await, commands().await);

    let mut workers = Vec::new();
    for number in 0..WAITERS {
        let (node, owner) = (number % 3, format!("w{number}"));
        workers.push(match number % 2 {
            0 => worker(cluster.client(node), &owner),
            _ => redis_worker(&cluster, node, &owner).await,
        });
        await_waiters(&cluster, number + 1).await;
    }
    assert!(release(cluster.client(0), "first").await);
    assert_served_in_order(workers).await;

    // Only the first waiter's refusal and the first release are additional.
    assert!(Arc::ptr_eq(&leader_before, &leader(&cluster).await), "the test needs a stable leader");
    assert_eq!(commands().await - before, (2 * WAITERS + 2) as f64);
    assert_eq!(leader_before.lock_queues().wait_times().get_sample_count(), WAITERS as u64);

    let mut acquisitions = 0;
    for server in &cluster.servers {
        let metrics = server.node.metrics();
        let count = metrics.lines().find_map(|line| line.strip_prefix("quorate_lock_acquisitions_total "));
        acquisitions += count.unwrap().parse::<usize>().unwrap();
    }
    assert_eq!(acquisitions, WAITERS + 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newcomer_cannot_pass_a_waiter_and_its_refusal_is_stored() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let keyed = async || client.send("PUT", LOCK, &[("Idempotency-Key", "late")], body("new")).await;
    acquire(client, "first", "").await.json(200);

    acquire(client, "waiter", "?keep_place=true").await.not_applied(423, "locked");
    acquire(client, "first", "").await.json(200);
    assert!(release(client, "first").await);

    let (refused, over_redis) = tokio::join!(keyed(), redis.call("LOCK.ACQUIRE job new 1000"));
    assert!(refused.not_applied(423, "locked")["detail"].as_str().unwrap().contains("reserved"));
    assert_eq!((refused.header("X-Quorate-Stored"), &*over_redis), ("true", "nil"));
    acquire(client, "waiter", "").await.json(200);
    assert!(release(client, "waiter").await);

    keyed().await.not_applied(423, "locked");
    client.get(LOCK).await.problem(404, "miss");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn place_ends_with_its_connection_and_with_a_release_by_the_waiter() {
    let cluster = Cluster::with_groups(3, 1).await;
    acquire(cluster.client(0), "first", "").await.json(200);

    // One of these nodes is the leader, and the others are not.
    for node in 0..3 {
        let client = cluster.client(node).clone();
        let waiter = tokio::spawn(async move { acquire(&client, "gone", "?wait=60s&keep_place=true").await });
        await_waiters(&cluster, 1).await;
        waiter.abort();
        await_waiters(&cluster, 0).await;
    }

    for node in 0..3 {
        acquire(cluster.client(node), "waiter", "?keep_place=true").await.not_applied(423, "locked");
        await_waiters(&cluster, 1).await;
        assert!(!release(cluster.client(node), "waiter").await);
        assert_eq!(leader(&cluster).await.lock_queues().waiters(), 0);
    }
    cluster.stop().await;
}

async fn cancel(client: &Client, owner: &str) -> bool {
    let headers = [("Quorate-Cancelled-Wait", "true")];
    client.send("DELETE", &format!("{LOCK}?owner={owner}"), &headers, "").await.json(200)["released"] == true
}

/// Starts a request that waits for the lock, with an idempotency key if `call` is not empty.
fn start_call(client: &Client, owner: &str, query: &str, call: &str) -> JoinHandle<HttpResponse> {
    let (client, path, body, call) = (client.clone(), format!("{LOCK}{query}"), body(owner), call.to_owned());
    tokio::spawn(async move {
        let headers = [("Idempotency-Key", call.as_str())];
        client.send("PUT", &path, &headers[..usize::from(!call.is_empty())], body).await
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_that_the_release_of_a_cancelled_wait_has_overtaken_acquires_nothing() {
    let cluster = Cluster::with_groups(3, 1).await;

    for node in 0..3 {
        let (owner, other_node) = (format!("late{node}"), cluster.client((node + 1) % 3));
        assert!(!cancel(cluster.client(node), &owner).await);

        for (query, call) in [("", "a"), ("?wait=60s&keep_place=true", "b")] {
            let refused = start_call(other_node, &owner, query, &format!("{call}{node}")).await.unwrap();
            refused.not_applied(423, "locked");
            assert_eq!(refused.header("X-Quorate-Stored"), "true");
        }
        start_call(other_node, &owner, "?wait=60s", "").await.unwrap().not_applied(423, "locked");
        other_node.get(LOCK).await.problem(404, "miss");
    }

    // A plain release cancels nothing, and a cancellation releases a lock that its owner has got.
    let client = cluster.client(0);
    assert!(!release(client, "plain").await);
    acquire(client, "plain", "").await.json(200);
    assert!(cancel(client, "plain").await);

    let misspelt =
        client.send("DELETE", &format!("{LOCK}?owner=a"), &[("Quorate-Cancelled-Wait", "1")], "").await;
    misspelt.not_applied(400, "bad-request");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancellation_ends_a_request_whose_connection_stays_open() {
    let cluster = Cluster::with_groups(3, 1).await;
    acquire(cluster.client(0), "first", "").await.json(200);

    for (node, call) in [(0, "a"), (1, "b"), (2, "c"), (0, ""), (1, ""), (2, "")] {
        let owner = format!("gone{node}{call}");
        let waiter = start_call(cluster.client(node), &owner, "?wait=60s&keep_place=true", call);
        await_waiters(&cluster, 1).await;

        assert!(!cancel(cluster.client((node + 1) % 3), &owner).await);
        let ended = tokio::time::timeout(Duration::from_secs(20), waiter).await;
        ended.expect("the request has kept waiting").unwrap().not_applied(423, "locked");
        assert_eq!(leader(&cluster).await.lock_queues().waiters(), 0);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_with_too_long_a_ttl_is_refused_without_waiting_and_loses_its_place() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    acquire(client, "first", "").await.json(200);
    client.patch("/v1/namespaces/default", r#"{"ttl_max_ms": 700000}"#).await.json(200);
    acquire(client, "waiter", "?keep_place=true").await.not_applied(423, "locked");

    let too_long = json!({"owner": "waiter", "ttl_ms": 800_000}).to_string();
    let path = format!("{LOCK}?wait=60s&keep_place=true");

    // A waiter's last attempt would be refused too, but only after the whole wait.
    let response = tokio::time::timeout(Duration::from_secs(20), client.put(&path, &too_long)).await;
    response.expect("the request has waited").problem(422, "invalid-value");
    assert_eq!(leader(&cluster).await.lock_queues().waiters(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_beyond_the_budget_gets_the_lock_without_a_place() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let client = cluster.client(0);
    acquire(client, "first", "").await.json(200);
    client.put("/v1/locks/default/other", &body("first")).await.json(200);

    let replica = leader(&cluster).await;
    let join = |number: usize| {
        let request =
            LockRequest { key: lock_key(0, b"other").unwrap(), owner: number.to_string(), id: (1, 0) };
        replica.join_lock_queue(&request)
    };
    let waits: Vec<_> = (0..LOCK_PLACES_MAX).map(|number| join(number).unwrap()).collect();
    assert_eq!(join(LOCK_PLACES_MAX).unwrap_err(), NoPlace::Full);

    let before = replica.entry_sizes().get_sample_sum();
    let waiter = worker(client, "waiter");
    let is_refused = async || (replica.entry_sizes().get_sample_sum() > before).then_some(());
    eventually("the first attempt is proposed", is_refused).await;
    assert!(release(client, "first").await);
    waiter.await.unwrap();

    drop((waits, replica));
    cluster.stop().await;
}
