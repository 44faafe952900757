//! Parsers for setting values. Each error says what was expected.

use std::str::FromStr;
use std::time::Duration;

use super::super::units::duration_ms;
use super::LogFormat;
use crate::limits::{DRAIN_TIMEOUT_MAX, DRAIN_TIMEOUT_MIN};

pub(super) fn assign<T>(target: &mut T, parsed: Result<T, String>) -> Result<(), String> {
    *target = parsed?;
    Ok(())
}

pub(super) fn text(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("the value must not be empty".into()) } else { Ok(text.to_owned()) }
}

pub(super) fn number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("`{text}` is not an integer in the valid range"))
}

pub(super) fn address<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("`{text}` is not an address like 127.0.0.1:7070"))
}

/// Parses an address. An empty string or `none` disables the listener.
pub(super) fn address_or_none<T: FromStr>(text: &str) -> Result<Option<T>, String> {
    if text.is_empty() || text == "none" { Ok(None) } else { address(text).map(Some) }
}

pub(super) fn yes_no(text: &str) -> Result<bool, String> {
    match text {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err(format!("`{text}` is neither yes nor no")),
    }
}

pub(super) fn list(text: &str) -> Result<Vec<String>, String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(host_port).collect()
}

/// Reads host names without ports and returns them in lower case. A name may begin with `*.`, or be `*`
/// alone.
pub(super) fn host_names(text: &str) -> Result<Vec<String>, String> {
    let name = |name: &str| {
        let domain = name.strip_prefix("*.").unwrap_or(name);
        let is_name = domain.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        match is_name || name == "*" {
            true => Ok(name.to_ascii_lowercase()),
            false => Err(format!("`{name}` is not a name like cache.example or *.example")),
        }
    };
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(name).collect()
}

pub(super) fn host_port(text: &str) -> Result<String, String> {
    let port = text.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port);
    match port.and_then(|port| port.parse::<u16>().ok()) {
        Some(port) if port > 0 && !text.contains('@') => Ok(text.to_owned()),
        _ => Err(format!("`{text}` is not an address like 127.0.0.1:7170 or node-1:7170")),
    }
}

pub(super) fn narrow_size<T: TryFrom<u64>>(size: u64) -> Result<T, String> {
    size.try_into().map_err(|_| format!("a size of {size} bytes is too large"))
}

pub(super) fn whole_seconds(text: &str) -> Result<u64, String> {
    let ms = duration_ms(text, Some(1_000))?;
    if ms % 1_000 == 0 { Ok(ms / 1_000) } else { Err(format!("`{text}` is not a whole number of seconds")) }
}

pub(super) fn http_url(text: &str) -> Result<String, String> {
    let authority = text.strip_prefix("http://").map(|rest| rest.trim_end_matches('/'));
    match authority.map(host_port) {
        Some(Ok(authority)) => Ok(format!("http://{authority}")),
        _ => Err(format!("`{text}` is not a URL like http://127.0.0.1:4318")),
    }
}

/// Parses the shutdown timeout and returns it in ms. A bare number means seconds.
pub(super) fn drain_timeout(text: &str) -> Result<u64, String> {
    let ms = duration_ms(text, Some(1_000))?;
    let range = DRAIN_TIMEOUT_MIN..=DRAIN_TIMEOUT_MAX;
    match range.contains(&Duration::from_millis(ms)) {
        true => Ok(ms),
        false => Err(format!("`{text}` is not between {DRAIN_TIMEOUT_MIN:?} and {DRAIN_TIMEOUT_MAX:?}")),
    }
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "human" => Ok(LogFormat::Human),
        "json" => Ok(LogFormat::Json),
        _ => Err(format!("`{text}` is neither human nor json")),
    }
}
