//! An append pipeline: runs calls concurrently, but starts them in order.

use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, poll};
use tokio::task::unconstrained;

/// The calls in flight. Each one runs up to its first await point before the next one starts; they may finish
/// in any order.
pub(crate) struct Pipeline<T> {
    in_flight: FuturesUnordered<BoxFuture<'static, T>>,
}

impl<T: Send + 'static> Pipeline<T> {
    pub(crate) fn new() -> Self {
        Self { in_flight: FuturesUnordered::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Starts a call. tokio's cooperative scheduling can make a long-running task yield at any await point,
    /// which would let later calls overtake this one, so the call is `unconstrained`.
    pub(crate) async fn start(&mut self, call: impl Future<Output = T> + Send + 'static) {
        let mut call = unconstrained(call).boxed();
        match poll!(&mut call) {
            Poll::Ready(result) => self.in_flight.push(std::future::ready(result).boxed()),
            Poll::Pending => self.in_flight.push(call),
        }
    }

    pub(crate) async fn next(&mut self) -> Option<T> {
        self.in_flight.next().await
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// Enough for tokio to interrupt the task many times.
    const CALLS: u32 = 10_000;

    #[tokio::test]
    async fn calls_start_in_order_despite_task_yields() {
        let (started, mut order) = mpsc::channel(CALLS as usize);
        let mut pipeline = Pipeline::new();
        let mut ends = Vec::new();
        for call in 0..CALLS {
            let (end, ended) = oneshot::channel::<()>();
            ends.push(end);
            let started = started.clone();
            pipeline
                .start(async move {
                    started.send(call).await.unwrap();
                    ended.await.ok();
                    call
                })
                .await;
        }
        drop(ends);
        let mut finished = 0;
        while pipeline.next().await.is_some() {
            finished += 1;
        }
        drop(started);
        let mut seen = Vec::new();
        while let Some(call) = order.recv().await {
            seen.push(call);
        }
        assert_eq!(finished, CALLS);
        assert!(seen.is_sorted(), "calls overtook each other");
    }
}
