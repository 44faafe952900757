//! The scenario requests that acquire, read and use locks. The handle of a lock is the id of its request.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::{ClientError, LockError, LockOptions, Operation, OwnedLock, Transaction};
use serde_json::{Value, json};
use tokio::sync::{Notify, RwLock};

use crate::{Driver, Failure, Request};

impl Driver {
    pub(crate) async fn lock(&self, request: &Request) -> Result<Value, Failure> {
        let client = self.client_for(request);
        let client = client.namespace(request.namespace.as_deref().unwrap_or(client.namespace_name()));
        let wait = Duration::from_millis(request.wait_ms.unwrap_or(10_000));
        let options = LockOptions::new(request.ttl().unwrap_or(Duration::from_secs(30)), wait);
        let options = request.label.iter().fold(options, LockOptions::label);

        let guard = match self.until_cancelled(request, client.lock_with(&request.name, &options)).await {
            None | Some(Err(LockError::Client(ClientError::Closed(_)))) => {
                return Err(Failure::new("cancelled", "the wait was cancelled".to_owned()));
            }
            Some(result) => result?,
        };
        let fence = guard.fence();
        self.locks.lock().insert(request.id, Arc::new(RwLock::new(Some(guard))));
        Ok(json!(fence))
    }

    /// Runs the work of a request, or drops it and returns `None` after `cancel_lock`.
    pub(crate) async fn until_cancelled<T>(
        &self,
        request: &Request,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let cancellation = self.cancellation(request.id);
        let result = tokio::select! {
            result = work => Some(result),
            () = cancellation.notified() => None,
        };
        self.cancellations.lock().remove(&request.id);
        result
    }

    /// Returns the signal that cancels a read, or the wait of a lock request.
    pub(crate) fn cancellation(&self, handle: u64) -> Arc<Notify> {
        self.cancellations.lock().entry(handle).or_default().clone()
    }

    pub(crate) async fn lock_holder(&self, request: &Request) -> Result<Value, Failure> {
        let holder = self.client_for(request).lock_holder(&request.name).await?;
        Ok(json!(holder.map(|holder| json!({
            "label": holder.label,
            "owner": holder.owner,
            "fence": holder.fence,
            "expires_in_ms": holder.expires_in.as_millis(),
        }))))
    }

    /// Returns the lock that fences a write, if the request names one.
    pub(crate) async fn fence(&self, request: &Request) -> Result<Option<OwnedLock>, Failure> {
        let Some(handle) = request.lock else { return Ok(None) };
        let guard = self.locks.lock().get(&handle).cloned().unwrap_or_default();
        let lock = guard.read().await.as_ref().map(|guard| guard.owned_lock().clone());
        lock.map(Some).ok_or_else(|| Failure::new("other", format!("no lock has the handle {handle}")))
    }

    /// Returns a transaction with these operations and the request's fence.
    pub(crate) async fn fenced(
        &self,
        request: &Request,
        then: Vec<Operation>,
    ) -> Result<Transaction, Failure> {
        Ok(self.fence(request).await?.iter().fold(Transaction::new().then(then), Transaction::fenced_by))
    }
}
