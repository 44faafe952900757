//! Parsing of TTLs in requests.
//!
//! | `ttl_ms` | Meaning |
//! |---|---|
//! | omitted | the namespace's default TTL; without one, the entry never expires |
//! | `null` | never expires |
//! | an integer from 1 to `TTL_MS_MAX` | expires at most that many milliseconds after the write |
//! | 0, negative, fractional, larger, or not a number | 422 `invalid-value`; nothing changes |
//!
//! The same limits apply to `?ttl=30s` and `Cache-Control: max-age=30`. `Expiry::JitteredMs` lets the
//! namespace's TTL jitter shorten the TTL, so that keys that are written at once do not all expire
//! at once.

use axum::http::{HeaderMap, header};
use quorate_api::error::Result;
use quorate_config::units::{ParseErrorKind, strict_duration};
use quorate_node::errors::checked_ttl_ms;
use quorate_state::command::Expiry;
use serde_json::value::RawValue;

use crate::problem::bad_request;

/// Parses the `ttl_ms` field of a body. The argument is `None` if the field was omitted.
pub(crate) fn from_json(ttl_ms: Option<&RawValue>) -> Result<Expiry> {
    match ttl_ms.map(RawValue::get) {
        None => Ok(Expiry::Default),
        Some("null") => Ok(Expiry::Never),
        Some(number) => checked_ttl_ms(number.parse().ok()).map(Expiry::JitteredMs),
    }
}

/// Parses the `ttl_ms` of `touch`, which must be present and not `null` (`persist` removes a TTL).
pub(crate) fn required(ttl_ms: Option<&RawValue>) -> Result<u64> {
    match ttl_ms {
        None => Err(bad_request("ttl_ms is required")),
        Some(number) => checked_ttl_ms(number.get().parse().ok()),
    }
}

pub(crate) fn from_query(text: &str) -> Result<Expiry> {
    let ms = match strict_duration(text) {
        Ok(duration) => u64::try_from(duration.as_millis()).ok(),
        Err(error) if error.kind == ParseErrorKind::OutOfRange => None,
        Err(error) => return Err(bad_request(format!("ttl: {error}"))),
    };
    checked_ttl_ms(ms).map(Expiry::JitteredMs)
}

/// Parses `max-age`. An invalid one is an error: ignoring it would store the entry with no expiry.
pub(crate) fn from_cache_control(headers: &HeaderMap) -> Result<Option<Expiry>> {
    for value in headers.get_all(header::CACHE_CONTROL) {
        for directive in String::from_utf8_lossy(value.as_bytes()).split(',') {
            let (name, age) = directive.trim().split_once('=').unwrap_or((directive, ""));
            if name.trim().eq_ignore_ascii_case("max-age") {
                // Whitespace around `=` is not allowed.
                let ms = age_ms(age).filter(|_| name == name.trim());
                return checked_ttl_ms(ms).map(Expiry::JitteredMs).map(Some);
            }
        }
    }
    Ok(None)
}

/// `max-age` is in whole seconds, with or without quotes (RFC 9111 section 5.2).
fn age_ms(age: &str) -> Option<u64> {
    let bare = age.strip_prefix('"').and_then(|age| age.strip_suffix('"')).unwrap_or(age);
    let digits = bare.bytes().all(|byte| byte.is_ascii_digit());
    bare.parse::<u64>().ok().filter(|_| digits)?.checked_mul(1000)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use quorate_api::error::ErrorKind;
    use quorate_primitives::limits::TTL_MS_MAX;

    use super::*;

    fn json(text: &str) -> Result<Expiry> {
        from_json(Some(serde_json::from_str(text).unwrap()))
    }

    fn cache_control(text: &'static str) -> Result<Option<Expiry>> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(text));
        from_cache_control(&headers)
    }

    #[test]
    fn omitted_means_default_and_null_means_never() {
        assert_eq!(from_json(None), Ok(Expiry::Default));
        assert_eq!(json("null"), Ok(Expiry::Never));
    }

    #[test]
    fn positive_integers_up_to_the_limit_are_accepted() {
        assert_eq!(json("1"), Ok(Expiry::JitteredMs(1)));
        assert_eq!(json(&TTL_MS_MAX.to_string()), Ok(Expiry::JitteredMs(TTL_MS_MAX)));
        assert_eq!(from_query("30s"), Ok(Expiry::JitteredMs(30_000)));
        assert_eq!(cache_control("no-cache, Max-Age=\"30\""), Ok(Some(Expiry::JitteredMs(30_000))));
        assert_eq!(cache_control("no-store, s-maxage=5"), Ok(None));
    }

    #[test]
    fn everything_else_is_an_invalid_value() {
        let too_long = (TTL_MS_MAX + 1).to_string();
        for text in ["0", "-1", "1.5", "1e3", "\"30s\"", "true", "[]", "99999999999999999999999", &too_long] {
            assert_eq!(json(text).unwrap_err().kind, ErrorKind::InvalidValue, "{text}");
        }
        for text in ["0s", "-5s", "1.5s", "36501d", "99999999999999999999d"] {
            assert_eq!(from_query(text).unwrap_err().kind, ErrorKind::InvalidValue, "{text}");
        }
    }

    #[test]
    fn malformed_max_age_is_an_invalid_value() {
        let bad = [
            "max-age=0",
            "max-age=-1",
            "max-age=+1",
            "max-age=x",
            "max-age=",
            "max-age=\"30",
            "max-age=18446744073709551615",
            "max-age",
            "public, MAX-AGE , no-cache",
            "max-age = 30, public",
            "max-age =30",
            "max-age= 30",
        ];
        for text in bad {
            assert_eq!(cache_control(text).unwrap_err().kind, ErrorKind::InvalidValue, "{text}");
        }
        let mut headers = HeaderMap::new();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_bytes(b"x=\xff, max-age=3\xff").unwrap());
        assert_eq!(from_cache_control(&headers).unwrap_err().kind, ErrorKind::InvalidValue);
    }

    #[test]
    fn a_bare_number_in_a_query_is_a_bad_request() {
        assert_eq!(from_query("30").unwrap_err().kind, ErrorKind::BadRequest);
        assert_eq!(required(None).unwrap_err().kind, ErrorKind::BadRequest);
    }
}
