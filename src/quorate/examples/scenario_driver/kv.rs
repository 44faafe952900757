//! The scenario requests that only the drivers of HTTP clients execute, such as key operations, batches and
//! watches. Each is translated to a call of this client. `main.rs` has the requests that the drivers of
//! Redis clients execute too.
//!
//! The format of the requests and replies is described in `cluster-tests/python/compat/packages/README.md`.
//! Versions and counters are decimal strings, so that no JSON parser rounds them. The handle of a watch is
//! the id of the request that has opened it.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::TryStreamExt;
use quorate_client::{
    AttemptKind, AttemptReport, AttemptResult, ChangeEvent, Client, ClientError, Compare, Consistency,
    EntryValue, FetchedEntry, Operation, OperationResult, Put, PutResult, RemovalCause, Watch, WatchOptions,
};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::{Driver, Failure, Request, tags};

impl Driver {
    pub(crate) async fn execute_http(&self, request: &Request) -> Result<Value, Failure> {
        let client = &self.client_for(request);
        let result = match request.op.as_str() {
            "kv_get" if request.cancellable => {
                let found = self.until_cancelled(request, get(client, request)).await;
                found.ok_or_else(|| Failure::new("cancelled", "the read was cancelled".to_owned()))??
            }
            "kv_get" => get(client, request).await?,
            "kv_set" => {
                let put = self.fence(request).await?.iter().fold(put(request)?, Put::fenced_by);
                written(client.put(bytes(&request.key)?, put).await?)
            }
            "kv_delete" | "kv_incr" if request.lock.is_some() => self.fenced_operation(request).await?,
            "kv_delete" => json!(match number(request.if_version.as_ref())? {
                Some(version) => client.delete_if_version(bytes(&request.key)?, version).await?,
                None => client.delete(bytes(&request.key)?).await?,
            }),
            "kv_cas" => {
                let version = required(request.version.as_ref())?;
                json!(
                    client.compare_and_swap(bytes(&request.key)?, version, put(request)?).await?.map(written)
                )
            }
            "kv_incr" => {
                let (key, by) = (bytes(&request.key)?, required(request.by.as_ref())?);
                let value = match request.ttl() {
                    Some(ttl) => client.incr_with_ttl(key, by, ttl).await?,
                    None => client.incr(key, by).await?,
                };
                json!(value.to_string())
            }
            "kv_touch" => json!(client.touch(bytes(&request.key)?, request.ttl().unwrap_or_default()).await?),

            "kv_batch" => {
                results(&request.operations, client.batch(operations(&request.operations)?).await?)?
            }
            "kv_txn" => self.transaction(request).await?,
            "kv_scan" => {
                let scan = match request.page_size {
                    Some(size) => client.scan_with_page_size(&prefix(request)?, size),
                    None => client.scan(&prefix(request)?),
                };
                Value::Array(scan.map_ok(|(key, found)| entry(&key, &found)).try_collect().await?)
            }

            "watch" => {
                let options = WatchOptions::with_prefix(prefix(request)?);
                let watch = client.watch(options).await?;
                self.watches.lock().insert(request.id, Arc::new(Mutex::new(watch)));
                json!(true)
            }
            "watch_next" => {
                let watch = self.watches.lock().get(&request.handle).cloned();
                let watch = watch.ok_or_else(|| invalid("no watch has this handle"))?;
                next_events(&mut *watch.lock().await, request.count).await?
            }
            "watch_close" => json!(self.watches.lock().remove(&request.handle).is_some()),

            "cancel_lock" => {
                self.cancellation(request.handle).notify_one();
                json!(true)
            }
            "close" => {
                client.close().await;
                json!(true)
            }

            "invalidate_prefix" => client.invalidate_prefix(&prefix(request)?).await.map(|()| json!(true))?,
            "voters" => {
                let members = client.voters(request.group).await?;
                json!({ "leader": members.leader, "voters": members.voters })
            }
            "add_voter" => client.add_voter(request.group, request.node).await.map(|()| json!(true))?,
            "remove_voter" => client.remove_voter(request.group, request.node).await.map(|()| json!(true))?,

            "debug_strings" => {
                json!(format!("{0:?} {0:#?} {client:?} {client:#?} {1:?}", self.options, self.cache))
            }
            "attempts" => json!(*self.attempts.lock()),
            "resources" => json!({ "tasks": Handle::current().metrics().num_alive_tasks() }),
            other => return Err(Failure::new("other", format!("unknown op {other:?}"))),
        };

        Ok(result)
    }

    /// Executes a deletion or an increment, which this client fences by means of a transaction.
    async fn fenced_operation(&self, request: &Request) -> Result<Value, Failure> {
        let requests = std::slice::from_ref(request);
        let transaction = self.fenced(request, operations(requests)?).await?;
        let result = self.client_for(request).transaction(&transaction).await?;
        Ok(results(requests, result.results)?[0]["ok"].clone())
    }

    async fn transaction(&self, request: &Request) -> Result<Value, Failure> {
        let mut transaction =
            self.fenced(request, operations(&request.then)?).await?.otherwise(operations(&request.r#else)?);
        for compare in &request.compare {
            let key = bytes(&compare.key)?;
            transaction = transaction.when([match compare.present {
                Some(true) => Compare::present(key),
                Some(false) => Compare::absent(key),
                None => Compare::version(key, required(compare.version.as_ref())?),
            }]);
        }

        let result = self.client_for(request).transaction(&transaction).await?;
        let branch = if result.succeeded { &request.then } else { &request.r#else };
        Ok(json!({ "succeeded": result.succeeded, "results": results(branch, result.results)? }))
    }
}

async fn next_events(watch: &mut Watch, count: usize) -> Result<Value, Failure> {
    let mut events = Vec::new();
    while events.len() < count {
        events.push(match watch.try_next().await?.ok_or_else(|| invalid("the watch has ended"))? {
            ChangeEvent::Reset => json!({ "type": "reset" }),
            ChangeEvent::Flushed { .. } | ChangeEvent::Invalidated => json!({ "type": "invalidate" }),
            ChangeEvent::Put { key, version, entry, .. } => {
                let mut event =
                    json!({ "type": "put", "key": key_json(&key), "version": version.to_string() });
                if let Some(entry) = entry {
                    event["value"] = value_json(&entry.value);
                }
                event
            }
            ChangeEvent::Removed { key, version, cause } => {
                let name = match cause {
                    RemovalCause::Delete => "delete",
                    RemovalCause::Expire => "expire",
                    RemovalCause::Evict => "evict",
                    _ => "unknown",
                };
                json!({ "type": name, "key": key_json(&key), "version": version.to_string() })
            }
            other => return Err(invalid(format!("unexpected event {other:?}"))),
        });
    }
    Ok(Value::Array(events))
}

fn operations(requests: &[Request]) -> Result<Vec<Operation>, Failure> {
    let mut operations = Vec::new();
    for request in requests {
        let key = bytes(&request.key)?;
        let operation = match (request.op.trim_start_matches("kv_"), request.ttl()) {
            ("get", _) => Operation::get(key),
            ("set", _) => Operation::put(key, put(request)?),
            ("delete", _) => Operation::delete(key),
            ("incr", None) => Operation::incr(key, required(request.by.as_ref())?),
            ("incr", Some(ttl)) => Operation::incr_with_ttl(key, required(request.by.as_ref())?, ttl),
            ("touch", Some(ttl)) => Operation::touch(key, ttl),
            (other, _) => return Err(invalid(format!("invalid operation {other:?}"))),
        };
        operations
            .push(number(request.if_version.as_ref())?.into_iter().fold(operation, Operation::if_version));
    }
    Ok(operations)
}

fn results(
    requests: &[Request],
    results: Vec<Result<OperationResult, ClientError>>,
) -> Result<Value, Failure> {
    let mut replies = Vec::new();
    for (request, result) in requests.iter().zip(results) {
        let key = bytes(&request.key)?;
        replies.push(match result {
            Ok(OperationResult::Get(found)) => json!({ "ok": found.map(|found| entry(&key, &found)) }),
            Ok(OperationResult::Put(result)) => json!({ "ok": written(result) }),
            Ok(OperationResult::Delete(existed) | OperationResult::Touch(existed)) => {
                json!({ "ok": existed })
            }
            Ok(OperationResult::Incr(value)) => json!({ "ok": value.to_string() }),
            Ok(other) => return Err(invalid(format!("unexpected result {other:?}"))),
            Err(error) => Failure::from(error).reply(request),
        });
    }
    Ok(Value::Array(replies))
}

fn put(request: &Request) -> Result<Put, Failure> {
    let mut put = Put::new(match (request.value["text"].as_str(), request.value["json"].as_str()) {
        (Some(text), _) => text.into(),
        (_, Some(json)) => EntryValue::Json(RawValue::from_string(json.to_owned()).map_err(invalid)?),
        _ => bytes(&request.value)?.into(),
    });

    // Each `fold` over an `Option` applies the setting only if it is present.
    put = request.ttl().into_iter().fold(put.tags(tags(request)), Put::expires_in);
    put = number(request.if_version.as_ref())?.into_iter().fold(put, Put::if_version);
    if request.keep_ttl {
        put = put.keep_ttl();
    }
    if request.if_absent {
        put = put.if_absent();
    }
    if request.if_present {
        put = put.if_present();
    }
    Ok(put)
}

impl Request {
    pub(crate) fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }
}

/// Decodes a string or `{"b64":…}`.
fn bytes(json: &Value) -> Result<Vec<u8>, Failure> {
    match (json.as_str(), json["b64"].as_str()) {
        (Some(text), _) => Ok(text.into()),
        (_, Some(encoded)) => BASE64.decode(encoded).map_err(invalid),
        _ => Err(invalid(format!("{json} is neither a string nor bytes"))),
    }
}

/// Returns the prefix of a request. The HTTP API accepts only UTF-8 there.
fn prefix(request: &Request) -> Result<String, Failure> {
    String::from_utf8(bytes(&request.prefix)?).map_err(invalid)
}

/// Parses a number or a decimal string.
fn number<T: std::str::FromStr>(json: Option<&Value>) -> Result<Option<T>, Failure> {
    let Some(json) = json else { return Ok(None) };
    let text = json.as_str().map_or_else(|| json.to_string(), str::to_owned);
    text.parse().map(Some).map_err(|_| invalid(format!("{json} is not an integer of 64 bits")))
}

fn required<T: std::str::FromStr>(json: Option<&Value>) -> Result<T, Failure> {
    number(json)?.ok_or_else(|| invalid("a number is missing"))
}

fn invalid(message: impl ToString) -> Failure {
    ClientError::Invalid(message.to_string()).into()
}

fn key_json(key: &[u8]) -> Value {
    std::str::from_utf8(key).map_or_else(|_| json!({ "b64": BASE64.encode(key) }), Value::from)
}

fn value_json(value: &EntryValue) -> Value {
    match value {
        EntryValue::Text(text) => json!({ "text": text }),
        EntryValue::Json(json) => json!({ "json": json.get() }),
        EntryValue::Bytes(bytes) => json!({ "b64": BASE64.encode(bytes) }),
    }
}

fn entry(key: &[u8], entry: &FetchedEntry) -> Value {
    json!({
        "key": key_json(key),
        "value": value_json(&entry.value),
        "version": entry.version.to_string(),
        "expires_in_ms": entry.expires_in.map(|ttl| ttl.as_millis()),
    })
}

fn written(result: PutResult) -> Value {
    json!({ "version": result.version.to_string(), "created": result.created })
}

async fn get(client: &Client, request: &Request) -> Result<Value, Failure> {
    let consistency = match request.consistency.as_deref() {
        None | Some("linearizable") => Consistency::Linearizable,
        Some("lease") => Consistency::Lease,
        Some("local") => Consistency::Local,
        Some(_) => return Err(invalid("the consistency is unknown")),
    };

    let key = bytes(&request.key)?;
    Ok(json!(client.get_with(&key, consistency).await?.map(|found| entry(&key, &found))))
}

pub(crate) fn attempt(report: &AttemptReport) -> Value {
    let kind = match report.kind {
        AttemptKind::First => "first",
        AttemptKind::Retry => "retry",
        _ => "hedge",
    };
    let result = match report.result {
        AttemptResult::Status(status) => json!(status),
        AttemptResult::Cancelled => json!("cancelled"),
        _ => json!("failed"),
    };
    json!({ "kind": kind, "result": result, "duration_ms": report.duration.as_secs_f64() * 1e3 })
}
