//! A simulated application with a near cache (`quorate_client::NearCache`, a cache inside the application's
//! process) next to each node. Its reads are checked as local reads: none may be older than its reported
//! age.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_checker::history::{Consistency, Input, Outcome, Output, Seen};
use quorate_client::{Client, NearCache, NearCacheOptions, NearRead};
use quorate_cluster::ClusterNode;
use quorate_http::NodeInProcess;

use crate::client::result::{OperationResult, is_read};

/// The maximum age of cached entries.
const AGE_MAX: Duration = Duration::from_secs(2);

/// The near cache of one node process.
#[derive(Clone, Default)]
pub(crate) struct NodeNearCache(Arc<OnceLock<NearCache>>);

impl NodeNearCache {
    /// Reads keys through the cache. Returns `None` unless all operations are local reads.
    pub(crate) async fn execute(
        &self,
        node: &ClusterNode,
        operations: &[(String, Input)],
        timeout: Duration,
    ) -> Option<Vec<OperationResult>> {
        let is_local =
            |(_, input): &(String, Input)| *input == Input::Get(Consistency::Local) && is_read(input);
        if !operations.iter().all(is_local) {
            return None;
        }
        let cache = self.0.get_or_init(|| {
            let node = Arc::new(NodeInProcess::new(node.clone()));
            let client = Client::from_parts(vec!["http://node".to_owned()], node);
            let mut options = NearCacheOptions::default();
            options.max_age = AGE_MAX;
            options.max_bytes = 1 << 20;
            NearCache::new(client, options)
        });
        let mut results = Vec::new();
        for (key, _) in operations {
            results.push(match tokio::time::timeout(timeout, cache.get(key)).await {
                Ok(Ok(read)) => to_result(read),
                Ok(Err(error)) => OperationResult::failed(error.to_string()),
                Err(_) => OperationResult::failed("timed out".to_owned()),
            });
        }
        Some(results)
    }
}

fn to_result(NearRead { entry, age, .. }: NearRead) -> OperationResult {
    let seen = entry.map(|entry| Seen {
        value: String::from_utf8_lossy(entry.value.bytes()).into_owned(),
        version: Some(entry.version),
    });
    // The cache measures an entry's age at the time of the response, whereas a history measures it at the
    // time of the call. The cache's value is therefore an upper bound, once it is rounded up.
    let age_ms = Some(age.as_millis() as u64 + 1);
    OperationResult {
        outcome: Outcome::Ok,
        output: Some(Output::Read(seen)),
        age_ms,
        is_from_near_cache: true,
        ..OperationResult::failed(String::new())
    }
}
