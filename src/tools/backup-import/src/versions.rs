//! `quorate raise-versions`, and the same step at the start of a restore: makes the versions of a cluster,
//! and so its ETags and fencing tokens, exceed those of the cluster that it replaces.

use std::collections::BTreeMap;

use hyper::Method;
use quorate_cli_io::api_client::write_failed;
use quorate_cli_io::command_context::ApiSession;
use quorate_cli_io::error::{Failure, NAMESPACE_DEFAULT};
use quorate_client::{ApiRequest, ClientError, encode};
use quorate_cluster::backup_repository::BackupHead;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::RAISED_VERSION_MAX;
use serde_json::json;

/// The arguments of `quorate raise-versions`
#[derive(clap::Args, Debug)]
pub struct RaiseVersionsArgs {
    /// Also exceed this version or fencing token, in case the other cluster was ahead of the clock
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(..=RAISED_VERSION_MAX))]
    above: Option<u64>,
    /// A namespace into which the token may import; the versions of all namespaces rise
    #[arg(short = 'n', long = "namespace", value_name = "NAME|DB", default_value = NAMESPACE_DEFAULT)]
    ns: String,
}

/// Runs `quorate raise-versions`.
///
/// # Errors
/// If a group is unavailable, or the caller may not import into the namespace.
pub async fn run(mut session: ApiSession, args: RaiseVersionsArgs) -> Result<(), Failure> {
    raise(&session, &args.ns, args.above).await.map_err(write_failed)?;
    Ok(session.output.result("The versions of all groups are raised.", &json!({ "raised": true }))?)
}

/// Raises the versions above those of a backup's cluster. `names` are the namespaces that are restored.
pub(crate) async fn raise_above_backup(
    session: &ApiSession,
    head: &BackupHead,
    names: &BTreeMap<NamespaceId, String>,
) -> Result<(), Failure> {
    // All namespaces share the version counters, so one request for a namespace that the user may write is
    // enough.
    let namespace = names.values().next().map_or(NAMESPACE_DEFAULT, String::as_str);
    let newest = head.versions.iter().map(|slots| slots.version.min(RAISED_VERSION_MAX)).max();

    let raised = match raise(session, namespace, newest).await {
        // During a rolling upgrade, the node may have a build that refuses the parameter.
        Err(ClientError::Rejected(problem)) if problem.kind() == "bad-request" => {
            raise(session, namespace, None).await
        }
        raised => raised,
    };
    raised.map_err(write_failed)
}

async fn raise(session: &ApiSession, namespace: &str, above: Option<u64>) -> Result<(), ClientError> {
    let query = above.map(|above| format!("?above={above}")).unwrap_or_default();
    let path = format!("/v1/import/{}/versions{query}", encode(namespace.as_bytes()));
    session.client.inner().call(&ApiRequest::new(Method::POST, path).idempotent()).await.map(drop)
}
