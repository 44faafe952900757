//! The live status line of a demo: nodes up, leaders, keys, and writes per second. It appears only on a
//! terminal.

use std::time::Duration;

use quorate_api::types::{ClusterView, GroupSummary};
use quorate_cli_io::api_client::{ApiClient, CliRequest};
use quorate_cli_io::output::{on_terminal, redraw_line};
use quorate_cli_io::text_format::plural;
use quorate_transport::tls::Dialer;
use tokio::time::Instant;

use super::plan::DemoPlan;
use crate::{group, status};

/// The metrics that count the writes a node acknowledged to its HTTP clients.
const WRITES_METRICS: [&str; 2] = [
    "quorate_http_requests_total{operation=\"write\",class=\"2xx\"}",
    "quorate_http_requests_total{operation=\"delete\",class=\"2xx\"}",
];
/// The largest number of groups whose leaders are listed one by one.
const GROUPS_NAMED_MAX: usize = 12;

pub(super) async fn is_ready(client: &ApiClient) -> bool {
    client.call(CliRequest::get("/readyz")).await.is_ok()
}

/// A line that each update overwrites.
#[derive(Debug)]
pub(super) struct StatusLine {
    /// A client that uses whichever node responds.
    any: ApiClient,
    /// One client for each node, to read its metrics.
    each: Vec<ApiClient>,
    /// Whether stderr is a terminal, so that the line is shown.
    is_live: bool,
    /// The time of the last update, and the total number of writes then.
    last: Option<(Instant, u64)>,
}

impl StatusLine {
    pub(super) fn new(plan: &DemoPlan, timeout: Duration, tls: Option<Dialer>) -> Self {
        let endpoints: Vec<String> = plan.nodes.iter().map(|node| node.endpoint()).collect();
        let each = endpoints.iter().map(|e| ApiClient::new(vec![e.clone()], timeout, tls.clone())).collect();
        Self { any: ApiClient::new(endpoints, timeout, tls), each, is_live: on_terminal(), last: None }
    }

    /// Queries the cluster and redraws the status line. Does nothing without a terminal.
    pub(super) async fn refresh(&mut self) {
        if !self.is_live {
            return;
        }
        let cluster = self.cluster().await;
        let keys = self.keys().await;
        let rate = self.rate().await;
        redraw_line(&line(cluster.as_ref(), self.each.len(), keys, rate));
    }

    pub(super) fn clear(&self) {
        if self.is_live {
            redraw_line("");
        }
    }

    async fn cluster(&self) -> Option<ClusterView> {
        self.any.call(status::request()).await.ok()?.read().ok()
    }

    async fn keys(&self) -> Option<u64> {
        let response = self.any.call(CliRequest::get("/v1/cluster/groups")).await.ok()?;
        let groups = group::read_views(&response).ok()?;
        // Skip the meta group (group 0), whose entries are not user keys.
        groups.iter().filter(|group| group.summary.id != 0).map(|group| group.keys).sum()
    }

    /// Returns the writes per second since the last update. Returns `None` at the first update, if no node
    /// reports writes, or if the total has fallen because a node has stopped or restarted.
    async fn rate(&mut self) -> Option<f64> {
        let mut total = None;
        for client in &self.each {
            let response = client.call(CliRequest::get("/metrics")).await;
            let writes = response.ok().and_then(|response| counter(&String::from_utf8_lossy(&response.body)));
            total = total.into_iter().chain(writes).reduce(|a, b| a + b);
        }
        let now = Instant::now();
        let last = std::mem::replace(&mut self.last, total.map(|total| (now, total)));
        let ((then, before), total) = (last?, total?);
        let writes = total.checked_sub(before)?;
        Some(writes as f64 / (now - then).as_secs_f64())
    }
}

fn counter(metrics: &str) -> Option<u64> {
    let value = |line: &str| {
        WRITES_METRICS.iter().find_map(|name| line.strip_prefix(name))?.trim().parse::<u64>().ok()
    };
    metrics.lines().filter_map(value).reduce(|a, b| a + b)
}

fn line(cluster: Option<&ClusterView>, nodes: usize, keys: Option<u64>, rate: Option<f64>) -> String {
    let Some(cluster) = cluster else { return "no node responds".into() };
    let mut line = format!("{}/{nodes} nodes up   {}", cluster.health.nodes_up, leaders(&cluster.groups));
    if let Some(keys) = keys {
        line += &format!("   {}", plural(keys, "key"));
    }
    if let Some(rate) = rate {
        line += &format!("   {rate:.0} writes/s");
    }
    line
}

/// Returns `leaders 0:1 1:2 2:-` (each group with its leader), or only a count if there are many groups.
fn leaders(groups: &[GroupSummary]) -> String {
    if groups.len() > GROUPS_NAMED_MAX {
        let led = groups.iter().filter(|group| group.leader.is_some()).count();
        return format!("{led}/{} groups led", groups.len());
    }
    let leader = |g: &GroupSummary| g.leader.map_or("-".into(), |leader| leader.to_string());
    let named: Vec<String> = groups.iter().map(|g| format!("{}:{}", g.id, leader(g))).collect();
    format!("leaders {}", named.join(" "))
}

#[cfg(test)]
mod tests {
    use quorate_api::health::HealthView;

    use super::*;

    #[test]
    fn successful_writes_and_deletes_are_summed() {
        let text = "# TYPE quorate_http_requests_total counter\n\
                    quorate_http_requests_total{operation=\"read\",class=\"2xx\"} 9\n\
                    quorate_http_requests_total{operation=\"write\",class=\"2xx\"} 3\n\
                    quorate_http_requests_total{operation=\"write\",class=\"5xx\"} 9\n\
                    quorate_http_requests_total{operation=\"delete\",class=\"2xx\"} 4\n";
        assert_eq!(counter(text), Some(7));
        assert_eq!(counter("other 1\n"), None);
    }

    #[test]
    fn status_line_omits_unknown_values() {
        let group = |id, leader| GroupSummary {
            id,
            leader,
            term: Some(1),
            voters: vec![1],
            learners: Vec::new(),
            slots: 0,
            ..GroupSummary::default()
        };
        let cluster = ClusterView {
            cluster_id: "c".into(),
            epoch: 1,
            replication_factor: 3,
            nodes: Vec::new(),
            groups: vec![group(0, Some(1)), group(1, None)],
            slots: Vec::new(),
            health: HealthView { nodes_up: 2, groups_ok: 1, ..HealthView::default() },
            ..ClusterView::default()
        };
        let text = line(Some(&cluster), 3, Some(5), Some(12.4));
        assert_eq!(text, "2/3 nodes up   leaders 0:1 1:-   5 keys   12 writes/s");
        assert_eq!(line(Some(&cluster), 3, None, None), "2/3 nodes up   leaders 0:1 1:-");
        assert_eq!(line(None, 3, None, None), "no node responds");
    }
}
