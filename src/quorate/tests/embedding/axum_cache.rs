//! An axum application that keeps unsent drafts in an embedded node.

use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use quorate_embed::Builder;
use quorate_embed::client::{Client, ClientError, Put};
use tokio::net::TcpListener;

const DRAFT_TTL: Duration = Duration::from_secs(30 * 60);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:3000").await?;
    let interrupted = async { drop(tokio::signal::ctrl_c().await) };
    serve("drafts-data".as_ref(), listener, interrupted).await
}

pub(crate) async fn serve(
    data_dir: &std::path::Path,
    listener: TcpListener,
    stop: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    let node = Builder::new(data_dir, 256 << 20).start().await?;
    node.ready().await?;

    let app = Router::new().route("/drafts/{id}", get(load).put(store)).with_state(node.client());
    tokio::select! {
        served = axum::serve(listener, app).with_graceful_shutdown(stop) => served?,
        // A fatal error, such as a failed disk, stops only the node. This application then ends too.
        stopped = node.stopped() => stopped?,
    }

    Ok(node.shutdown().await?)
}

async fn load(State(cache): State<Client>, Path(id): Path<String>) -> Result<Vec<u8>, StatusCode> {
    let entry = cache.get(id).await.map_err(status_of)?;
    entry.map(|entry| entry.value.bytes().to_vec()).ok_or(StatusCode::NOT_FOUND)
}

async fn store(State(cache): State<Client>, Path(id): Path<String>, body: Bytes) -> StatusCode {
    let draft = Put::new(body).expires_in(DRAFT_TTL);
    cache.put(id, draft).await.map_or_else(status_of, |_| StatusCode::NO_CONTENT)
}

fn status_of(error: ClientError) -> StatusCode {
    if error.is_unavailable() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::BAD_REQUEST }
}
