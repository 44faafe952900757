//! `/metrics`: the metrics of the node and of the HTTP layer, in Prometheus's text format.

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use quorate_api::error::ErrorKind;
use quorate_telemetry::metrics::TEXT_FORMAT;

use crate::AppState;
use crate::route::{HttpRoute, RouteAccess, Schema};

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/metrics", RouteAccess::Metrics, show)
            .named("metrics", "Metrics in the Prometheus text format")
            .response(200, "The metrics", &[], &[("text/plain", Schema::Text)])
            .errors(&[ErrorKind::NotReady]),
    ]
}

async fn show(State(app): State<AppState>) -> impl IntoResponse {
    let mut text = app.node.metrics();
    text.push_str(&app.metrics.text());
    ([(header::CONTENT_TYPE, TEXT_FORMAT)], text)
}
