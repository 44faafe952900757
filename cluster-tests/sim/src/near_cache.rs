//! An application beside each node that keeps what it reads (`quorate_client::NearCache`). Its reads are judged as local ones:
//! none may be older than it says.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_client::{Client, NearCache, NearOptions, NearRead};
use quorate_http::NodeInProcess;
use quorate_node::Node;

use crate::request::{Judged, is_read};
use quorate_checker::history::{Consistency, Input, Outcome, Output, Seen};

/// The bound on the age of what is kept.
const AGE_MAX: Duration = Duration::from_secs(2);

/// The cache of one life of a node.
#[derive(Clone, Default)]
pub(crate) struct NearOfNode(Arc<OnceLock<NearCache>>);

impl NearOfNode {
    /// Reads keys. `None`: that is not what was asked for.
    pub(crate) async fn ask(
        &self,
        node: &Node,
        asked: &[(String, Input)],
        timeout: Duration,
    ) -> Option<Vec<Judged>> {
        let is_local =
            |(_, input): &(String, Input)| *input == Input::Get(Consistency::Local) && is_read(input);
        if !asked.iter().all(is_local) {
            return None;
        }
        let cache = self.0.get_or_init(|| {
            let node = Arc::new(NodeInProcess::new(node.clone()));
            let client = Client::with(Arc::new(vec!["http://node".to_owned()]), node);
            NearCache::new(
                client,
                NearOptions { max_age: AGE_MAX, max_bytes: 1 << 20, ..NearOptions::default() },
            )
        });
        let mut judged = Vec::new();
        for (key, _) in asked {
            judged.push(match tokio::time::timeout(timeout, cache.get(key)).await {
                Ok(Ok(read)) => judge(read),
                Ok(Err(error)) => Judged::failed(error.to_string()),
                Err(_) => Judged::failed("no answer in time".to_owned()),
            });
        }
        Some(judged)
    }
}

fn judge(NearRead { entry, age }: NearRead) -> Judged {
    let seen = entry.map(|entry| Seen {
        value: String::from_utf8_lossy(entry.value.bytes()).into_owned(),
        version: Some(entry.version),
    });
    // It counts back from the answer, and the history's from the call.
    let age_ms = Some(age.as_millis() as u64 + 1);
    Judged { outcome: Outcome::Ok, output: Some(Output::Read(seen)), age_ms, ..Judged::failed(String::new()) }
}
