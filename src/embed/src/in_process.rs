//! The transport of an embedded node's client. It passes HTTP requests to the node's routes in memory.
//!
//! Each request is a task on the node's runtime, as it is for a connection. A request may start work that
//! others share, such as a read round, so it must not depend on the caller's runtime, which may end. The task
//! also produces a streamed body, so the application holds nothing that a shutdown would wait for.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Frame};
use hyper::{Request, Response};
use quorate_client::{PeerClient, PeerError, ResponseBody};
use quorate_http::ServedRoutes;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::consume_budget;

use crate::lifecycle::{Running, StopOnDrop};

/// The name of the client's only endpoint, which appears in its errors.
pub(crate) const ENDPOINT: &str = "http://embedded";
const STOPPED: &str = "the node stopped before the request had finished";

/// The transport to one node, which it keeps running.
pub(crate) struct InProcess(pub(crate) Arc<StopOnDrop>);

impl fmt::Debug for InProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InProcess")
    }
}

impl PeerClient for InProcess {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>> {
        Box::pin(async move {
            // A stopped node refuses at once, and a loop of such calls must still let other tasks run.
            consume_budget().await;
            let Running { routes, runtime, mut stopped } = self.0.running().map_err(PeerError::Closed)?;

            let (sender, response) = oneshot::channel();
            runtime.spawn(async move {
                tokio::select! {
                    biased;
                    () = serve(&routes, request, sender) => {}
                    _ = stopped.changed() => {}
                }
            });
            response.await.map_err(|_| PeerError::NoResponse(STOPPED.to_owned()))
        })
    }

    fn is_in_process(&self) -> bool {
        true
    }
}

/// Serves one request. As when a connection closes, it is cancelled as soon as the caller drops its end.
async fn serve(
    routes: &ServedRoutes,
    request: Request<Bytes>,
    mut sender: oneshot::Sender<Response<ResponseBody>>,
) {
    let response = tokio::select! {
        biased;
        () = sender.closed() => return,
        response = routes.handle_embedded(request) => response,
    };
    let (head, body) = response.into_parts();
    let mut body = body.map_err(io::Error::other).boxed_unsync();

    // A body of a known size is already in memory.
    if body.size_hint().exact().is_some() {
        let _ = sender.send(Response::from_parts(head, body));
        return;
    }

    let (frames, receiver) = mpsc::channel(1);
    let _ = sender.send(Response::from_parts(head, received_body(receiver)));
    loop {
        let frame = tokio::select! {
            biased;
            () = frames.closed() => return,
            frame = body.frame() => frame,
        };
        let is_last = frame.is_none();
        if frames.send(frame).await.is_err() || is_last {
            return;
        }
    }
}

/// Returns the body whose frames arrive in a channel, followed by `None`. If the channel closes before that,
/// the body ends with an error, so that a truncated backup or scan does not look complete.
fn received_body(frames: mpsc::Receiver<Option<io::Result<Frame<Bytes>>>>) -> ResponseBody {
    let frames = stream::unfold(Some(frames), |frames| async {
        let mut frames = frames?;
        match frames.recv().await {
            Some(frame) => Some((frame?, Some(frames))),
            None => Some((Err(io::Error::other(STOPPED)), None)),
        }
    });
    StreamBody::new(stream::StreamExt::fuse(frames)).boxed_unsync()
}
