//! Warns if the group time of a mirrored cluster is far from the wall clock.
//!
//! A mirror continuously copies keys from one cluster to another. It resolves conflicting writes by their
//! group time, so the writes of a cluster whose group time is ahead win against later writes of the other
//! cluster.

use std::time::Duration;

use hyper::Method;
use quorate_cli_io::output::warn;
use quorate_client::{ApiRequest, Client, ClientError, encode};
use quorate_config::units::format_duration;
use quorate_primitives::time::GroupTime;
use quorate_runtime::clock::wall_ms;
use serde::Deserialize;
use tokio::time::sleep;

/// The largest distance between group time and the wall clock that is not reported, in ms.
const OFFSET_MS_MAX: u64 = 60_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct MirroredCluster {
    group_times_ms: Vec<GroupTime>,
}

/// Checks a cluster until the process ends, and warns each time that its offset rises above the limit. `role`
/// is `source` or `destination`.
pub(super) async fn watch(role: &'static str, client: Client) {
    let mut has_warned = false;
    loop {
        // The mirror itself reports a cluster that it cannot reach.
        if let Ok(offset_ms) = largest_offset_ms(&client).await {
            let is_wrong = offset_ms.unsigned_abs() > OFFSET_MS_MAX;
            if is_wrong && !has_warned {
                warn(&describe(role, offset_ms));
            }
            has_warned = is_wrong;
        }

        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the offset of the group whose time is farthest from this machine's clock. It is positive if the
/// group is ahead.
async fn largest_offset_ms(client: &Client) -> Result<i64, ClientError> {
    let path = format!("/v1/mirror/{}", encode(client.namespace_name().as_bytes()));
    let cluster: MirroredCluster = client.call(&ApiRequest::new(Method::GET, path)).await?.parse()?;

    let now_ms = wall_ms();
    let offsets = cluster.group_times_ms.iter().map(|time_ms| now_ms.offset_from(*time_ms).wrapping_neg());
    Ok(offsets.max_by_key(|offset_ms| offset_ms.unsigned_abs()).unwrap_or(0))
}

fn describe(role: &str, offset_ms: i64) -> String {
    // Round to whole seconds.
    let distance = format_duration(offset_ms.unsigned_abs().saturating_add(500) / 1000 * 1000);
    let (direction, effect) = if offset_ms > 0 {
        ("ahead of", "its writes can win against later writes of the other cluster")
    } else {
        ("behind", "its writes can lose against earlier writes of the other cluster")
    };
    format!(
        "The group time of the {role} cluster is {distance} {direction} this machine's clock (limit {}), so \
         {effect}. Check this clock, and see \"Clocks\" in docs/guides/mirrors.md",
        format_duration(OFFSET_MS_MAX)
    )
}
