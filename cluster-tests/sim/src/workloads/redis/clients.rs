//! The clients of the simulator's Redis workload. In each test *round*, a few connections send a few
//! pipelines on keys that no other round uses, and their calls make up the round's history. This file also
//! has the clients that take backups and that keep the cache full.

use std::time::Duration;

use quorate_state::collection::Collection;
use quorate_state::command::Content;
use quorate_test_resp::Value;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::Shared;
use super::command::{Command, KEYS, LISTS, LONG_TTL_MS, key_name};
use super::connection::{Connection, encode};
use super::generator::Generator;
use super::history::Call;
use super::model::{bulk, elements, fill_token};
use crate::client::request::key;
use crate::cluster::redis_server::Server;
use crate::workloads::transactions::take_backup;

/// The number of large keys that one connection writes.
const FILLS: usize = 4;
/// The number of keys that fill the cache.
const FILLERS: usize = 36;
/// The mean size of the keys that fill the cache, in bytes.
pub(super) const FILLER_BYTES: usize = 2 << 10;
/// Their sizes, in bytes.
const FILLER_SIZES: [usize; 4] = [64, FILLER_BYTES / 2, FILLER_BYTES, FILLER_BYTES * 5 / 2];
const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection that records its calls.
struct Session {
    connection: Connection,
    shared: Shared,
    round: usize,
    /// Its index among the connections of the round.
    index: usize,
    node: u64,
}

impl Session {
    async fn open(server: &Server, shared: Shared, round: usize) -> Option<Self> {
        let connection = Connection::open(server).await?;
        let index = {
            let connections = &mut shared.lock().rounds[round].connections;
            connections.push(Vec::new());
            connections.len() - 1
        };
        Some(Self { connection, shared, round, index, node: server.node.id() })
    }

    /// Sends a pipeline, of which `first_percent` of the bytes arrive a moment before the rest. Returns the
    /// replies.
    async fn call(&mut self, commands: &[Command], first_percent: usize) -> Option<Vec<Value>> {
        let requests: Vec<_> = commands.iter().map(|command| command.requests(self.round)).collect();
        let positions: Vec<usize> = commands.iter().map(|command| self.record_call(command)).collect();
        let bytes = encode(&requests.concat());
        let (first, rest) = bytes.split_at(bytes.len() * first_percent / 100);
        self.connection.send(first).await?;
        if !rest.is_empty() {
            sleep(Duration::from_millis(1)).await;
            self.connection.send(rest).await?;
        }
        let mut replies = Vec::new();
        for (position, requests) in positions.into_iter().zip(requests) {
            let reply = self.receive(requests.len()).await?;
            self.record_reply(position, reply.clone());
            replies.push(reply);
        }
        Some(replies)
    }

    /// Returns the last of `count` replies, or the error for which a transaction was discarded.
    async fn receive(&mut self, count: usize) -> Option<Value> {
        let mut refusal = None;
        for _ in 1..count {
            if let error @ Value::Error(_) = self.connection.receive().await? {
                refusal.get_or_insert(error);
            }
        }
        let reply = self.connection.receive().await?;
        assert!(
            refusal.is_none() || matches!(reply, Value::Error(_)),
            "EXEC returned {reply} after {refusal:?}"
        );
        Some(refusal.unwrap_or(reply))
    }

    fn record_call(&self, command: &Command) -> usize {
        let mut state = self.shared.lock();
        let called = state.stamp();
        state.trace.event(format!(
            "round {} connection {} at node {} sends {command:?}",
            self.round, self.index, self.node
        ));
        let calls = &mut state.rounds[self.round].connections[self.index];
        calls.push(Call::pending(command.clone(), called));
        calls.len() - 1
    }

    fn record_reply(&self, position: usize, reply: Value) {
        let mut state = self.shared.lock();
        let returned = state.stamp();
        let call = &mut state.rounds[self.round].connections[self.index][position];
        (call.returned, call.reply) = (returned, Some(reply));
        let event = format!("round {} connection {} at node {}: {call}", self.round, self.index, self.node);
        state.trace.event(event);
    }
}

/// Sends a few random pipelines over one connection.
pub(super) async fn work(
    server: Server,
    shared: Shared,
    round: usize,
    mut generator: Generator,
) -> Option<()> {
    let mut session = Session::open(&server, shared, round).await?;
    for pause_ms in generator.pauses_ms() {
        sleep(Duration::from_millis(pause_ms)).await;
        let commands = generator.pipeline();

        // A fifth of the pipelines arrive in two parts.
        let replies = session.call(&commands, generator.random.random_range(0..500).min(100)).await?;
        for (command, reply) in commands.iter().zip(&replies) {
            match (command, reply) {
                (Command::Lease(key), _) => {
                    generator.leases.extend(fill_token(reply).map(|token| (*key, token)))
                }
                // End this client. The history leaves out failed calls, so after a failed `WATCH` or `EXEC`
                // the model would not know which keys the connection watches.
                (Command::Watch(_) | Command::Exec(_), Value::Error(_)) => return None,
                _ => {}
            }
        }
    }
    Some(())
}

/// Returns the values of all keys of a round.
pub(super) async fn read_all(server: Server, shared: Shared, round: usize) -> Option<Vec<Value>> {
    let replies = Session::open(&server, shared, round).await?.call(&[Command::read_all()], 100).await?;
    Some(elements(&replies[0]).to_vec()).filter(|values| values.len() == KEYS)
}

/// Takes a backup, and adds it to the history of every round that is in use. It counts as a read of all
/// keys, which checks that it is a consistent snapshot.
pub(super) async fn back_up(server: Server, shared: Shared, delay: Duration) -> Option<()> {
    sleep(delay).await;
    let (called, rounds) = {
        let mut state = shared.lock();
        (state.stamp(), state.active.clone())
    };
    let entries = take_backup(&server.node, BACKUP_TIMEOUT).await?;

    let mut state = shared.lock();
    let returned = state.stamp();
    for round in rounds {
        let value = |id| match entries.get(&key(&key_name(round, id))) {
            Some(entry) => match &entry.content {
                Content::Collection(Collection::List(list)) => Value::Array(list.iter().map(bulk).collect()),
                _ => bulk(&entry.value),
            },
            None if LISTS.contains(&id) => Value::Array(Vec::new()),
            None => Value::Null,
        };

        let reply = Value::Array((0..KEYS).map(value).collect());
        state.trace.event(format!("round {round} backup: {called}..{returned} {reply}"));
        state.rounds[round].backups.push(Call {
            command: Command::read_all(),
            called,
            returned,
            reply: Some(reply),
        });
    }
    Some(())
}

/// Writes large keys that cause evictions. Those without a TTL cannot be evicted, so that some writes are
/// refused. After an error, it deletes all these keys of `database` to free space.
pub(super) async fn fill_cache(server: Server, mut random: StdRng, database: u16) -> Option<()> {
    let mut connection = Connection::open(&server).await?;
    let Value::Simple(_) = connection.request(&format!("SELECT {database}")).await? else { return None };

    for _ in 0..FILLS {
        let value = "x".repeat(FILLER_SIZES[random.random_range(0..FILLER_SIZES.len())]);
        let filler = random.random_range(0..FILLERS);
        let expiry = if random.random_bool(0.7) { format!(" PX {LONG_TTL_MS}") } else { String::new() };
        if let Value::Error(_) = connection.request(&format!("SET filler{filler} {value}{expiry}")).await? {
            let names: Vec<String> = (0..FILLERS).map(|filler| format!("filler{filler}")).collect();
            return connection.request(&format!("DEL {}", names.join(" "))).await.map(drop);
        }
    }
    Some(())
}

/// Gives the nodes enough memory for the final checks.
pub(super) async fn raise_memory_limit(server: Server) -> Option<()> {
    let reply = Connection::open(&server).await?.request("CONFIG SET maxmemory 256mb").await?;
    matches!(reply, Value::Simple(_)).then_some(())
}
