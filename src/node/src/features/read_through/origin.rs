//! Fetches a missing key from its *origin*, the HTTP service behind the cache, reading at most the maximum
//! value size.

use std::sync::OnceLock;

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderMap};
use hyper::{Request, StatusCode};
use quorate_api::types::content_of;
use quorate_client::{HttpPeers, PeerClient, encode};
use quorate_config::namespace::LoaderSettings;
use quorate_primitives::key::Key;
use quorate_primitives::limits::TTL_MS_MAX;
use quorate_state::command::{Content, Expiry};

use crate::limits::LOADED_KEY_BYTES_MAX;

/// The HTTP client for origins, initialised on first use.
#[derive(Debug, Default)]
pub(super) struct Fetcher(OnceLock<HttpPeers>);

/// The response of an origin.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OriginResponse {
    /// The value and its content type, or `None` if the origin has no such key.
    pub(super) value: Option<(Bytes, Content)>,
    /// The expiry of the value, or `None` if the response must not be cached.
    pub(super) expiry: Option<Expiry>,
}

/// Why a key could not be fetched from its origin.
#[derive(Debug, thiserror::Error)]
pub(super) enum OriginError {
    #[error("the origin responded with {0}")]
    Status(StatusCode),
    #[error("the value is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the origin timed out")]
    TimedOut,
    /// The request or the response is invalid, or the connection failed.
    #[error("{0}")]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

impl OriginError {
    pub(super) fn other(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Other(Box::new(error))
    }
}

impl Fetcher {
    /// Fetches a key from its origin.
    ///
    /// # Errors
    /// If the request fails, the status is not 200, 404 or 410, or the value is too large or invalid.
    pub(super) async fn fetch(
        &self,
        settings: &LoaderSettings,
        key: &Key,
        bytes_max: usize,
    ) -> Result<OriginResponse, OriginError> {
        // The URL for an empty key, or for a key such as `..`, would name another resource, for example a
        // list of all resources. Such keys, and those that are too long, count as missing.
        let url = settings.url_of(&encode(key.user_key()));
        if !(1..=LOADED_KEY_BYTES_MAX).contains(&key.user_key().len())
            || count_dot_segments(&url) > count_dot_segments(&settings.url_of("key"))
        {
            return Ok(OriginResponse { value: None, expiry: Some(Expiry::Default) });
        }

        let request = Request::get(url);
        let request = request.body(Bytes::new()).map_err(OriginError::other)?;
        let origins = self.0.get_or_init(|| HttpPeers::new(None));
        let (head, body) = origins.send(request).await.map_err(OriginError::other)?.into_parts();

        let expiry = expiry(&head.headers);
        match head.status {
            StatusCode::NOT_FOUND | StatusCode::GONE => return Ok(OriginResponse { value: None, expiry }),
            StatusCode::OK => {}
            other => return Err(OriginError::Status(other)),
        }

        let body = Limited::new(body, bytes_max).collect().await.map_err(|error| {
            match error.is::<LengthLimitError>() {
                true => OriginError::TooLarge(bytes_max),
                false => OriginError::Other(error),
            }
        });
        let value = body?.to_bytes();
        let content_type = head.headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
        let content = content_of(content_type, &value).map_err(OriginError::other)?;
        Ok(OriginResponse { value: Some((value, content)), expiry })
    }
}

/// Counts the segments `.` and `..` in the path of a URL. Many servers decode escaped dots and slashes before
/// they resolve those segments.
fn count_dot_segments(url: &str) -> usize {
    let path = url.split('?').next().unwrap_or_default().to_ascii_lowercase();
    let path = path.replace("%2f", "/").replace("%5c", "/").replace("%2e", ".");
    path.split('/').filter(|segment| matches!(*segment, "." | "..")).count()
}

/// Returns the expiry that `Cache-Control` gives a response in a shared cache (RFC 9111), or `None` if it
/// must not be cached. `no-cache` counts as that, because the loader does not revalidate.
fn expiry(headers: &HeaderMap) -> Option<Expiry> {
    let mut max_age = None;
    let mut shared_max_age = None;
    for header in headers.get_all(CACHE_CONTROL) {
        for directive in String::from_utf8_lossy(header.as_bytes()).split(',') {
            let (name, argument) = directive.split_once('=').unwrap_or((directive, ""));
            match name.trim().to_ascii_lowercase().as_str() {
                "no-store" | "no-cache" | "private" => return None,
                "max-age" => max_age = max_age.or(Some(age_ms(argument))),
                "s-maxage" => shared_max_age = shared_max_age.or(Some(age_ms(argument))),
                _ => {}
            }
        }
    }
    match shared_max_age.or(max_age) {
        None => Some(Expiry::Default),
        Some(0) => None,
        Some(ms) => Some(Expiry::JitteredMs(ms)),
    }
}

/// Parses a `Cache-Control` age into ms. An invalid age is 0, so that the response is stale (RFC 9111,
/// section 4.2.1).
fn age_ms(argument: &str) -> u64 {
    let digits = argument.trim().trim_matches('"');
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return 0;
    }
    digits.parse::<u64>().unwrap_or(u64::MAX).saturating_mul(1000).min(TTL_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_segments_are_found_however_they_are_escaped() {
        let count =
            |key: &str| count_dot_segments(&format!("http://origin/users/{}", encode(key.as_bytes())));
        assert_eq!(
            ["..", ".", "../admin", "a\\..", "...", "a.b", "%2e%2e"].map(count),
            [1, 1, 1, 1, 0, 0, 0]
        );
        assert_eq!(count_dot_segments("http://origin/users?name=/../"), 0);
    }

    #[test]
    fn ttl_follows_cache_control() {
        let of = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CACHE_CONTROL, text.parse().unwrap());
            expiry(&headers)
        };
        for cached in ["public, max-age=30", "Max-Age=\"30\"", "max-age=0, s-maxage=30"] {
            assert_eq!(of(cached), Some(Expiry::JitteredMs(30_000)), "{cached}");
        }
        assert_eq!(of("public"), Some(Expiry::Default));
        assert_eq!(of("max-age=99999999999999999999"), Some(Expiry::JitteredMs(TTL_MS_MAX)));
        for uncached in
            ["no-cache", "max-age=9, No-Store", "private", "max-age=0", "max-age=x", "max-age=9, s-maxage=0"]
        {
            assert_eq!(of(uncached), None, "{uncached}");
        }
    }
}
