//! Parsers for setting values. Each error says what was expected.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use super::super::units::duration_ms;
use super::LogFormat;
use crate::ConfigError;
use crate::limits::{CLUSTER_NAME_BYTES_MAX, DRAIN_TIMEOUT_MAX, DRAIN_TIMEOUT_MIN, THREADS_MAX};
use crate::log_filter;

/// Stores a parsed value in `target`, or returns the parser's error.
pub(super) fn assign<T>(
    target: &mut T,
    parsed: Result<T, impl Into<ConfigError>>,
) -> Result<(), ConfigError> {
    *target = parsed.map_err(Into::into)?;
    Ok(())
}

pub(super) fn text(text: &str) -> Result<String, ConfigError> {
    if text.is_empty() { Err(ConfigError::new("the value must not be empty")) } else { Ok(text.to_owned()) }
}

/// Parses a Sentinel master name. Clients split Sentinel events at spaces, so the name must have none.
pub(super) fn master_name(name: &str) -> Result<String, ConfigError> {
    if name.bytes().all(|byte| byte.is_ascii_graphic()) {
        text(name)
    } else {
        Err(ConfigError::new(format!(
            "`{name}` is not a master name; expected printable ASCII characters without spaces"
        )))
    }
}

/// Parses a cluster name. An empty text is no name, so that a template can leave the variable empty.
pub(super) fn cluster_name(name: &str) -> Result<Option<String>, ConfigError> {
    if name.len() > CLUSTER_NAME_BYTES_MAX || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(ConfigError::new(format!(
            "`{name}` is not a cluster name; expected at most {CLUSTER_NAME_BYTES_MAX} printable ASCII characters \
             without spaces"
        )));
    }
    Ok((!name.is_empty()).then(|| name.to_owned()))
}

pub(super) fn number<T: FromStr>(text: &str) -> Result<T, ConfigError> {
    text.parse().map_err(|_| ConfigError::new(format!("`{text}` is not an integer in the valid range")))
}

/// Parses a listen address: `IP:PORT`, or `localhost:PORT` or `PORT`, which both mean 127.0.0.1.
///
/// # Errors
/// The text has another form.
pub fn listen_address(text: &str) -> Result<SocketAddr, ConfigError> {
    let port = text.strip_prefix("localhost:").unwrap_or(text);
    let loopback = port.parse::<u16>().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    loopback.or_else(|_| text.parse()).map_err(|_| {
        ConfigError::new(format!(
            "`{text}` is not a listen address; expected a port up to 65535, localhost:PORT or IP:PORT, such as \
             6379 or 0.0.0.0:6379"
        ))
    })
}

/// Returns whether `text` is the keyword that disables a listener.
pub(super) fn is_none(text: &str) -> bool {
    text.eq_ignore_ascii_case("none")
}

/// Parses an address. An empty string or `none` disables the listener.
pub(super) fn address_or_none(text: &str) -> Result<Option<SocketAddr>, ConfigError> {
    if text.is_empty() || is_none(text) { Ok(None) } else { listen_address(text).map(Some) }
}

/// Parses the address of the HTTP or peer listener. The cluster metadata always needs an address for those,
/// so `none` becomes port 0.
pub(super) fn address_or_unused(text: &str) -> Result<SocketAddr, ConfigError> {
    listen_address(if is_none(text) { "0" } else { text })
}

/// Parses addresses that are separated by commas. Returns each with whether it begins with `-`, for optional.
pub(super) fn further_addresses(text: &str) -> Result<Vec<(SocketAddr, bool)>, ConfigError> {
    let mut addresses = Vec::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let address = item.strip_prefix('-').unwrap_or(item);
        addresses.push((listen_address(address)?, address != item));
    }
    Ok(addresses)
}

/// Parses a boolean in the spellings of Redis, YAML and Go, ignoring case.
///
/// # Errors
/// The text is none of them.
pub fn yes_no(text: &str) -> Result<bool, ConfigError> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err(ConfigError::new(format!("`{text}` is not a boolean; expected yes, no, true or false"))),
    }
}

/// Parses `HOST:PORT` addresses that are separated by commas.
pub(super) fn list(text: &str) -> Result<Vec<String>, ConfigError> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(host_port).collect()
}

/// Reads host names without ports and returns them in lower case. A name may begin with `*.`, or be `*`
/// alone.
pub(super) fn host_names(text: &str) -> Result<Vec<String>, ConfigError> {
    let name = |name: &str| {
        let domain = name.strip_prefix("*.").unwrap_or(name);
        match has_only_name_characters(domain) || name == "*" {
            true => Ok(name.to_ascii_lowercase()),
            false => Err(ConfigError::new(format!("`{name}` is not a name like cache.example or *.example"))),
        }
    };
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(name).collect()
}

fn has_only_name_characters(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Returns whether `host` is a name or an IP address. An IPv6 address may have brackets and a zone.
fn is_host(host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    let (ip, zone) = bare.split_once('%').unwrap_or((bare, ""));
    let is_ipv6 = ip.parse::<Ipv6Addr>().is_ok() && has_only_name_characters(zone);

    is_ipv6 || !host.is_empty() && has_only_name_characters(host)
}

/// Checks that `text` has the form `HOST:PORT`. The host is not resolved.
pub(super) fn host_port(text: &str) -> Result<String, ConfigError> {
    if let Some((host, port)) = text.rsplit_once(':')
        && is_host(host)
        && port.parse::<u16>().is_ok_and(|port| port > 0)
    {
        return Ok(text.to_owned());
    }

    let remedy = if text.contains("://") {
        "; remove the scheme"
    } else if text.contains(|c: char| c.is_whitespace() || c == ';') {
        "; only commas separate addresses"
    } else {
        ""
    };
    Err(ConfigError::new(format!("`{text}` is not an address like 127.0.0.1:7170 or node-1:7170{remedy}")))
}

pub(super) fn narrow_size<T: TryFrom<u64>>(size: u64) -> Result<T, ConfigError> {
    size.try_into().map_err(|_| ConfigError::new(format!("a size of {size} bytes is too large")))
}

pub(super) fn whole_seconds(text: &str) -> Result<u64, ConfigError> {
    let ms = duration_ms(text)?;
    if ms % 1_000 == 0 {
        Ok(ms / 1_000)
    } else {
        Err(ConfigError::new(format!("`{text}` is not a whole number of seconds")))
    }
}

pub(super) fn http_url(text: &str) -> Result<String, ConfigError> {
    let authority = text.strip_prefix("http://").map(|rest| rest.trim_end_matches('/'));
    match authority.map(host_port) {
        Some(Ok(authority)) => Ok(format!("http://{authority}")),
        _ => Err(ConfigError::new(format!("`{text}` is not a URL like http://127.0.0.1:4318"))),
    }
}

/// Parses the shutdown timeout and returns it in ms.
pub(super) fn drain_timeout(text: &str) -> Result<u64, ConfigError> {
    let ms = duration_ms(text)?;
    let range = DRAIN_TIMEOUT_MIN..=DRAIN_TIMEOUT_MAX;
    match range.contains(&Duration::from_millis(ms)) {
        true => Ok(ms),
        false => Err(ConfigError::new(format!(
            "`{text}` is not between {DRAIN_TIMEOUT_MIN:?} and {DRAIN_TIMEOUT_MAX:?}"
        ))),
    }
}

pub(super) fn threads(text: &str) -> Result<usize, ConfigError> {
    let count = text.parse().ok().filter(|count| *count <= THREADS_MAX);
    count.ok_or_else(|| ConfigError::new(format!("`{text}` is not an integer from 0 to {THREADS_MAX}")))
}

pub(super) fn filter(given: &str) -> Result<String, ConfigError> {
    log_filter::validate(given).map_err(|error| ConfigError::new(error.to_string()))?;
    text(given)
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, ConfigError> {
    match text.to_ascii_lowercase().as_str() {
        "human" => Ok(LogFormat::Human),
        "json" => Ok(LogFormat::Json),
        _ => Err(ConfigError::new(format!("`{text}` is neither human nor json"))),
    }
}
