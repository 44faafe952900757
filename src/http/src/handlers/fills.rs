//! `POST /v1/fills`: the steps of [fill leases](crate::fill_lease) for many keys in one request. The
//! operations execute concurrently, so they share log entries, and each has its own status.

use std::time::Duration;

use axum::extract::State;
use futures_util::future::join_all;
use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_node::{FillLease, FillOptions, FillToken, Read};
use quorate_state::command::{Command, Condition};
use quorate_state::map::ValuePart;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::batch;
use crate::AppState;
use crate::extract::{DataRequest, RequestBody};
use crate::fill_lease::{LeaseRequest, checked_lease_ttl};
use crate::middleware::auth::{self, explain_refusal};
use crate::problem::{ApiResult, Problem, bad_request};
use crate::response::json;
use crate::route::{HttpRoute, RouteAccess};
use crate::write_request::OperationFields;

/// The result of a successful operation.
#[derive(Default, Serialize)]
struct Done {
    /// For `acquire`: `granted`, `busy`, `fresh` or `absent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fill: Option<FillToken>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Item<'a> {
    Done {
        status: u16,
        #[serde(flatten)]
        done: &'a Done,
    },
    Failed(Problem<'a>),
}

#[derive(Serialize)]
struct Results<'a> {
    results: Vec<Item<'a>>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    let example = r#"{"operations": [{"op": "acquire", "key": "user:7", "ttl_ms": 2000}]}"#;
    vec![
        HttpRoute::post("/v1/fills", RouteAccess::Keys, fills)
            .named("fills", "Acquire, complete, renew or release the fill leases of many keys")
            .details(
                "At most 1,000 operations, which execute in no particular order. Each has its own status. An \
                 `acquire` never waits, and must not be repeated, because its copy would find the lease busy.",
            )
            .json_body("FillsBody", example)
            .json_response(200, "One result for each operation", &[], "FillsResults"),
    ]
}

async fn fills(State(app): State<AppState>, request: DataRequest, body: RequestBody) -> ApiResult {
    let text = body.json_text(app.value_body_bytes_max()).await?;
    let operations = batch::operations_of(&text)?;
    auth::charge_keys(&app.node, &request.caller, operations.len());

    let mut results = join_all(operations.iter().map(|text| execute(&app, &request, text))).await;
    for error in results.iter_mut().filter_map(|result| result.as_mut().err()) {
        explain_refusal(&app.node, &request.caller, error);
    }

    let items = results.iter().map(|result| match result {
        Ok(done) => Item::Done { status: 200, done },
        Err(error) => Item::Failed(Problem::from_error(error, None)),
    });
    json(&Results { results: items.collect() })
}

async fn execute(app: &AppState, request: &DataRequest, text: &RawValue) -> Result<Done> {
    const COMMON: [&str; 4] = ["op", "ns", "key", "key_b64"];

    let fields = OperationFields::parse(text.get().as_bytes())?;
    let target = &batch::resolve_key_fields(app, request, [&fields.ns, &fields.key, &fields.key_b64])?;
    let lease = LeaseRequest { node: &app.node, caller: &request.caller, target, context: request.context() };
    let allow_only = |own: &[&str]| fields.allow_only(&[&COMMON, own].concat());
    let token =
        || fields.fill.ok_or_else(|| bad_request("the field `fill` is required: the token of the lease"));

    match fields.op.as_deref() {
        Some("acquire") => {
            allow_only(&["ttl_ms", "refresh_ms"])?;
            let refresh = Duration::from_millis(fields.refresh_ms.unwrap_or(0));
            return acquire(&lease, checked_lease_ttl(fields.required_ttl_ms()?)?, refresh).await;
        }
        Some("set") => {
            allow_only(&["fill", "value", "value_b64", "content_type", "ttl_ms", "tags"])?;
            let set = fields.set(app.value_bytes_max())?.command(target.key.clone(), Condition::None);
            let Command::Set(set) = set else { return Err(bad_request("the operation stores no value")) };
            lease.store(set, token()?).await?
        }
        Some("absent") => {
            allow_only(&["fill", "ttl_ms", "tags"])?;
            lease.store_absent(fields.required_ttl_ms()?, fields.tags()?, Some(token()?)).await?
        }
        Some("renew") => {
            allow_only(&["fill", "ttl_ms"])?;
            lease.renew(token()?, fields.required_ttl_ms()?).await?
        }
        Some("release") => {
            allow_only(&["fill"])?;
            lease.renew(token()?, 0).await?
        }
        _ => return Err(bad_request("op must be acquire, set, absent, renew or release")),
    };
    Ok(Done::default())
}

async fn acquire(request: &LeaseRequest<'_>, lease_ttl: Duration, refresh: Duration) -> Result<Done> {
    let read = Read::new(request.target.key.clone(), Consistency::Linearizable, ValuePart::Metadata);
    let (found, lease) =
        request.read(read, FillOptions { lease_ttl, wait_until: Instant::now(), refresh }).await?;

    let (lease, fill) = match lease {
        FillLease::Granted(token) => ("granted", Some(token)),
        FillLease::Busy => ("busy", None),
        FillLease::NotNeeded if found.entry.is_some() => ("fresh", None),
        FillLease::NotNeeded => ("absent", None),
    };
    Ok(Done { lease: Some(lease), fill })
}
