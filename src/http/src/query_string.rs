//! Parses query strings. Each name may appear once, and durations have units.

use std::time::Duration;

use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_config::units::strict_duration;
use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

use crate::key_path;
use crate::limits::QUERY_PARAMETERS_MAX;
use crate::problem::bad_request;

/// The decoded query of a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses a query. Unknown names are refused by [`crate::middleware::inputs`].
    pub(crate) fn parse(raw: Option<&str>) -> Result<Self> {
        let mut query = Self::default();
        for pair in raw.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name)?;
            let value = decode(value)?;
            if query.0.len() == QUERY_PARAMETERS_MAX {
                return Err(bad_request(format!(
                    "too many query parameters: the limit is {QUERY_PARAMETERS_MAX}"
                )));
            }
            if query.get(&name).is_some() {
                return Err(bad_request(format!("duplicate query parameter {name:?}")));
            }
            query.0.push((name, value));
        }
        Ok(query)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns a boolean parameter: true for `?x` or `?x=true`, and false for `?x=false` or if it is omitted.
    pub(crate) fn flag(&self, name: &str) -> Result<bool> {
        match self.get(name) {
            None | Some("false") => Ok(false),
            Some("" | "true") => Ok(true),
            Some(other) => Err(bad_request(format!("{name} must be true or false, got {other:?}"))),
        }
    }

    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>> {
        let parse = |text| strict_duration(text).map_err(|error| bad_request(format!("{name}: {error}")));
        self.get(name).map(parse).transpose()
    }

    /// Returns the request's deadline: the current time plus the `timeout` parameter, or else plus
    /// `default`.
    pub(crate) fn deadline(&self, default: Duration) -> Result<Instant> {
        Ok(Instant::now() + self.wait("timeout")?.unwrap_or(default))
    }

    /// Returns a duration parameter that limits a wait. It must be positive, and at most
    /// `REQUEST_TIMEOUT_MAX`.
    pub(crate) fn wait(&self, name: &str) -> Result<Option<Duration>> {
        let Some(wait) = self.duration(name)? else { return Ok(None) };
        if wait.is_zero() || wait > REQUEST_TIMEOUT_MAX {
            return Err(bad_request(format!(
                "{name} must be between 1ms and {}s",
                REQUEST_TIMEOUT_MAX.as_secs()
            )));
        }
        Ok(Some(wait))
    }

    /// Returns the read consistency level, and the maximum staleness of a local read.
    pub(crate) fn freshness(&self) -> Result<(Consistency, Option<Duration>)> {
        let consistency = match self.get("consistency") {
            None | Some("linearizable") => Consistency::Linearizable,
            Some("lease") => Consistency::Lease,
            Some("local") => Consistency::Local,
            Some(other) => {
                return Err(bad_request(format!(
                    "consistency must be linearizable, lease or local, got {other:?}"
                )));
            }
        };
        let max_staleness = self.duration("max_staleness")?;
        if max_staleness.is_some() && consistency != Consistency::Local {
            return Err(bad_request("max_staleness requires consistency=local"));
        }
        Ok((consistency, max_staleness))
    }
}

/// Decodes a name or a value. A `+` is a space here, as HTML forms write it; in a path it stays a `+`.
fn decode(text: &str) -> Result<String> {
    let decoded = key_path::decode(&text.replace('+', " ")).and_then(|bytes| String::from_utf8(bytes).ok());
    decoded.ok_or_else(|| bad_request("the query is not valid percent-encoded UTF-8"))
}

#[cfg(test)]
mod tests {
    use quorate_api::error::ErrorKind;

    use super::*;

    fn parse(raw: &str) -> Result<Query> {
        Query::parse(Some(raw))
    }

    #[test]
    fn parameters_are_decoded() {
        let query = parse("consistency=local&max%5Fstaleness=200m%73&&local").unwrap();
        assert_eq!(query.freshness().unwrap(), (Consistency::Local, Some(Duration::from_millis(200))));
        assert!(query.flag("local").unwrap());
        assert!(Query::parse(None).unwrap().get("ttl").is_none());
    }

    #[test]
    fn a_plus_is_a_space_and_an_encoded_one_is_a_plus() {
        for (raw, value) in [("ttl=user+one", "user one"), ("ttl=a%20b%2Bc", "a b+c"), ("ttl=+", " ")] {
            assert_eq!(parse(raw).unwrap().get("ttl"), Some(value), "{raw}");
        }
    }

    #[test]
    fn doubled_and_badly_encoded_parameters_are_refused() {
        for raw in ["ttl=1s&ttl=2s", "ttl=%zz", "ttl=%ff"] {
            assert_eq!(parse(raw).unwrap_err().kind, ErrorKind::BadRequest, "{raw}");
        }
    }

    #[test]
    fn bad_values_are_refused() {
        assert!(parse("consistency=strong").unwrap().freshness().is_err());
        assert!(parse("max_staleness=1s").unwrap().freshness().is_err());
        assert!(parse("consistency=local&max_staleness=200").unwrap().freshness().is_err());
        assert!(parse("local=yes").unwrap().flag("local").is_err());
        for timeout in ["0s", "61s", "5", "-1s"] {
            assert!(
                parse(&format!("timeout={timeout}")).unwrap().deadline(Duration::ZERO).is_err(),
                "{timeout}"
            );
        }
        assert!(parse("timeout=60s").unwrap().deadline(Duration::ZERO).is_ok());
    }
}
