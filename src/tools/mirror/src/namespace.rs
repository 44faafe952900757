//! The requests of a mirror to one namespace of a cluster.
//!
//! A namespace can be deleted and created again under its name, which to a mirror would look as if all its
//! keys had been deleted. So the requests for states name the namespace's id, and nodes refuse them once it
//! has changed.

use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use hyper::Method;
use hyper::header::HeaderName;
use quorate_client::{ApiRequest, Client, ClientError, decode_key, encode};
use serde::Deserialize;
use serde_json::json;

use crate::{BATCH_KEYS_MAX, KEYS, KeyBatch, KeysPage, NamedKey, first_keys, header_numbers};

const NAMESPACE_ID: HeaderName = HeaderName::from_static("quorate-namespace-id");
/// The header with one letter for the [`Presence`] of each key.
const PRESENCE: HeaderName = HeaderName::from_static("x-quorate-presence");

/// A namespace of a cluster. It and its clones keep to the namespace that had the name at their first use.
#[derive(Debug, Clone)]
pub struct MirroredNamespace {
    client: Client,
    description: Arc<OnceLock<Description>>,
}

/// What a cluster reports about a mirrored namespace.
#[derive(Debug, Deserialize)]
pub(crate) struct Description {
    /// The namespace in which the cluster stores the records of mirrors.
    pub(crate) cursors: String,
    pub(crate) namespace_id: Option<String>,
    db: Option<u16>,
}

/// Whether a cluster has a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Present,
    /// A mirror has written the key, and it was removed before it could expire. The cluster refuses that
    /// value from now on, because the removal is the newer write.
    Removed,
    Absent,
    /// The node has not been upgraded yet, and does not report it.
    Unknown,
}

/// A page of a cluster's scan.
#[derive(Deserialize)]
struct ScanPage {
    entries: Vec<NamedKey>,
    cursor: Option<String>,
}

impl From<Client> for MirroredNamespace {
    fn from(client: Client) -> Self {
        Self { client, description: Arc::default() }
    }
}

impl MirroredNamespace {
    /// Returns the client of the namespace.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the Redis database number, once the cluster has reported it.
    pub fn database(&self) -> Option<u16> {
        self.description.get()?.db
    }

    /// Returns whether any key has this prefix.
    ///
    /// # Errors
    /// If the cluster is unreachable, or refuses the scan.
    pub async fn has_keys(&self, prefix: &str) -> Result<bool, ClientError> {
        let mut page = self.keys(prefix, None).await?;
        while page.keys.is_empty()
            && let Some(cursor) = &page.cursor
        {
            page = self.keys(prefix, Some(cursor)).await?;
        }
        Ok(!page.keys.is_empty())
    }

    /// Returns a page of the keys with this prefix.
    pub(crate) async fn keys(&self, prefix: &str, cursor: Option<&str>) -> Result<KeysPage, ClientError> {
        let cursor = cursor.map_or(String::new(), |cursor| format!("&cursor={}", encode(cursor.as_bytes())));
        let namespace = encode(self.client.namespace_name().as_bytes());
        let prefix = encode(prefix.as_bytes());
        let path = format!("/v1/kv/{namespace}?prefix={prefix}&values=false&limit={BATCH_KEYS_MAX}{cursor}");

        let page: ScanPage = self.client.call(&ApiRequest::new(Method::GET, path)).await?.parse()?;
        let keys = page.entries.into_iter().filter_map(|entry| decode_key(entry.key, entry.key_b64));
        Ok(KeysPage { keys: keys.collect(), cursor: page.cursor })
    }

    /// Learns the namespace's id at the first call, and fails at a later one if that id has changed.
    pub(crate) async fn confirm(&self) -> Result<&Description, ClientError> {
        let description = self.client.call(&self.request(Method::GET, "")).await?.parse()?;
        Ok(self.description.get_or_init(|| description))
    }

    /// Returns the presence of each of these keys.
    pub(crate) async fn presence(&self, keys: &[Bytes]) -> Result<Vec<(Bytes, Presence)>, ClientError> {
        let mut left: KeyBatch = keys.iter().map(|key| (key.clone(), None)).collect();
        let mut found = Vec::new();
        while !left.is_empty() {
            let requested = first_keys(&left, BATCH_KEYS_MAX);
            let response = self.client.call(&self.states_request(&requested, "gone=true")).await?;
            let count = header_numbers(&response, KEYS).first().copied().unwrap_or(0);
            let letters = response.headers.get(PRESENCE).map_or(&[][..], |letters| letters.as_bytes());

            for (index, key) in requested.into_keys().take(count).enumerate() {
                let presence = match letters.get(index) {
                    Some(b'p') => Presence::Present,
                    Some(b'r') => Presence::Removed,
                    Some(b'a') => Presence::Absent,
                    _ => Presence::Unknown,
                };
                left.remove(&key);
                found.push((key, presence));
            }
        }
        Ok(found)
    }

    pub(crate) fn states_request(&self, keys: &KeyBatch, query: &str) -> ApiRequest {
        let requested = keys.iter().map(|(key, deleted)| match deleted {
            Some((time_ms, version)) => {
                json!({ "key_b64": BASE64.encode(key), "deleted_ms": time_ms, "deleted_version": version })
            }
            None => json!({ "key_b64": BASE64.encode(key) }),
        });
        let body = json!({ "keys": requested.collect::<Vec<_>>() });
        self.request(Method::POST, &format!("/states?{query}")).json(&body).idempotent()
    }

    pub(crate) fn merge_request(&self, source_id: &str, states: Bytes) -> ApiRequest {
        self.request(Method::POST, &format!("?from={source_id}")).bytes(states).idempotent()
    }

    fn request(&self, method: Method, suffix: &str) -> ApiRequest {
        let path = format!("/v1/mirror/{}{suffix}", encode(self.client.namespace_name().as_bytes()));
        let request = ApiRequest::new(method, path);
        match self.description.get().and_then(|description| description.namespace_id.as_deref()) {
            Some(id) => request.header(NAMESPACE_ID, id),
            None => request,
        }
    }
}
