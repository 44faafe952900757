//! Connects the spans of requests to OpenTelemetry traces. A request continues the trace that its client
//! began. If this node forwards the request, the other node continues the trace from here.

use std::collections::BTreeMap;

use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator as _};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// The name of the only field of W3C Trace Context that is passed on.
const TRACEPARENT: &str = "traceparent";

/// The fields that the propagator reads and writes.
#[derive(Default)]
struct SpanFields(BTreeMap<String, String>);

impl Extractor for SpanFields {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).collect()
    }
}

impl Injector for SpanFields {
    fn set(&mut self, key: &str, value: String) {
        self.0.insert(key.to_owned(), value);
    }
}

/// Makes a new span part of the trace that `traceparent` names.
pub(super) fn adopt(span: &Span, traceparent: &str) {
    let fields = SpanFields(BTreeMap::from([(TRACEPARENT.to_owned(), traceparent.to_owned())]));
    // Setting the parent fails only for a span that is not exported, which belongs to no trace.
    let _ = span.set_parent(TraceContextPropagator::new().extract(&fields));
}

/// Returns the `traceparent` that names this span to another node, or `None` if the span is not exported.
pub(super) fn traceparent_of(span: &Span) -> Option<String> {
    let mut fields = SpanFields::default();
    TraceContextPropagator::new().inject_context(&span.context(), &mut fields);
    fields.0.remove(TRACEPARENT)
}
