//! An axum application that keeps unsent drafts in an embedded node.

use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use quorate_embed::{Builder, Error, ErrorKind, Node, Ttl};
use tokio::net::TcpListener;

const DRAFT_TTL: Ttl = Ttl::After(Duration::from_secs(30 * 60));

fn main() -> anyhow::Result<()> {
    // This has an effect only while the process has one thread, so it comes before the runtime.
    quorate_embed::clear_search_path();

    tokio::runtime::Runtime::new()?.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:3000").await?;
        let interrupted = async { drop(tokio::signal::ctrl_c().await) };
        serve("drafts-data".as_ref(), listener, interrupted).await
    })
}

pub(crate) async fn serve(
    data_dir: &std::path::Path,
    listener: TcpListener,
    stop: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    let cache = Builder::new(data_dir, 256 << 20).start().await?;
    cache.ready().await?;

    let app = Router::new().route("/drafts/{id}", get(load).put(store)).with_state(cache.clone());
    tokio::select! {
        served = axum::serve(listener, app).with_graceful_shutdown(stop) => served?,
        // A fatal error, such as a failed disk, stops only the node. This application then ends too.
        stopped = cache.stopped() => stopped?,
    }

    Ok(cache.shutdown().await?)
}

async fn load(State(cache): State<Node>, Path(id): Path<String>) -> Result<Bytes, StatusCode> {
    let entry = cache.get(id).await.map_err(status_of)?;
    entry.map(|entry| entry.value).ok_or(StatusCode::NOT_FOUND)
}

async fn store(State(cache): State<Node>, Path(id): Path<String>, body: Bytes) -> StatusCode {
    cache.set(id, body, DRAFT_TTL).await.map_or_else(status_of, |_| StatusCode::NO_CONTENT)
}

fn status_of(error: Error) -> StatusCode {
    match error.kind {
        ErrorKind::BadKey | ErrorKind::TooLarge => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}
