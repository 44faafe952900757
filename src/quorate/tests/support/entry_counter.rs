//! Counts the log entries that requests cause.

use super::Client;

/// Counts the entries that a node applies in its data groups.
pub(crate) struct EntryCounter<'a> {
    client: &'a Client,
    before: u64,
}

impl<'a> EntryCounter<'a> {
    pub(crate) async fn start(client: &'a Client) -> Self {
        Self { client, before: applied(client).await }
    }

    /// Returns the number of entries since the start.
    pub(crate) async fn count(&self) -> u64 {
        applied(self.client).await - self.before
    }
}

async fn applied(client: &Client) -> u64 {
    let metrics = client.get("/metrics").await;
    let text = std::str::from_utf8(&metrics.body).unwrap();
    let series = text.lines().filter_map(|line| line.strip_prefix(r#"quorate_group_applied_index{group=""#));
    let of_data_groups = series.filter(|rest| !rest.starts_with('0'));
    let index = |rest: &str| rest.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap() as u64;
    of_data_groups.map(index).reduce(|sum, index| sum + index).expect("the node has a data group")
}
