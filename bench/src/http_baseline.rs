//! A bare axum server that returns a constant response for every key. It is the HTTP baseline against which
//! Quorate's own overhead is measured.

use std::net::SocketAddr;

use anyhow::Context;
use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::ListenerExt as _;
use clap::Args;
use tokio::net::TcpListener;

/// The same length as Quorate's response for a 100-byte value.
const BODY: &str = concat!(
    r#"{"key":"0123456789abcdef","value":"0123456789012345678901234567890123456789012345678901234567890123456789"#,
    r#"012345678901234567890123456789","version":123456,"ttl_ms":null,"created_ms":1700000000000,"#,
    r#""modified_ms":1700000000000,"group":1,"consistency":"lease"}"#,
);

/// Arguments of the `constant` command.
#[derive(Debug, Args)]
pub(crate) struct ConstantArguments {
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:18070")]
    listen: SocketAddr,
}

/// Serves until it is killed, on one thread as Quorate does on a machine with two cores.
pub(crate) fn run(arguments: &ConstantArguments) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let listening = TcpListener::bind(arguments.listen).await;
        let listener = listening.with_context(|| format!("listen on {}", arguments.listen))?;
        let routes = Router::new().route("/v1/kv/{namespace}/{key}", get(respond).put(respond));
        // Set `TCP_NODELAY` like the other measured servers; otherwise pipelined responses wait for delayed
        // ACKs.
        let listener = listener.tap_io(|stream| {
            // A failure only makes this connection slower.
            let _ = stream.set_nodelay(true);
        });
        Ok(axum::serve(listener, routes).await?)
    })
}

async fn respond() -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json")], BODY)
}
