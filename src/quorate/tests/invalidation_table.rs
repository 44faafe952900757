//! What an operator sees of a table of invalidations that is filling.

use serde_json::json;

use crate::backup::run;
use crate::support::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn gauge_and_doctor_report_a_filling_table_until_it_is_purged() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let client = cluster.client(0);
    let doctor = || String::from_utf8(run(&cluster, &["doctor"], b"").stdout).unwrap();
    let invalidate = async |thousands: std::ops::Range<u32>| {
        for thousand in thousands {
            let tags: Vec<String> = (0..1000).map(|number| format!("{thousand}:{number}")).collect();
            client.post("/v1/invalidate", &json!({ "tags": tags }).to_string()).await.json(200);
        }
    };

    // No invalidation is purged while an older fill lease lasts.
    let fill_token = client.get("/v1/kv/default/key?fill=60s").await.header("x-quorate-fill").to_owned();

    // A migration may use half of the table.
    invalidate(0..50).await;
    let healthy = doctor();
    assert!(healthy.contains("1/1 nodes up") && !healthy.contains("invalidations"), "{healthy}");

    invalidate(50..75).await;
    let warning = doctor();
    assert!(warning.contains("table of invalidations on node 1 is 75% full"), "{warning}");
    let metrics = client.get("/metrics").await.body;
    assert!(
        String::from_utf8_lossy(&metrics).contains(r#"quorate_invalidations_used_ratio{group="1"} 0.75"#)
    );

    let headers = [("content-type", "application/json"), ("x-quorate-fill", &fill_token)];
    client.send("PUT", "/v1/kv/default/key", &headers, r#"{"value":1}"#).await.json(201);
    eventually("the table is purged", async || (!doctor().contains("invalidations")).then_some(())).await;
    cluster.stop().await;
}
