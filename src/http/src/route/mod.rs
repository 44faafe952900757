//! The declaration of a route: its method, path, permission, handler, inputs and description.
//!
//! The router and the OpenAPI document are both derived from these declarations. A handler takes axum
//! extractors, and each extractor declares the parameters and the body that it reads (see [`Input`]). The
//! router refuses a request with a query parameter, a condition or a body that its route does not declare.

mod description;
pub(crate) mod headers;
pub(crate) mod parameters;

use std::fmt;

use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use futures_util::future::BoxFuture;
use quorate_cluster::Starting;

pub(crate) use self::description::{Description, JSON, OCTETS, Schema, ToSchema};
use self::parameters::Parameter;
use crate::AppState;

/// The end of a path whose remainder is a key.
const KEY_PATTERN: &str = "{*key}";

/// The permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// The route requires no permission.
    Open,
    /// No permission, except for `?verbose`, which requires `admin` or `metrics`.
    Health,
    /// Requires the `metrics` permission, unless the node's metrics are configured to be public.
    Metrics,
    /// Requires valid credentials, whatever their permissions.
    Authenticated,
    /// Requires the `admin` permission.
    Admin,
    /// Requires the permissions of the equivalent Redis commands, for the keys in the path, query or body.
    Keys,
    /// Requires the permissions of the Redis commands in the body. Some, such as `PUBLISH`, use no key.
    Commands,
}

/// One method of one path of the HTTP API.
pub struct HttpRoute {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) access: RouteAccess,
    pub(crate) handler: BoxedHandler,
    /// The query parameters and headers that the route accepts.
    pub(crate) parameters: Vec<&'static Parameter>,
    /// Whether the handler reads a body. If not, the router refuses a body with content.
    pub(crate) has_body: bool,
    pub(crate) resolves_names: bool,
    pub(crate) startup_handler: Option<MethodRouter<Starting>>,
    pub(crate) description: Description,
}

type BoxedHandler = Box<dyn for<'a> Fn(&'a mut Parts, &'a AppState) -> BoxFuture<'a, Response> + Send + Sync>;

impl fmt::Debug for HttpRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

impl HttpRoute {
    fn new<H: Handler<T>, T>(method: Method, path: &'static str, access: RouteAccess, handler: H) -> Self {
        H::declare(Self {
            method,
            path,
            access,
            handler: Box::new(move |parts, app| handler.call(parts, app)),
            parameters: Vec::new(),
            has_body: false,
            resolves_names: access == RouteAccess::Keys,
            startup_handler: None,
            description: Description::default(),
        })
    }

    /// Accepts query parameters and headers beyond those that the handler's extractors declare.
    pub(crate) fn params(mut self, parameters: &[&'static Parameter]) -> Self {
        self.parameters.extend(parameters);
        self
    }

    /// Sets whether the router runs the handler again if it has resolved a namespace name with outdated
    /// metadata (`docs/design/membership.md#cluster-metadata`). That is the default for
    /// [`RouteAccess::Keys`]. Such a handler must be safe to repeat: if it fails with `unknown-namespace` or
    /// `forbidden`, it must have had no effect, except in a namespace that has been deleted.
    pub(crate) fn resolves_names(self, resolves_names: bool) -> Self {
        Self { resolves_names, ..self }
    }

    /// Serves the path before the node has started, when no permission can be checked.
    pub(crate) fn while_starting(self, handler: MethodRouter<Starting>) -> Self {
        Self { startup_handler: Some(handler), ..self }
    }

    /// Returns the permission that the route requires.
    pub fn access(&self) -> RouteAccess {
        self.access
    }

    /// Returns the names of the methods that the route serves. `GET` implies `HEAD`.
    pub fn methods(&self) -> impl Iterator<Item = &str> {
        [self.method.as_str()].into_iter().chain((self.method == Method::GET).then_some("HEAD"))
    }

    /// Returns the path patterns in axum's syntax. A wildcard does not match an empty remainder, so the
    /// path of a key has a second pattern, for keys that are sent in a header.
    pub fn patterns(&self) -> impl Iterator<Item = &'static str> {
        [self.path].into_iter().chain(self.path.strip_suffix(KEY_PATTERN))
    }
}

/// An extractor that declares what it reads from a request.
pub(crate) trait Input: FromRequestParts<AppState> + Send + 'static {
    /// Adds the extractor's parameters, body and errors to a route.
    fn declare(route: HttpRoute) -> HttpRoute {
        route
    }
}

impl Input for State<AppState> {}
impl Input for HeaderMap {}
impl Input for Uri {}

/// An `async fn` whose arguments are [`Input`]s. Unlike axum's trait of this name, it only borrows the
/// request, so it can be called again without a copy of it.
pub(crate) trait Handler<T>: Copy + Send + Sync + 'static {
    fn declare(route: HttpRoute) -> HttpRoute;

    fn call<'a>(self, parts: &'a mut Parts, app: &'a AppState) -> BoxFuture<'a, Response>;
}

macro_rules! impl_handler {
    ($($value:ident: $input:ident),*) => {
        impl<F, R, $($input: Input),*> Handler<($($input,)*)> for F
        where
            F: Fn($($input),*) -> R + Copy + Send + Sync + 'static,
            R: Future<Output: IntoResponse> + Send + 'static,
        {
            fn declare(route: HttpRoute) -> HttpRoute {
                $(let route = $input::declare(route);)*
                route
            }

            fn call<'a>(self, _parts: &'a mut Parts, _app: &'a AppState) -> BoxFuture<'a, Response> {
                Box::pin(async move {
                    $(let $value = match $input::from_request_parts(_parts, _app).await {
                        Ok(value) => value,
                        Err(rejection) => return rejection.into_response(),
                    };)*
                    self($($value),*).await.into_response()
                })
            }
        }
    };
}

impl_handler!();
impl_handler!(a: A);
impl_handler!(a: A, b: B);
impl_handler!(a: A, b: B, c: C);
impl_handler!(a: A, b: B, c: C, d: D);
impl_handler!(a: A, b: B, c: C, d: D, e: E);

macro_rules! constructors {
    ($($name:ident: $method:ident),*) => {
        impl HttpRoute {
            $(pub(crate) fn $name<T>(path: &'static str, access: RouteAccess, handler: impl Handler<T>) -> Self {
                Self::new(Method::$method, path, access, handler)
            })*
        }
    };
}

constructors!(get: GET, put: PUT, post: POST, patch: PATCH, delete: DELETE);
