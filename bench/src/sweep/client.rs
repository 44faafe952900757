//! Executes the steps of an operation through one interface. Any error from the server fails the step, so
//! that a refusal is never mistaken for a fast operation.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use quorate_harness::http::{HttpClient, request};
use quorate_harness::{binary, process};
use quorate_test_resp::{Connection, Value, push_command};

use super::case::Interface;
use super::server::Server;
use super::template;
use crate::driver::http::idempotency_headers;

/// How long an HTTP request may take.
const HTTP_TIMEOUT: Duration = Duration::from_secs(30);

/// One client of a server.
#[derive(Debug)]
pub(super) enum Client {
    Redis(Connection),
    RedisReconnecting(SocketAddr),
    Http(HttpClient, SocketAddr),
    IdempotentHttp(HttpClient, SocketAddr),
    Cli(SocketAddr),
}

impl Client {
    pub(super) async fn connect(server: &Server, interface: Interface) -> anyhow::Result<Self> {
        Ok(match interface {
            Interface::Redis => Self::Redis(Connection::connect(server.resp).await?),
            Interface::RedisReconnecting => Self::RedisReconnecting(server.resp),
            Interface::Http => Self::Http(HttpClient::default(), server.first_http()?),
            Interface::IdempotentHttp => Self::IdempotentHttp(HttpClient::default(), server.first_http()?),
            Interface::Cli => Self::Cli(server.first_http()?),
        })
    }

    /// Executes one step. `reply` replaces the argument `{reply}`.
    pub(super) async fn execute(&mut self, step: &str, reply: &[u8]) -> anyhow::Result<()> {
        match self {
            Self::Redis(connection) => pipeline(connection, step, reply).await,
            Self::RedisReconnecting(address) => {
                pipeline(&mut Connection::connect(*address).await?, step, reply).await
            }
            Self::Http(client, address) => send(client, *address, step, &[]).await,
            Self::IdempotentHttp(client, address) => {
                send(client, *address, step, &idempotency_headers()).await
            }
            Self::Cli(address) => run_cli(*address, step).await,
        }
    }
}

/// Executes Redis commands as one pipeline.
pub(super) async fn pipeline(
    connection: &mut Connection,
    commands: &str,
    reply: &[u8],
) -> anyhow::Result<()> {
    let mut bytes = Vec::new();
    let mut count = 0;
    for arguments in template::commands(commands) {
        let arguments: Vec<&[u8]> = arguments
            .into_iter()
            .map(|text| if text == "{reply}" { reply } else { text.as_bytes() })
            .collect();
        push_command(&arguments, &mut bytes);
        count += 1;
    }
    connection.send(&bytes).await?;

    for _ in 0..count {
        let (_, errors) = connection.skip_reply().await?;
        ensure!(errors.is_empty(), "{}", errors[0]);
    }
    Ok(())
}

/// Executes the commands that create a case's data. Returns the last reply if that is a string.
pub(super) async fn create_data(connection: &mut Connection, commands: &str) -> anyhow::Result<Vec<u8>> {
    let (others, last) = commands.rsplit_once(';').unwrap_or(("", commands));
    pipeline(connection, others, &[]).await?;

    match connection.request(&template::arguments(last)).await? {
        Value::Error(error) => bail!("{error}"),
        Value::Bulk(reply) => Ok(reply),
        _ => Ok(Vec::new()),
    }
}

async fn send(
    client: &mut HttpClient,
    address: SocketAddr,
    step: &str,
    headers: &[(&'static str, String)],
) -> anyhow::Result<()> {
    let (method, rest) = step.split_once(' ').context("a request needs a method and a path")?;
    let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
    let mut request = request(method.parse()?, path, &serde_json::Value::Null);
    *request.body_mut() = Bytes::copy_from_slice(body.as_bytes()).into();
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse()?);
    }

    let response = client.send(address, request, HTTP_TIMEOUT).await?;
    let body = String::from_utf8_lossy(&response.body);
    // Batches and pipelines report the failure of an operation in a response with the status 200.
    let has_failure = body.contains("\"/problems/") || body.contains("{\"error\":");
    ensure!(response.status.is_success() && !has_failure, "{}: {body:.300}", response.status);
    Ok(())
}

async fn run_cli(address: SocketAddr, step: &str) -> anyhow::Result<()> {
    let endpoint = format!("--endpoint={address}");
    let mut arguments = template::arguments(step);
    arguments.insert(0, &endpoint);

    let output = process::run(binary::quorate()?, &arguments).await?;
    ensure!(output.code == 0, "exit code {}: {}", output.code, output.stderr);
    Ok(())
}
