//! Fill leases prevent cache stampedes. A client requests a lease with `GET …?fill=2s&wait=1s`, fetches the
//! value from the origin, and stores it with a `PUT` that has `X-Quorate-Fill`. With `refresh=5s`, a lease is
//! also granted in the last five seconds before the key expires.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName};
use quorate_api::error::Result;
use quorate_auth::{Caller, KeyAccess};
use quorate_node::errors::invalid_value;
use quorate_node::{FillLease, FillOptions, FillToken, Node, Read, ReadOk, RequestContext, WriteOk};
use quorate_state::command::{Command, Condition, Delete, Set, Tags};
use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

use crate::header_map::find;
use crate::problem::{bad_request, in_namespace};
use crate::query_string::Query;
use crate::response::NamespacedKey;

/// The header that carries the fill token, both in the response that grants a lease and in the write that
/// completes it.
pub(crate) const FILL: HeaderName = HeaderName::from_static("x-quorate-fill");

/// Parses the fill lease options, and how long to wait for another client's fill. Returns `None` if no lease
/// is requested.
pub(crate) fn parse_fill_options(query: &Query) -> Result<Option<(FillOptions, Duration)>> {
    let wait = query.wait("wait")?.unwrap_or_default();
    let refresh = query.duration("refresh")?.unwrap_or_default();
    let Some(within) = query.wait("fill")? else {
        let has_fill_options = query.get("wait").or(query.get("refresh")).is_some();
        return if has_fill_options {
            Err(bad_request(
                "the query parameters `wait` and `refresh` are only valid with `fill`, which \
                requests a lease to fetch a missing key",
            ))
        } else {
            Ok(None)
        };
    };
    Ok(Some((FillOptions { lease_ttl: within, wait_until: Instant::now() + wait, refresh }, wait)))
}

pub(crate) fn parse_fill_token(headers: &HeaderMap) -> Result<Option<FillToken>> {
    let Some(value) = find(headers, &FILL) else { return Ok(None) };
    let token = value.to_str().ok().and_then(|text| text.parse().ok());
    token.map(Some).ok_or_else(|| {
        bad_request(
            "invalid X-Quorate-Fill header: expected the fill token returned by a GET with ?fill=DURATION",
        )
    })
}

pub(crate) fn checked_lease_ttl(ttl_ms: u64) -> Result<Duration> {
    let ttl = Duration::from_millis(ttl_ms);
    if ttl > REQUEST_TIMEOUT_MAX {
        let limit = REQUEST_TIMEOUT_MAX.as_millis();
        return Err(invalid_value(format!(
            "ttl_ms is {ttl_ms}, but a fill lease lasts at most {limit} ms; renew it more often"
        )));
    }
    Ok(ttl)
}

/// A request that concerns the fill lease of one key. Each method checks the caller's permission.
pub(crate) struct LeaseRequest<'a> {
    pub(crate) node: &'a Node,
    pub(crate) caller: &'a Caller,
    pub(crate) target: &'a NamespacedKey,
    pub(crate) context: RequestContext<'a>,
}

impl LeaseRequest<'_> {
    /// Reads the key, and acquires its lease if it must be fetched.
    pub(crate) async fn read(&self, read: Read, options: FillOptions) -> Result<(ReadOk, FillLease)> {
        // A fill lease blocks other readers, so it requires write permission.
        self.check_key("cache.get", KeyAccess::BOTH)?;
        self.node.fill_leases().read_or_fill(read, options, self.context).await
    }

    /// Stores the fetched value, which ends the lease.
    pub(crate) async fn store(&self, set: Set, token: FillToken) -> Result<WriteOk> {
        self.check_command(&Command::Set(set.clone()))?;
        self.node.fill_leases().write_filled(set, token, self.context).await
    }

    /// Deletes the key, and records for `ttl_ms` that it is absent at the origin (negative caching).
    pub(crate) async fn store_absent(
        &self,
        ttl_ms: u64,
        tags: Tags,
        token: Option<FillToken>,
    ) -> Result<WriteOk> {
        let key = &self.target.key;
        self.check_command(&Command::Delete(Delete { key: key.clone(), condition: Condition::None }))?;
        self.node.fill_leases().write_absent(key, ttl_ms, tags, token, self.context).await
    }

    /// Restarts the TTL of the lease, or releases it if `ttl_ms` is 0.
    pub(crate) async fn renew(&self, token: FillToken, ttl_ms: u64) -> Result<WriteOk> {
        let ttl = checked_lease_ttl(ttl_ms)?;
        self.check_key(if ttl_ms == 0 { "cache.release" } else { "cache.renew" }, KeyAccess::WRITE)?;
        self.node.fill_leases().renew(&self.target.key, token, ttl, self.context).await
    }

    fn check_key(&self, command: &str, access: KeyAccess) -> Result<()> {
        self.caller.check_key(command, access, &self.target.key).map_err(in_namespace(&self.target.namespace))
    }

    fn check_command(&self, command: &Command) -> Result<()> {
        self.caller.check_command(command).map_err(in_namespace(&self.target.namespace))
    }
}
