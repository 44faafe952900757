//! Tests of the batches in which `get_or_load_many` acquires, renews and ends its leases. They run in virtual
//! time.

use std::collections::BTreeMap;

use hyper::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::application_tests::{keys, problem, results, success};
use super::fake_nodes::{FakeNodes, Reply, Sent, lost, refuse, respond};
use super::*;
use crate::{Cache, headers};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a result that suits every operation on a lease.
fn granted() -> Value {
    json!({ "status": 200, "lease": "granted", "fill": 7 })
}

/// Starts a node that has no keys, and grants the lease of a single one. `fills` responds to `/v1/fills`.
fn start(fills: impl Fn(&Sent) -> Reply + Send + Sync + 'static) -> (Cache, Arc<FakeNodes>) {
    let (client, nodes) = FakeNodes::start(&["a"], move |sent| match sent.method {
        Method::POST if sent.path.starts_with("/v1/fills") => fills(sent),
        Method::POST => results(sent, |_, _| problem(404, "miss")),
        Method::GET => refuse(404, "miss", "not_applied").with("x-quorate-fill", 7),
        _ => respond(200, "{}"),
    });
    (Cache::new(client.share_reads(false)), nodes)
}

/// Describes the requests for `/v1/fills`, and those with the fill token of one key.
fn lease_traffic(nodes: &FakeNodes) -> Vec<String> {
    let describe = |sent: Sent| {
        if !sent.path.starts_with("/v1/fills") {
            return sent.headers.contains_key(headers::FILL).then(|| sent.method.to_string());
        }
        let body: Value = serde_json::from_slice(&sent.body).unwrap();
        let steps = body["operations"].as_array().unwrap().iter();
        let steps: Vec<_> = steps.map(|step| format!("{} {}", step["op"], step["key"])).collect();
        Some(steps.join(", ").replace('"', ""))
    };
    nodes.requests().into_iter().filter_map(describe).collect()
}

/// Loads keys from an origin that has only the first, and returns the number of keys in each load.
async fn load_first(cache: &Cache, count: usize) -> Vec<usize> {
    let mut loads = Vec::new();
    let load = |missing: Vec<String>| {
        loads.push(missing.len());
        async { Ok::<_, String>(BTreeMap::from([("0".to_owned(), 1)])) }
    };
    assert_eq!(cache.get_or_load_many(keys(count), load).await.unwrap().len(), 1);
    loads
}

#[tokio::test(start_paused = true)]
async fn only_misses_and_refreshes_get_leases_in_one_batch() {
    let (client, nodes) = FakeNodes::start(&["a", "b"], |sent| match sent.number {
        0 => Reply::Silence,
        1 => results(sent, |_, key| match key {
            "1" => problem(404, "miss"),
            "2" => json!({ "status": 200, "value": "old", "version": 1, "expires_in_ms": 500 }),
            _ => success(key),
        }),
        _ => results(sent, |_, _| granted()),
    });
    let load = async |missing: Vec<String>| {
        Ok::<_, String>(missing.into_iter().map(|key| (key, "new".to_owned())).collect())
    };

    let found = Cache::new(client).refresh(SECOND).get_or_load_many(keys(4), load).await.unwrap();
    assert_eq!(found.into_values().collect::<Vec<String>>(), ["0", "new", "new", "3"]);
    assert_eq!(lease_traffic(&nodes), ["acquire 1, acquire 2", "set 1, set 2"]);
    assert_eq!(nodes.requests()[2].host, "b", "the node that has served the read");
}

#[tokio::test(start_paused = true)]
async fn keys_without_a_lease_from_the_batch_join_the_same_load() {
    let (cache, nodes) = start(|sent| {
        results(sent, |_, key| match (sent.number, key) {
            (1, "1") => json!({ "status": 200, "lease": "busy" }),
            (1, "2") => problem(503, "no-leader"),
            (1, "3") => json!({ "status": 200, "lease": "absent" }),
            _ => granted(),
        })
    });
    assert_eq!(load_first(&cache, 4).await, [3]);
    assert_eq!(lease_traffic(&nodes)[1..], ["set 0, absent 1, absent 2"]);
    assert_eq!(nodes.requests().len(), 3 + 2 * 2);
}

#[tokio::test(start_paused = true)]
async fn batch_of_leases_is_neither_repeated_nor_hedged() {
    for failure in [lost(), Reply::Silence, refuse(503, "not-ready", "not_applied")] {
        let (cache, nodes) =
            start(
                move |sent| if sent.number == 1 { failure.clone() } else { results(sent, |_, _| granted()) },
            );
        assert_eq!(load_first(&cache, 2).await, [2]);
        assert_eq!(lease_traffic(&nodes), ["acquire 0, acquire 1", "set 0, absent 1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn fills_go_alone_if_a_proxy_refuses_the_route() {
    let (cache, nodes) = start(|_| refuse(404, "not-found", "not_applied"));
    load_first(&cache, 2).await;
    assert_eq!(lease_traffic(&nodes)[2..], ["PUT", "PUT"]);
}

#[tokio::test(start_paused = true)]
async fn batch_of_fills_is_repeated_after_a_transient_result() {
    let (cache, nodes) = start(|sent| {
        results(sent, |_, key| match (sent.number, key) {
            (2, "1") => problem(503, "no-leader"),
            (3, _) => problem(412, "version-mismatch"),
            _ => granted(),
        })
    });
    load_first(&cache, 2).await;
    sleep(SECOND * 10).await;
    assert_eq!(lease_traffic(&nodes)[1..], ["set 0, absent 1", "set 0, absent 1"]);
}

#[tokio::test(start_paused = true)]
async fn fills_are_divided_by_size() {
    let (cache, nodes) = start(|sent| results(sent, |_, _| granted()));
    let load = async |missing: Vec<String>| {
        Ok::<_, String>(missing.into_iter().map(|key| (key, "x".repeat(400 << 10))).collect())
    };
    let _: BTreeMap<String, String> = cache.get_or_load_many(keys(4), load).await.unwrap();
    assert_eq!(lease_traffic(&nodes)[1..], ["set 0, set 1", "set 2, set 3"]);
}

#[tokio::test(start_paused = true)]
async fn leases_are_renewed_until_revoked_and_released_after_a_failure_or_a_drop() {
    for limit in [SECOND * 4, SECOND * 60] {
        let (cache, nodes) = start(|sent| {
            results(sent, |_, key| match (sent.number, key) {
                (2, "1") => problem(412, "version-mismatch"),
                _ => granted(),
            })
        });
        let load = async |_| {
            sleep(SECOND * 9 / 2).await;
            Err::<BTreeMap<String, u32>, _>("broken")
        };

        drop(timeout(limit, cache.get_or_load_many(keys(3), load)).await);
        sleep(SECOND * 10).await;
        let expected = ["renew 0, renew 1, renew 2", "renew 0, renew 2", "release 0, release 1, release 2"];
        assert_eq!(lease_traffic(&nodes)[1..], expected);
    }
}
