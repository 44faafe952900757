//! A router that accepts only paths with a description.

use axum::Router;
use axum::routing::MethodRouter;

use crate::{App, openapi};

/// A router that accepts only described paths, so that no other is ever served. It checks this in builds with
/// debug assertions, such as all tests: there a node with an undescribed path does not start.
#[derive(Debug, Default)]
pub(crate) struct Routes(Router<App>);

impl Routes {
    /// Adds a path.
    ///
    /// # Panics
    /// Panics if the path is not described, in builds with debug assertions.
    pub(crate) fn route(self, path: &'static str, on: MethodRouter<App>) -> Self {
        debug_assert!(openapi::describes(path), "{path} is not described in http/openapi/paths");
        Self(self.0.route(path, on))
    }

    /// Returns the finished router.
    pub(crate) fn router(self) -> Router<App> {
        self.0
    }
}
