//! Writes function libraries to the target cluster, for restores and imports. This needs the `admin`
//! permission.
//!
//! `namespace` is a name or a database number. The numbered databases share their libraries.

use bytes::Bytes;
use hyper::Method;
use quorate_cli_io::api_client::write_failed;
use quorate_cli_io::error::Failure;
use quorate_cli_io::output::warn;
use quorate_client::{ApiRequest, Client, ClientError, encode};
use quorate_primitives::codec::put_bytes;

/// Loads a library, given as its code with the shebang. Unless `replaces` is set, an existing library with
/// the same name is kept, with a warning.
pub(crate) async fn load_library(
    client: &Client,
    namespace: &str,
    code: &[u8],
    replaces: bool,
) -> Result<(), Failure> {
    let mut arguments = vec![b"LOAD".as_slice()];
    if replaces {
        arguments.push(b"REPLACE".as_slice());
    }
    arguments.push(code);
    match function_command(client, namespace, &arguments).await {
        Err(ClientError::Rejected(problem)) if problem.kind() == "conflict" => {
            warn(&format!(
                "{} and was kept; --replace overwrites it",
                problem.detail.trim_start_matches("ERR ")
            ));
            Ok(())
        }
        result => result.map_err(write_failed),
    }
}

/// Executes `FUNCTION` with these arguments, such as `DELETE` and a name. They may contain any bytes.
///
/// The request is repeated after an unknown outcome, so it may then fail because it has already taken effect.
/// An error reply of the command becomes [`ClientError::Rejected`], with the reply as its detail.
pub(crate) async fn function_command(
    client: &Client,
    namespace: &str,
    arguments: &[&[u8]],
) -> Result<(), ClientError> {
    let mut body = Vec::new();
    for argument in arguments {
        put_bytes(&mut body, argument);
    }
    let path = format!("/v1/import/{}/functions", encode(namespace.as_bytes()));
    let request = ApiRequest::new(Method::POST, path).bytes(Bytes::from(body)).idempotent();
    client.call(&request).await.map(drop)
}
