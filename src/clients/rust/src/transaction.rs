//! Transactions: comparisons and two branches of operations, which are executed atomically.

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::call::Expect;
use crate::locks::Fence;
use crate::operation::{KeyFields, OperationBody, bodies, check_count};
use crate::{ApiRequest, Client, ClientError, Operation, OperationResult, OwnedLock, to_json};

/// A condition of a [`Transaction`].
#[derive(Debug, Clone)]
pub struct Compare {
    key: Vec<u8>,
    test: Test,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Test {
    Version(u64),
    Present(bool),
}

impl Compare {
    /// The key has this version.
    pub fn version(key: impl AsRef<[u8]>, version: u64) -> Self {
        Self { key: key.as_ref().to_owned(), test: Test::Version(version) }
    }

    /// The key exists.
    pub fn present(key: impl AsRef<[u8]>) -> Self {
        Self { key: key.as_ref().to_owned(), test: Test::Present(true) }
    }

    /// The key is missing.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self { key: key.as_ref().to_owned(), test: Test::Present(false) }
    }
}

/// Operations on any keys that are executed atomically, even if the keys are in different groups.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
/// use quorate_client::{Compare, Operation, Transaction};
///
/// let claim = Transaction::new()
///     .when([Compare::absent("owner")])
///     .then([Operation::put("owner", "ann"), Operation::incr("claims", 1)])
///     .otherwise([Operation::get("owner")]);
/// let is_owner = client.transaction(&claim).await?.succeeded;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Transaction {
    compare: Vec<Compare>,
    then: Vec<Operation>,
    otherwise: Vec<Operation>,
    fence: Option<Fence>,
}

impl Transaction {
    /// Creates a transaction without conditions or operations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds conditions.
    pub fn when(mut self, conditions: impl IntoIterator<Item = Compare>) -> Self {
        self.compare.extend(conditions);
        self
    }

    /// Adds operations that are executed if every condition is true.
    pub fn then(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.then.extend(operations);
        self
    }

    /// Adds operations that are executed if any condition is false.
    pub fn otherwise(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.otherwise.extend(operations);
        self
    }

    /// Executes the transaction only if the caller still owns this lock.
    pub fn fenced_by(self, lock: &OwnedLock) -> Self {
        Self { fence: Some(Fence::of(lock)), ..self }
    }

    fn request(&self, namespace: &str) -> Result<ApiRequest, ClientError> {
        let mut compare = Vec::new();
        for Compare { key, test } in &self.compare {
            compare.push(CompareBody { key: KeyFields::new(namespace, key), test: *test });
        }
        let (then, r#else) = (bodies(&self.then, namespace)?, bodies(&self.otherwise, namespace)?);
        let body = to_json(&TransactionBody { compare, then, r#else })?;

        let operations = || self.then.iter().chain(&self.otherwise);
        let compared_keys = self.compare.iter().map(|compare| &compare.key);
        let mut request = ApiRequest::new(Method::POST, "/v1/txn").json(&body);
        request.routing_key =
            compared_keys.chain(operations().map(|operation| &operation.key)).next().cloned();
        request.is_write = operations().any(Operation::is_write);
        if let Some(fence) = &self.fence {
            request = fence.add_to(request, namespace);
        }
        Ok(request.at_most_once())
    }
}

/// The result of a [`Transaction`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionResult {
    /// Whether every condition was true.
    pub succeeded: bool,
    /// The results of the branch that was executed, in its order.
    pub results: Vec<Result<OperationResult, ClientError>>,
}

#[derive(Serialize)]
struct CompareBody<'a> {
    #[serde(flatten)]
    key: KeyFields<'a>,
    #[serde(flatten)]
    test: Test,
}

#[derive(Serialize)]
struct TransactionBody<'a> {
    compare: Vec<CompareBody<'a>>,
    then: Vec<OperationBody<'a>>,
    r#else: Vec<OperationBody<'a>>,
}

#[derive(Deserialize)]
struct TransactionResponse {
    succeeded: bool,
    results: Vec<Box<RawValue>>,
}

impl TransactionResponse {
    fn parse(&self, transaction: &Transaction, endpoint: &str) -> serde_json::Result<TransactionResult> {
        let branch = if self.succeeded { &transaction.then } else { &transaction.otherwise };
        check_count(branch, &self.results)?;

        let mut results = Vec::new();
        for (operation, json) in branch.iter().zip(&self.results) {
            results
                .push(operation.parse_result(json, endpoint)?.or_else(|error| operation.accept_miss(error)));
        }
        Ok(TransactionResult { succeeded: self.succeeded, results })
    }
}

impl Client {
    /// Executes a transaction, at most once.
    ///
    /// # Errors
    /// As for [`Self::put`]. A false condition is not an error.
    pub async fn transaction(&self, transaction: &Transaction) -> Result<TransactionResult, ClientError> {
        let request = transaction.request(&self.namespace)?;
        let mut call = self.begin(&request, Expect::Body).await?;
        loop {
            let (body, response) = call.next_json::<TransactionResponse>().await?;
            match body.parse(transaction, &response.endpoint) {
                Ok(result) => return Ok(result),
                Err(error) => call.retry_lost(format!("invalid response: {error}")),
            }
        }
    }
}
