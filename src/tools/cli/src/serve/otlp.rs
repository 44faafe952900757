//! Exports request spans to an OpenTelemetry collector, over HTTP with protobuf (OTLP).
//!
//! Spans are sent in batches in the background. If too many are queued, the SDK drops new ones. The SDK takes
//! its limits and its sampler from the environment (`OTEL_BSP_…`, `OTEL_TRACES_SAMPLER`). The export does not
//! use TLS, so the collector should be on this machine or in a trusted network.

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_http::{HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use quorate_cli_io::error::Failure;
use quorate_primitives::blocking;
use quorate_telemetry::trace::TARGET;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::{LevelFilter, Targets};

use super::logging::Sink;
use crate::limits::{OTLP_RESPONSE_BYTES_MAX, OTLP_TIMEOUT};

const PATH: &str = "/v1/traces";

/// Sends spans to a collector until it is stopped.
#[derive(Debug)]
pub(super) struct Exporter(SdkTracerProvider);

pub(super) fn start(endpoint: &str, node: u64, runtime: &Handle) -> Result<(Exporter, Sink), Failure> {
    let collector =
        Collector { http: Client::builder(TokioExecutor::new()).build_http(), runtime: runtime.clone() };
    let exporter = SpanExporter::builder()
        .with_http()
        .with_http_client(collector)
        .with_endpoint(format!("{}{PATH}", endpoint.trim_end_matches('/')))
        .with_timeout(OTLP_TIMEOUT)
        .build()
        .map_err(|error| Failure::usage("Invalid --otlp-endpoint", error.to_string()))?;
    let instance = KeyValue::new("service.instance.id", node.to_string());
    let resource = Resource::builder().with_service_name("quorate").with_attribute(instance).build();
    let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("quorate"));
    let requests = Targets::new().with_target(TARGET, LevelFilter::DEBUG);
    Ok((Exporter(provider), layer.with_filter(requests).boxed()))
}

impl Exporter {
    /// Stops the exporter. Spans that cannot be sent within `OTLP_TIMEOUT` are lost.
    pub(super) async fn stop(self) {
        let stop = move || self.0.shutdown_with_timeout(OTLP_TIMEOUT);
        match timeout(OTLP_TIMEOUT, blocking::run(stop)).await {
            Ok(Ok(Ok(()))) => {}
            ended => tracing::warn!(?ended, "the last spans were not sent"),
        }
    }
}

/// The HTTP client for the collector.
#[derive(Debug)]
struct Collector {
    http: Client<HttpConnector, Full<Bytes>>,
    /// The runtime that sends the requests. The SDK calls from its own thread, which cannot wait for a
    /// socket.
    runtime: Handle,
}

#[async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let http = self.http.clone();
        let request = request.map(Full::new);
        let response = async move { timeout(OTLP_TIMEOUT, send_request(http, request)).await? };
        self.runtime.spawn(response).await?
    }
}

async fn send_request(
    http: Client<HttpConnector, Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, HttpError> {
    let (parts, body) = http.request(request).await?.into_parts();
    let body = Limited::new(body, OTLP_RESPONSE_BYTES_MAX).collect().await?.to_bytes();
    Ok(Response::from_parts(parts, body))
}
