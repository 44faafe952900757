//! Fetches a missing key from its *origin*, the HTTP service behind the cache, reading at most the maximum
//! value size.

use std::sync::OnceLock;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::header::{
    ACCEPT_ENCODING, AGE, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, DATE, EXPIRES, HeaderMap,
    HeaderName, VARY,
};
use hyper::{Request, StatusCode};
use quorate_api::types::content_of;
use quorate_client::{HttpPeers, PeerClient, encode};
use quorate_config::namespace::LoaderSettings;
use quorate_primitives::key::Key;
use quorate_primitives::limits::TTL_MS_MAX;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock;
use quorate_state::command::{Content, Expiry};

use super::circuit_breaker::Fault;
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
    #[error("the origin responded with the Content-Encoding {0:?}; make it honour Accept-Encoding: identity")]
    Encoding(String),
    /// The request or the value is invalid.
    #[error("{0}")]
    Invalid(Box<dyn std::error::Error + Send + Sync>),
    /// No complete response has arrived.
    #[error("{0}")]
    Connection(Box<dyn std::error::Error + Send + Sync>),
}

impl OriginError {
    pub(super) fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Invalid(Box::new(error))
    }

    pub(super) fn fault(&self) -> Fault {
        match self {
            Self::TimedOut
            | Self::Connection(_)
            | Self::Status(StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS) => Fault::Origin,
            Self::Status(status) if status.is_server_error() => Fault::Origin,
            Self::Status(_) | Self::TooLarge(_) | Self::Encoding(_) | Self::Invalid(_) => Fault::Key,
        }
    }
}

impl Fetcher {
    /// Fetches a key from its origin.
    ///
    /// # Errors
    /// If the request fails, the status is not 200, 404 or 410, or the value is too large, encoded or
    /// invalid.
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

        let request = Request::get(url).header(ACCEPT_ENCODING, "identity");
        let request = request.body(Bytes::new()).map_err(OriginError::invalid)?;
        let origins = self.0.get_or_init(|| HttpPeers::new(None));
        let response =
            origins.send(request).await.map_err(|error| OriginError::Connection(Box::new(error)))?;
        let (head, body) = response.into_parts();

        let expiry = expiry(&head.headers, clock::wall_ms());
        match head.status {
            StatusCode::NOT_FOUND | StatusCode::GONE => return Ok(OriginResponse { value: None, expiry }),
            StatusCode::OK => {}
            other => return Err(OriginError::Status(other)),
        }

        let encodings = list(&head.headers, &CONTENT_ENCODING);
        if encodings.iter().any(|encoding| encoding != "identity") {
            return Err(OriginError::Encoding(encodings.join(", ")));
        }

        let body = Limited::new(body, bytes_max).collect().await.map_err(|error| {
            match error.is::<LengthLimitError>() {
                true => OriginError::TooLarge(bytes_max),
                false => OriginError::Connection(error),
            }
        });
        let value = body?.to_bytes();
        let content_type = head.headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
        let content = content_of(content_type, &value).map_err(OriginError::invalid)?;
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

/// Returns the members of a header whose value is a list, in lower case.
fn list(headers: &HeaderMap, name: &HeaderName) -> Vec<String> {
    let mut members = Vec::new();
    for line in headers.get_all(name) {
        let line = String::from_utf8_lossy(line.as_bytes()).to_ascii_lowercase();
        members.extend(line.split(',').map(str::trim).filter(|member| !member.is_empty()).map(str::to_owned));
    }
    members
}

/// Returns the expiry of a response that has arrived at `now` in a shared cache (RFC 9111, section 4.2), or
/// `None` if it must not be cached. `no-cache` and `Vary: *` count as that, because the loader does not
/// revalidate.
fn expiry(headers: &HeaderMap, now: UnixTime) -> Option<Expiry> {
    if list(headers, &VARY).iter().any(|field| field == "*") {
        return None;
    }

    // An invalid lifetime is 0, so that the response is stale (section 4.2.1).
    let mut max_age = None;
    let mut shared_max_age = None;
    for directive in list(headers, &CACHE_CONTROL) {
        let (name, argument) = directive.split_once('=').unwrap_or((&directive, ""));
        match name.trim() {
            "no-store" | "no-cache" | "private" => return None,
            "max-age" => max_age = max_age.or(Some(delta_ms(argument).unwrap_or(0))),
            "s-maxage" => shared_max_age = shared_max_age.or(Some(delta_ms(argument).unwrap_or(0))),
            _ => {}
        }
    }
    let Some(lifetime_ms) = shared_max_age.or(max_age).or_else(|| expires_after_ms(headers, now)) else {
        return Some(Expiry::Default);
    };

    // An invalid age is ignored (section 5.1).
    let age_ms = list(headers, &AGE).first().and_then(|age| delta_ms(age)).unwrap_or(0);
    let ttl_ms = lifetime_ms.saturating_sub(age_ms).min(TTL_MS_MAX);
    (ttl_ms > 0).then_some(Expiry::JitteredMs(ttl_ms))
}

/// Returns the lifetime that `Expires` states, if the response has that header. It is relative to the
/// response's `Date`, so that the origin's clock need not agree with this node's.
fn expires_after_ms(headers: &HeaderMap, now: UnixTime) -> Option<u64> {
    headers.get(EXPIRES)?;

    let time_of = |name| httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok();
    let date = time_of(DATE).unwrap_or(UNIX_EPOCH + Duration::from_millis(now.as_ms()));
    let lifetime = time_of(EXPIRES).and_then(|expires| expires.duration_since(date).ok());
    Some(lifetime.map_or(0, |lifetime| lifetime.as_millis() as u64))
}

/// Parses a number of seconds into ms.
fn delta_ms(seconds: &str) -> Option<u64> {
    let digits = seconds.trim().trim_matches('"');
    let is_valid = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then(|| digits.parse::<u64>().unwrap_or(u64::MAX).saturating_mul(1000))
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
            expiry(&headers, UnixTime::ZERO)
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

    #[test]
    fn ttl_follows_expires_age_and_vary() {
        const EXPIRES_IN_AN_HOUR: (&str, &str) = ("expires", "Thu, 01 Jan 1970 01:00:00 GMT");
        let of = |lines: &[(&'static str, &str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in lines {
                headers.append(*name, value.parse().unwrap());
            }
            expiry(&headers, UnixTime::from_ms(600_000))
        };
        let seconds = |seconds: u64| Some(Expiry::JitteredMs(seconds * 1000));

        assert_eq!(of(&[EXPIRES_IN_AN_HOUR]), seconds(3_000));
        assert_eq!(
            of(&[EXPIRES_IN_AN_HOUR, ("date", "Thu, 01 Jan 1970 00:59:00 GMT"), ("age", "20")]),
            seconds(40)
        );
        assert_eq!(of(&[("expires", "-1"), ("cache-control", "max-age=60"), ("age", "x")]), seconds(60));
        assert_eq!(of(&[("cache-control", "max-age=60"), ("age", "59, 1"), ("vary", "accept")]), seconds(1));
        assert_eq!(of(&[("vary", "accept"), ("vary", "cookie, *")]), None);
    }
}
