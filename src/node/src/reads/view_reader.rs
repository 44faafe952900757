//! Reads a [frozen view](crate::storage::FrozenViews) on this node or another, through the `FROZEN_VIEW`
//! RPC. A frozen view is a copy-on-write clone of a large value or a whole group, which is read piece by
//! piece. This file has both the sending and the serving side of the RPC.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::wire;
use quorate_primitives::NodeId;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_transport::peer::{Lane, Service};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::fetch::FetchStart;
use crate::limits::FROZEN_VIEW_PIECE_TIMEOUT;
use crate::routing::Router;
use crate::routing::{Attempt, attempt_of};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};
use crate::storage::Storage;

/// What to do with a view. In a request, the id of the view precedes this.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ViewRequest {
    /// Creates the view, under the request's id, of a collection at the leader of its group.
    Fetch(FetchStart),
    /// Returns the piece at an encoded cursor, whose format the creator of the view defines.
    Piece(Vec<u8>),
    /// Removes the view.
    Release,
}

/// The reader of a view. Dropping it releases the view.
pub struct ViewReader {
    storage: Arc<Storage>,
    /// The node that has the view.
    pub(crate) node: NodeId,
    /// The id of the view at that node.
    pub(crate) id: u64,
    /// Whether the pieces travel on the bulk lane, a separate connection for large transfers, where they
    /// delay no ordinary request.
    pub is_bulk: bool,
}

impl Drop for ViewReader {
    fn drop(&mut self) {
        if self.node == self.storage.id {
            self.storage.views.remove(self.id);
        } else if let Ok(runtime) = Handle::try_current() {
            let transport = self.storage.transport.clone();
            let node = self.node;
            let body = wire::encode(|out| put_value(out, &(self.id, ViewRequest::Release)));
            runtime.spawn(async move {
                // If the message is lost, the view expires.
                let _ = transport
                    .call(node, Lane::Control, rpc::FROZEN_VIEW, body, FROZEN_VIEW_PIECE_TIMEOUT)
                    .await;
            });
        }
    }
}

/// Opens and reads frozen views, at this node and at others.
pub struct Views {
    pub(crate) router: Arc<Router>,
}

impl Views {
    /// Returns the reader of a view. The caller may create the view afterwards, because it chooses the id.
    pub fn view_reader(&self, node: NodeId, id: u64) -> ViewReader {
        ViewReader { storage: self.router.storage.clone(), node, id, is_bulk: false }
    }

    /// Returns the piece of a view at a cursor.
    ///
    /// # Errors
    /// If the view was dropped, or its node is unreachable.
    pub async fn read_view(&self, reader: &ViewReader, cursor: &impl Serialize) -> Result<Bytes> {
        let mut encoded = Vec::new();
        put_value(&mut encoded, cursor);
        match self.call_view(reader, ViewRequest::Piece(encoded)).await {
            Attempt::Finished(result) => result,
            _ => {
                let detail = format!("node {} stopped sending a large value; try again", reader.node);
                Err(Error::of_read(ErrorKind::NoLeader, detail))
            }
        }
    }

    /// Sends a request to the node of a view.
    pub(crate) async fn call_view(&self, reader: &ViewReader, request: ViewRequest) -> Attempt<Bytes> {
        if reader.node == self.router.id {
            return attempt_of(self.serve_view(reader.id, request).await);
        }
        let body = wire::encode(|out| put_value(out, &(reader.id, request)));
        self.call_remote_view(reader, rpc::FROZEN_VIEW, body).await
    }

    /// Sends an encoded request to the node of a view, which must not be this node.
    pub(crate) async fn call_remote_view(
        &self,
        reader: &ViewReader,
        service: Service,
        body: Bytes,
    ) -> Attempt<Bytes> {
        let response = if reader.is_bulk {
            self.router
                .storage
                .transport
                .call(reader.node, Lane::Bulk, service, body, FROZEN_VIEW_PIECE_TIMEOUT)
                .await
        } else {
            self.router.call_unless_failed(reader.node, service, body, FROZEN_VIEW_PIECE_TIMEOUT).await
        };
        match response.map(|response| rpc::forwarded(response, Decoder::bytes)) {
            Ok(Ok(response)) => attempt_of(response),
            Ok(Err(error)) => Attempt::Unavailable(error.to_string()),
            Err(error) => Attempt::Unavailable(error.to_string()),
        }
    }

    /// Returns the response to a peer's `FROZEN_VIEW` request.
    pub(crate) async fn serve_peer_view(&self, id: u64, request: ViewRequest) -> Bytes {
        rpc::put_forwarded(&self.serve_view(id, request).await, |out, bytes| put_bytes(out, bytes))
    }

    async fn serve_view(&self, id: u64, request: ViewRequest) -> Forwarded<Bytes> {
        match request {
            ViewRequest::Fetch(start) => self.start_fetch(id, start).await,
            ViewRequest::Piece(cursor) => {
                self.router.storage.views.piece(id, cursor.into()).await.map_err(Declined::Error)
            }
            ViewRequest::Release => {
                self.router.storage.views.remove(id);
                Ok(Bytes::new())
            }
        }
    }
}

/// Returns the error for a cursor or a piece that does not decode.
pub fn malformed_piece(error: DecodeError) -> Error {
    Error::of_read(
        ErrorKind::Internal,
        format!("internal error: a piece of a large value is malformed: {error}"),
    )
}
