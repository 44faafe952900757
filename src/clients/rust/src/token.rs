//! The access token, which is fixed or comes from a function.
//!
//! All attempts of a call send the same token. The cluster knows an idempotency key only for one user, so it
//! would execute an attempt with another token again.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tokio::time::{Instant, timeout_at};

use crate::{Client, ClientError, bearer};

type TokenFn = dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync;

#[derive(Clone)]
pub(crate) enum Token {
    Fixed(Option<HeaderValue>),
    Function(Arc<TokenFn>),
}

impl fmt::Debug for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(header) => out.debug_tuple("Fixed").field(header).finish(),
            Self::Function(_) => out.write_str("Function"),
        }
    }
}

impl Token {
    /// Returns the `Authorization` header for all attempts of one call.
    pub(crate) async fn header(&self, deadline: Instant) -> Result<Option<HeaderValue>, ClientError> {
        let function = match self {
            Self::Fixed(header) => return Ok(header.clone()),
            Self::Function(function) => function,
        };

        // The error is a temporary one, so that a short outage of the token's source ends no watch and no
        // renewal of a lock.
        let failed = |detail| ClientError::Unreachable {
            endpoint: "token function".to_owned(),
            detail,
            is_untrusted: false,
        };
        let token = timeout_at(deadline, function())
            .await
            .unwrap_or_else(|_| Err("it did not return within the call's timeout".to_owned()))
            .map_err(failed)?;

        let mut header = bearer(&token)?;
        header.set_sensitive(true);
        Ok(Some(header))
    }
}

impl Client {
    /// Takes the token from a function, so that it can be rotated. This replaces any other token.
    ///
    /// The function runs once for each call, within the call's timeout, so it should cache its token. It does
    /// not run again for a retry, or after a 401. If it fails, the call fails with
    /// [`ClientError::Unreachable`].
    pub fn token_from<F, E>(self, function: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        let token = Token::Function(Arc::new(move || {
            let token = function();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        }));
        Self { token, ..self }
    }
}
