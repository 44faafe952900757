//! A router builder that requires every path to be in the OpenAPI document.

use axum::Router;
use axum::routing::MethodRouter;

use crate::{AppState, openapi};

/// A router that accepts only documented paths. The check is a debug assertion, so in tests a node with an
/// undocumented path fails to start.
#[derive(Debug, Default)]
pub(crate) struct Routes(Router<AppState>);

impl Routes {
    /// Adds a path.
    ///
    /// # Panics
    /// Panics if the path is not described, in builds with debug assertions.
    pub(crate) fn route(self, path: &'static str, on: MethodRouter<AppState>) -> Self {
        debug_assert!(openapi::describes(path), "{path} is not described in http/openapi/paths");
        Self(self.0.route(path, on))
    }

    /// Returns the finished router.
    pub(crate) fn router(self) -> Router<AppState> {
        self.0
    }
}
