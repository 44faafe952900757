//! The routes that the audit log covers, and the line of a request that is in flight.
//!
//! The action of a line is the route's operation id, and its object is the parameters in the path. A handler
//! adds the names from the body through [`RequestAudit`]. The Redis server logs the commands of `/v1/redis`.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind};
use quorate_auth::Caller;
use quorate_auth::audit::{AuditObject, AuditOutcome, AuditSource};
use quorate_cluster::ClusterNode;
use quorate_primitives::outcome::Outcome;

use crate::handlers::routes;
use crate::problem::ApiError;
use crate::route::{HttpRoute, Input};
use crate::{AppState, key_path};

/// Which requests of an audited route are logged, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coverage {
    Each,
    /// Each request is logged, but a successful response only begins a stream.
    Stream,
    /// The requests are the chunks of a bulk transfer.
    Chunks,
    /// A request is logged only if the handler selects it, because that depends on the body.
    Selected,
}

/// The operation ids of the audited routes. A test requires every other route to be listed as not audited.
const AUDITED: &[(&str, Coverage)] = &[
    ("addGroups", Coverage::Each),
    ("addLearner", Coverage::Each),
    ("addNode", Coverage::Each),
    ("addVoter", Coverage::Each),
    ("backUp", Coverage::Stream),
    ("cancelOperation", Coverage::Each),
    ("changeLog", Coverage::Each),
    ("changeSettings", Coverage::Each),
    ("configureRebalancing", Coverage::Each),
    ("createToken", Coverage::Each),
    ("deleteNamespace", Coverage::Each),
    ("deleteToken", Coverage::Each),
    ("drainNode", Coverage::Each),
    ("importChunk", Coverage::Chunks),
    ("importEntries", Coverage::Chunks),
    ("importFunctions", Coverage::Each),
    ("initCluster", Coverage::Each),
    ("invalidate", Coverage::Selected),
    ("mergeGroups", Coverage::Each),
    ("moveSlots", Coverage::Each),
    ("patchNamespace", Coverage::Each),
    ("placeAutomatically", Coverage::Each),
    ("putNamespace", Coverage::Each),
    ("raiseVersions", Coverage::Each),
    ("removeGroup", Coverage::Each),
    ("removeLearner", Coverage::Each),
    ("removeNode", Coverage::Each),
    ("removeVoter", Coverage::Each),
    ("scheduleBackups", Coverage::Each),
    ("takeSnapshot", Coverage::Each),
    ("transferLeader", Coverage::Each),
    ("unscheduleBackups", Coverage::Each),
    ("updateToken", Coverage::Each),
    ("verifyCluster", Coverage::Each),
];

impl HttpRoute {
    /// Returns the route's action in the audit log, or `None` if the route is not audited.
    pub fn audit_action(&self) -> Option<&'static str> {
        self.audited().map(|(action, _)| *action)
    }

    pub(crate) fn audited(&self) -> Option<&'static (&'static str, Coverage)> {
        let (id, _) = self.description.name?;
        AUDITED.iter().find(|(action, _)| *action == id)
    }
}

/// The line of a request in flight. It is written when the last clone is dropped. The server drops a request
/// whose client has left, and the outcome is then still `Unknown`.
#[derive(Debug, Clone)]
pub(crate) struct RequestAudit(Arc<Mutex<Line>>);

#[derive(Debug)]
struct Line {
    source: AuditSource,
    action: &'static str,
    coverage: Coverage,
    object: AuditObject,
    outcome: AuditOutcome,
    is_selected: bool,
}

impl Drop for Line {
    fn drop(&mut self) {
        match self.coverage {
            _ if !self.is_selected => {}
            Coverage::Chunks => self.source.log_chunk(self.action, &self.object, self.outcome),
            _ => self.source.log(self.action, &self.object, self.outcome),
        }
    }
}

impl RequestAudit {
    /// Begins the line of a request to `path`, which matches the `pattern` of an audited route.
    pub(crate) fn begin(
        source: AuditSource,
        &(action, coverage): &(&'static str, Coverage),
        pattern: &str,
        path: &str,
    ) -> Self {
        let mut object = AuditObject::default();
        for (segment, text) in pattern.split('/').zip(path.split('/')) {
            if let Some(kind) = parameter_name(segment) {
                object.add(kind, key_path::decode(text).unwrap_or_else(|| text.into()));
            }
        }

        let is_selected = coverage != Coverage::Selected;
        let line = Line { source, action, coverage, object, outcome: AuditOutcome::Unknown, is_selected };
        Self(Arc::new(Mutex::new(line)))
    }

    pub(crate) fn set_user(&self, user: &Caller) {
        self.0.lock().source.user = Some(user.clone());
    }

    /// Adds a name to the line's object. It must never be a value or a secret.
    pub(crate) fn name(&self, kind: &str, name: impl ToString) {
        self.0.lock().object.add(kind, name.to_string());
    }

    /// Logs this request of a route with [`Coverage::Selected`].
    pub(crate) fn select(&self) {
        self.0.lock().is_selected = true;
    }

    /// Writes no line for this request.
    pub(crate) fn skip(&self) {
        self.0.lock().is_selected = false;
    }

    /// Takes the outcome from the response.
    pub(crate) fn finish(self, response: &Response) {
        let mut line = self.0.lock();
        line.outcome = match response.extensions().get::<Error>() {
            Some(error) if error.outcome == Some(Outcome::Unknown) => AuditOutcome::Unknown,
            Some(error) if matches!(error.kind, ErrorKind::Unauthenticated | ErrorKind::Forbidden) => {
                AuditOutcome::Denied
            }
            _ if !response.status().is_success() => AuditOutcome::Failed,
            _ if response.status() == StatusCode::ACCEPTED || line.coverage == Coverage::Stream => {
                AuditOutcome::Started
            }
            _ => AuditOutcome::Ok,
        };
    }
}

impl FromRequestParts<AppState> for RequestAudit {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &AppState) -> Result<Self, ApiError> {
        Ok(parts.extensions.get().cloned().ok_or_else(|| Error::internal("the route is not audited"))?)
    }
}

impl Input for RequestAudit {}

/// Logs a request that was refused before it reached the router, if its route is audited.
pub(crate) fn log_unrouted(
    node: &ClusterNode,
    request: &Request,
    client: Option<SocketAddr>,
    response: &Response,
) {
    let path = request.uri().path();
    let is_match = |route: &&HttpRoute| {
        let mut segments = route.path.split('/').zip(path.split('/'));
        route.method == request.method()
            && route.path.split('/').count() == path.split('/').count()
            && segments.all(|(segment, text)| segment == text || parameter_name(segment).is_some())
    };

    if let Some(route) = routes().iter().find(is_match)
        && let Some(audited) = route.audited()
    {
        let source = node.authenticator().audit().source(None, client);
        RequestAudit::begin(source, audited, route.path, path).finish(response);
    }
}

/// Returns the name in a segment of a path pattern such as `{ns}`.
fn parameter_name(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The routes that are not audited, by operation id. The console's routes have only a path.
    const NOT_AUDITED: &str = "
        / /console /console/ /console/index.html /console/{file} batch deleteBytes deleteEntry fills getBytes
        getEntry getLock listEvents listGroups listNamespaces listNodes listOperations listTokens listVoters
        live mergeStates metrics openapi patchEntry readStates ready redis redisPipeline redisTransaction
        releaseLock scan setBytes setEntry showBackupSchedule showBigKeys showCluster showClusterSlow
        showGroup showHistory showHotKeys showLog showMirrored showNamespace showNode showOperation
        showRebalancing showSettings showSlow showToken showTopology takeLock txn watch";

    #[test]
    fn every_route_declares_whether_it_is_audited() {
        let mut declared = BTreeSet::new();
        for name in AUDITED.iter().map(|(id, _)| *id).chain(NOT_AUDITED.split_whitespace()) {
            assert!(declared.insert(name), "{name} is declared twice");
        }

        for route in routes() {
            let name = route.description.name.map_or(route.path, |(id, _)| id);
            assert!(declared.remove(name), "add {name} to AUDITED or to NOT_AUDITED");
        }
        assert!(declared.is_empty(), "these routes do not exist: {declared:?}");
    }
}
