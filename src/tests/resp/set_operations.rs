//! Commands that store the result of a set operation, in the log and outside it.

use quorate_base::limits::{COMMAND_WORK_BYTES_MAX, MEMBER_WORK_BYTES};

use crate::support::{Cluster, Redis, request};

/// The keys share a group if they have a hash tag, and mostly do not otherwise.
#[tokio::test(flavor = "multi_thread")]
async fn stores_of_any_cost_keep_their_place_in_a_pipeline() {
    const LARGE: usize = COMMAND_WORK_BYTES_MAX / MEMBER_WORK_BYTES + 1;
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let members: Vec<String> = (0..LARGE).map(|member| member.to_string()).collect();
    for tag in ["{t}", ""] {
        let steps = [
            (format!("SADD {tag}a {}", members.join(" ")), LARGE),
            (format!("SADD {tag}b 1 x"), 2),
            (format!("SUNIONSTORE {tag}c {tag}a {tag}b"), LARGE + 1),
            (format!("SADD {tag}b 2"), 1),
            (format!("SADD {tag}c y"), 1),
            (format!("SCARD {tag}c"), LARGE + 2),
            (format!("ZINTERSTORE {tag}c 2 {tag}c {tag}b"), 3),
            (format!("ZRANGESTORE {tag}a {tag}c 0 1"), 2),
            (format!("SDIFFSTORE {tag}c {tag}b {tag}b"), 0),
            (format!("EXISTS {tag}c"), 0),
        ];
        redis.send(&steps.iter().flat_map(|(command, _)| request(command)).collect::<Vec<u8>>()).await;
        for (at, (_, count)) in steps.iter().enumerate() {
            assert_eq!(redis.read_reply().await, format!(":{count}"), "step {at} with tag {tag:?}");
        }
    }
    cluster.stop().await;
}
