//! The operations of batches and transactions, and their results.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::base64::{BASE64, Engine as _};
use crate::entry::{PutBody, ReceivedEntry};
use crate::keys::{Counter, Deleted};
use crate::{ClientError, FetchedEntry, ProblemDetails, ProblemType, Put, PutResult, millis};

/// One operation of a [batch](crate::Client::batch) or a [`Transaction`](crate::Transaction). Each does the
/// same as the method of [`Client`](crate::Client) that has its name.
#[derive(Debug, Clone)]
pub struct Operation {
    pub(crate) key: Vec<u8>,
    action: Action,
    if_version: Option<u64>,
}

#[derive(Debug, Clone)]
enum Action {
    Get,
    Put(Put),
    Delete,
    Incr { by: i64, ttl: Option<Duration> },
    Touch(Duration),
}

/// The result of a successful [`Operation`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum OperationResult {
    /// The entry that was read, or `None` if the key is missing.
    Get(Option<FetchedEntry>),
    /// The key was set.
    Put(PutResult),
    /// Whether the deleted key existed.
    Delete(bool),
    /// The counter's new value.
    Incr(i64),
    /// Whether the touched key existed.
    Touch(bool),
}

/// The JSON fields that name a key.
#[derive(Serialize)]
pub(crate) struct KeyFields<'a> {
    ns: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
}

impl<'a> KeyFields<'a> {
    pub(crate) fn new(ns: &'a str, bytes: &'a [u8]) -> Self {
        let key = std::str::from_utf8(bytes).ok();
        Self { ns, key, key_b64: key.is_none().then(|| BASE64.encode(bytes)) }
    }
}

/// The JSON form of an operation.
#[derive(Serialize)]
pub(crate) struct OperationBody<'a> {
    op: &'static str,
    #[serde(flatten)]
    key: KeyFields<'a>,
    #[serde(flatten)]
    put: Option<PutBody<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<i64>,
    /// The value from which an increment of a missing key starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    init: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_version: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    if_absent: bool,
}

/// The fields that a result of an operation can have whether it is a success or a problem.
#[derive(Deserialize)]
pub(crate) struct ResultStatus {
    status: u16,
    /// Whether the cluster has recorded this result under the idempotency key, so that every retry gets it.
    pub(crate) stored: Option<bool>,
}

impl Operation {
    /// Reads a key.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::new(key.as_ref(), Action::Get)
    }

    /// Sets a key. [`Put::if_present`] and [`Put::fenced_by`] are refused here; a transaction has
    /// [`Compare::present`](crate::Compare::present) and its own [fence](crate::Transaction::fenced_by).
    pub fn put(key: impl AsRef<[u8]>, put: impl Into<Put>) -> Self {
        let put = put.into();
        Self { if_version: put.if_version, ..Self::new(key.as_ref(), Action::Put(put)) }
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::new(key.as_ref(), Action::Delete)
    }

    /// Increments a counter, which starts from 0.
    pub fn incr(key: impl AsRef<[u8]>, by: i64) -> Self {
        Self::new(key.as_ref(), Action::Incr { by, ttl: None })
    }

    /// Increments a counter, and gives it this TTL if the operation creates it.
    pub fn incr_with_ttl(key: impl AsRef<[u8]>, by: i64, ttl: Duration) -> Self {
        Self::new(key.as_ref(), Action::Incr { by, ttl: Some(ttl) })
    }

    /// Gives a key a new TTL.
    pub fn touch(key: impl AsRef<[u8]>, ttl: Duration) -> Self {
        Self::new(key.as_ref(), Action::Touch(ttl))
    }

    /// Executes a write only if the key has this version. Otherwise only this operation fails, even in a
    /// transaction.
    pub fn if_version(self, version: u64) -> Self {
        Self { if_version: Some(version), ..self }
    }

    fn new(key: &[u8], action: Action) -> Self {
        Self { key: key.to_owned(), action, if_version: None }
    }

    pub(crate) fn is_write(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    pub(crate) fn body<'a>(&'a self, namespace: &'a str) -> Result<OperationBody<'a>, ClientError> {
        let get = OperationBody {
            op: "get",
            key: KeyFields::new(namespace, &self.key),
            put: None,
            by: None,
            init: None,
            ttl_ms: None,
            if_version: self.if_version,
            if_absent: false,
        };

        Ok(match &self.action {
            Action::Get => get,
            Action::Put(put) if put.if_present || put.fence.is_some() => {
                return Err(ClientError::Invalid(
                    "an operation supports neither `if_present` nor `fenced_by`; use a transaction with \
                     `Compare::present` or `Transaction::fenced_by`"
                        .into(),
                ));
            }
            Action::Put(put) => {
                OperationBody { op: "set", put: Some(put.fields()), if_absent: put.if_absent, ..get }
            }
            Action::Delete => OperationBody { op: "delete", ..get },
            Action::Incr { by, ttl } => {
                OperationBody { op: "incr", by: Some(*by), init: Some(0), ttl_ms: ttl.map(millis), ..get }
            }
            Action::Touch(ttl) => OperationBody { op: "touch", ttl_ms: Some(millis(*ttl)), ..get },
        })
    }

    /// Parses this operation's part of a response from `endpoint`. The outer error means that it is
    /// malformed.
    pub(crate) fn parse_result(
        &self,
        json: &RawValue,
        endpoint: &str,
    ) -> serde_json::Result<Result<OperationResult, ClientError>> {
        let json = json.get();
        let ResultStatus { status, .. } = serde_json::from_str(json)?;
        if status >= 300 {
            let mut problem = ProblemDetails { endpoint: endpoint.to_owned(), ..serde_json::from_str(json)? };
            problem.outcome = self.is_write().then(|| problem.attempt_outcome());
            return Ok(Err(ClientError::Rejected(Box::new(problem))));
        }

        Ok(match self.action {
            Action::Get => {
                let entry = serde_json::from_str::<ReceivedEntry>(json)?.entry();
                entry.map(|entry| OperationResult::Get(Some(entry)))
            }
            Action::Put(_) => Ok(OperationResult::Put(serde_json::from_str(json)?)),
            Action::Delete => Ok(OperationResult::Delete(serde_json::from_str::<Deleted>(json)?.deleted)),
            Action::Incr { .. } => Ok(OperationResult::Incr(serde_json::from_str::<Counter>(json)?.value)),
            Action::Touch(_) => Ok(OperationResult::Touch(true)),
        })
    }

    /// Converts a miss into a result, for the operations whose result can express it.
    pub(crate) fn accept_miss(&self, error: ClientError) -> Result<OperationResult, ClientError> {
        match self.action {
            Action::Get if error.is_definitely(ProblemType::Miss) => Ok(OperationResult::Get(None)),
            Action::Touch(_) if error.is_definitely(ProblemType::Miss) => Ok(OperationResult::Touch(false)),
            _ => Err(error),
        }
    }
}

pub(crate) fn bodies<'a>(
    operations: &'a [Operation],
    namespace: &'a str,
) -> Result<Vec<OperationBody<'a>>, ClientError> {
    operations.iter().map(|operation| operation.body(namespace)).collect()
}

/// Checks that a response has one result for each operation.
pub(crate) fn check_count(operations: &[Operation], results: &[Box<RawValue>]) -> serde_json::Result<()> {
    if operations.len() == results.len() {
        return Ok(());
    }
    Err(serde::de::Error::custom(format!("{} results for {} operations", results.len(), operations.len())))
}
