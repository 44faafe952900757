//! The one connection through which a mirror (`quorate mirror`) copies the cluster's keys to a Redis or
//! Valkey.
//!
//! It reconnects when it breaks, but only to the same server process. After a restart or a failover, the
//! server may lack writes that it had acknowledged, so every request fails with [`RedisError::Restarted`].

use std::collections::BTreeMap;
use std::fmt;

use quorate_backup_import::redis_client::{RedisAddress, RedisConnection, RedisReply, refused_by_redis};
use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::error::{Exit, Failure};
use quorate_cli_io::output::{notice, warn};
use quorate_client::ClientError;
use quorate_commands::protocol::encode;
use quorate_mirror::{MirrorError, MirrorErrorScope};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::limits::{MIRROR_CONNECT_TIMEOUT, MIRROR_REPLY_TIMEOUT};

/// The first Redis version that has functions, and that reads the RDB encoding in which streams are sent.
const VERSION_MIN: (u32, u32) = (7, 0);
const REDIS_WITH_FIELD_TTLS: (u32, u32) = (7, 4);
const VALKEY_WITH_FIELD_TTLS: (u32, u32) = (9, 0);
/// The commands that discard the keys of a database, or replace them with others.
const EMPTYING_COMMANDS: [&str; 5] = ["flushall", "flushdb", "swapdb", "replicaof", "slaveof"];

/// Why a request of a mirror to Redis failed.
#[derive(Debug)]
pub(super) enum RedisError {
    /// The source cluster has failed.
    Source(ClientError),
    /// The server is unreachable, or refuses writes for now.
    Unavailable(String),
    /// The server has refused a command with this reply, which may be due to its key or value. Or it cannot
    /// store a value, for this reason.
    Rejected(String),
    /// Another server process is now at the address.
    Restarted,
    /// Another client has flushed, swapped or replaced a database.
    Flushed,
    /// The mirror cannot continue.
    Failed(Failure),
}

impl fmt::Display for RedisError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Source(error) => error.fmt(f),
            Self::Unavailable(reason) | Self::Rejected(reason) => f.write_str(reason),
            Self::Restarted => f.write_str("the server has restarted or failed over"),
            Self::Flushed => f.write_str("the server was flushed"),
            Self::Failed(failure) => f.write_str(&failure.message()),
        }
    }
}

impl From<ClientError> for RedisError {
    fn from(error: ClientError) -> Self {
        Self::Source(error)
    }
}

impl From<Failure> for RedisError {
    fn from(failure: Failure) -> Self {
        if failure.exit == Exit::Unavailable {
            Self::Unavailable(failure.detail)
        } else {
            Self::Failed(failure)
        }
    }
}

impl From<RedisError> for Failure {
    fn from(error: RedisError) -> Self {
        match error {
            RedisError::Source(error) => read_failed(error),
            RedisError::Rejected(reply) => refused_by_redis(&reply),
            RedisError::Failed(failure) => failure,
            RedisError::Unavailable(_) | RedisError::Restarted | RedisError::Flushed => {
                Self::unavailable("The Redis cannot be reached", error.to_string())
            }
        }
    }
}

impl MirrorError for RedisError {
    fn scope(&self) -> MirrorErrorScope {
        match self {
            Self::Source(error) => error.scope(),
            Self::Unavailable(_) => MirrorErrorScope::Temporary,
            Self::Rejected(_) => MirrorErrorScope::Key,
            Self::Restarted | Self::Flushed | Self::Failed(_) => MirrorErrorScope::Mirror,
        }
    }
}

impl RedisError {
    fn of_reply(reply: &str) -> Self {
        match reply.split(' ').next().unwrap_or_default() {
            "LOADING" | "BUSY" | "MISCONF" => Self::Unavailable(reply.to_owned()),
            "NOREPLICAS" => Self::Unavailable(format!(
                "{reply} After `quorate import --cut-over`, send it the CONFIG SET command that the cut-over printed."
            )),
            "NOAUTH" | "NOPERM" | "READONLY" | "MASTERDOWN" => Self::Failed(refused_by_redis(reply)),
            _ => Self::Rejected(reply.to_owned()),
        }
    }
}

/// Encoded commands that are sent at once.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    pub(super) bytes: Vec<u8>,
    count: usize,
}

impl Pipeline {
    pub(super) fn of(arguments: &[&[u8]]) -> Self {
        let mut pipeline = Self::default();
        pipeline.push(arguments);
        pipeline
    }

    pub(super) fn push(&mut self, arguments: &[&[u8]]) {
        encode::command(&mut self.bytes, arguments);
        self.count += 1;
    }
}

/// The fields of an `INFO` reply.
#[derive(Debug)]
pub(super) struct ServerInfo(BTreeMap<String, String>);

impl ServerInfo {
    fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn version(&self, name: &str) -> Option<(u32, u32)> {
        let mut numbers = self.field(name)?.split('.').map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    }

    /// Returns the numbers of the databases that have keys.
    pub(super) fn databases(&self) -> impl Iterator<Item = u32> {
        self.0.keys().filter_map(|name| name.strip_prefix("db")?.parse().ok())
    }

    /// Returns the number of keys that the server has evicted, or 0 if it does not report them.
    pub(super) fn evicted_keys(&self) -> u64 {
        self.field("evicted_keys").and_then(|keys| keys.parse().ok()).unwrap_or(0)
    }

    /// Returns how often the server has executed a command that discards a database.
    pub(super) fn flushes(&self) -> u64 {
        let calls = |command: &str| {
            let statistics = self.field(&format!("cmdstat_{command}"))?;
            statistics.split(',').find_map(|field| field.strip_prefix("calls="))?.parse::<u64>().ok()
        };
        EMPTYING_COMMANDS.into_iter().filter_map(calls).sum()
    }

    pub(super) fn has_field_ttls(&self) -> bool {
        match self.version("valkey_version") {
            Some(version) => version >= VALKEY_WITH_FIELD_TTLS,
            None => self.version("redis_version") >= Some(REDIS_WITH_FIELD_TTLS),
        }
    }

    /// Returns why a mirror cannot write to this server, and the remedy.
    fn obstacle(&self) -> Option<(&'static str, &'static str)> {
        // A Quorate node could belong to the source cluster, whose new values the mirror would then
        // overwrite with older ones.
        if self.field("quorate_version").is_some() {
            return Some(("is a Quorate node", "to mirror to another cluster, pass its HTTP address"));
        }
        if self.field("cluster_enabled") == Some("1") {
            return Some(("is a node of a Redis Cluster", "use a standalone server"));
        }
        if self.field("role") == Some("slave") {
            return Some(("is a replica", "use the address of its primary"));
        }
        (self.version("redis_version") < Some(VERSION_MIN))
            .then_some(("is older than Redis 7.0", "upgrade it, or use `quorate export --format redis`"))
    }
}

/// One process of a Redis or Valkey server.
pub(super) struct RedisServer {
    address: RedisAddress,
    /// The reply to `INFO` on the first connection.
    pub(super) info: ServerInfo,
    state: Mutex<ConnectionState>,
}

struct ConnectionState {
    connection: Option<RedisConnection>,
    /// The database that the connection has selected.
    database: u32,
    /// The server's id for the latest connection, unless it refuses `CLIENT ID`.
    client_id: Option<i64>,
    /// The problem that the user was last warned about, until a write succeeds.
    problem: Option<String>,
}

impl RedisServer {
    pub(super) async fn connect(address: &RedisAddress) -> Result<Self, RedisError> {
        let OpenConnection { connection, info, client_id } = open(address).await?;
        if let Some((problem, remedy)) = info.obstacle() {
            let failure = Failure::usage("Cannot mirror to this server", format!("{address} {problem}"));
            return Err(RedisError::Failed(failure.hint(remedy)));
        }
        let state = ConnectionState { connection: Some(connection), database: 0, client_id, problem: None };
        Ok(Self { address: address.clone(), info, state: Mutex::new(state) })
    }

    /// Executes one command that changes nothing.
    pub(super) async fn read(&self, database: u32, arguments: &[&[u8]]) -> Result<RedisReply, RedisError> {
        let mut replies = self.execute(database, &Pipeline::of(arguments), false).await?;
        Ok(replies.pop().unwrap_or(RedisReply::Nil))
    }

    /// Returns the server's current counters.
    pub(super) async fn stats(&self) -> Result<ServerInfo, RedisError> {
        let reply = self.read(0, &[b"INFO", b"stats", b"commandstats"]).await?;
        Ok(ServerInfo::parse(reply.text().unwrap_or_default()))
    }

    /// Executes commands, and fails if any of them does. The others may have taken effect.
    pub(super) async fn write(&self, database: u32, pipeline: &Pipeline) -> Result<(), RedisError> {
        self.execute(database, pipeline, true).await.map(drop)
    }

    async fn execute(
        &self,
        database: u32,
        pipeline: &Pipeline,
        is_write: bool,
    ) -> Result<Vec<RedisReply>, RedisError> {
        let mut state = self.state.lock().await;
        let result = self.send(&mut state, database, pipeline).await.and_then(require_success);
        match &result {
            Err(RedisError::Unavailable(problem)) if state.problem.as_ref() != Some(problem) => {
                warn(&format!("Waiting for {}: {problem}", self.address));
                state.problem = Some(problem.clone());
            }
            // Only a successful write shows that the problem is over, because a server that refuses writes
            // still serves reads.
            Ok(_) if is_write && state.problem.is_some() => {
                notice(&format!("{} accepts writes again.", self.address));
                state.problem = None;
            }
            _ => {}
        }
        result
    }

    async fn send(
        &self,
        state: &mut ConnectionState,
        database: u32,
        pipeline: &Pipeline,
    ) -> Result<Vec<RedisReply>, RedisError> {
        // The connection is put back only when it has no unread replies.
        let mut connection = match state.connection.take() {
            Some(connection) => connection,
            None => self.reconnect(state).await?,
        };
        // `SELECT` is not pipelined, because the commands after a refused one would change the wrong
        // database.
        if state.database != database {
            let select = Pipeline::of(&[b"SELECT", database.to_string().as_bytes()]);
            require_success(exchange(&mut connection, &select).await?).map_err(|error| match error {
                RedisError::Rejected(reply) => RedisError::Failed(
                    Failure::error(format!("Cannot select database {database} of {}", self.address), reply)
                        .hint(format!(
                            "set `databases` to at least {} in redis.conf",
                            database.saturating_add(1)
                        )),
                ),
                error => error,
            })?;
            state.database = database;
        }
        let replies = exchange(&mut connection, pipeline).await?;
        state.connection = Some(connection);
        Ok(replies)
    }

    async fn reconnect(&self, state: &mut ConnectionState) -> Result<RedisConnection, RedisError> {
        let OpenConnection { mut connection, info, client_id } = open(&self.address).await?;
        if info.field("run_id").is_none() || info.field("run_id") != self.info.field("run_id") {
            return Err(RedisError::Restarted);
        }
        // Kill the old connection. Its commands may still be delayed in the network, and would overwrite
        // newer values.
        if let Some(old_id) = state.client_id {
            let kill = Pipeline::of(&[b"CLIENT", b"KILL", b"ID", old_id.to_string().as_bytes()]);
            match require_success(exchange(&mut connection, &kill).await?) {
                Ok(_) => {}
                Err(error @ RedisError::Unavailable(_)) => return Err(error),
                // Managed services may disable the command.
                Err(error) => {
                    warn(&format!("The previous connection to {} may still be open: {error}", self.address))
                }
            }
        }
        state.database = 0;
        state.client_id = client_id;
        Ok(connection)
    }
}

struct OpenConnection {
    connection: RedisConnection,
    info: ServerInfo,
    /// The server's id for the connection.
    client_id: Option<i64>,
}

async fn open(address: &RedisAddress) -> Result<OpenConnection, RedisError> {
    let timed_out =
        |_| RedisError::Unavailable(format!("{address}: no connection within {MIRROR_CONNECT_TIMEOUT:?}"));
    let mut connection = timeout(MIRROR_CONNECT_TIMEOUT, address.connect()).await.map_err(timed_out)??;
    let mut pipeline = Pipeline::of(&[b"INFO", b"all"]);
    pipeline.push(&[b"CLIENT", b"ID"]);
    let mut replies = exchange(&mut connection, &pipeline).await?;
    let client_id = if let Some(RedisReply::Number(id)) = replies.pop() { Some(id) } else { None };
    let info =
        ServerInfo::parse(require_success(replies)?.first().and_then(RedisReply::text).unwrap_or_default());
    // The server's list of databases is incomplete until it has loaded its data.
    if info.field("loading") == Some("1") {
        return Err(RedisError::Unavailable(format!("{address} is loading its data")));
    }
    Ok(OpenConnection { connection, info, client_id })
}

async fn exchange(
    connection: &mut RedisConnection,
    pipeline: &Pipeline,
) -> Result<Vec<RedisReply>, RedisError> {
    match timeout(MIRROR_REPLY_TIMEOUT, connection.pipeline_encoded(&pipeline.bytes, pipeline.count)).await {
        Ok(replies) => replies.map_err(|error| RedisError::Unavailable(error.to_string())),
        Err(_) => Err(RedisError::Unavailable(format!("no reply within {MIRROR_REPLY_TIMEOUT:?}"))),
    }
}

fn require_success(replies: Vec<RedisReply>) -> Result<Vec<RedisReply>, RedisError> {
    for reply in &replies {
        if let RedisReply::Error(error) = reply {
            return Err(RedisError::of_reply(error));
        }
    }
    Ok(replies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_ttls_depend_on_the_product_and_its_version() {
        for (text, expected) in [
            ("redis_version:7.0.15", false),
            ("redis_version:7.4.0", true),
            ("redis_version:10.0.0", true),
            ("redis_version:7.2.4\r\nvalkey_version:8.1.0", false),
            ("redis_version:7.2.4\r\nvalkey_version:9.1.0", true),
        ] {
            let info = ServerInfo::parse(text);
            assert_eq!((info.has_field_ttls(), info.obstacle()), (expected, None), "{text}");
        }
    }

    #[test]
    fn replicas_cluster_nodes_and_old_servers_are_refused() {
        for text in [
            "redis_version:6.2.1",
            "redis_version:8.0.0\r\nrole:slave",
            "redis_version:8.0.0\r\ncluster_enabled:1",
        ] {
            assert!(ServerInfo::parse(text).obstacle().is_some(), "{text}");
        }
    }
}
