//! Checks the rule against late commands (`docs/design/retries.md#redis-clients`) for each way in which a
//! write leaves a node: in a batch, in a commit round, in a transaction, and as a forwarded script.
//!
//! A node loses all its packets for a while. Its clients give up, and write newer values at another node.
//! After healing, their kernels deliver the old commands, and then the closes.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use quorate_test_resp::Value;
use tokio::time::sleep;

use super::super::command::words;
use super::super::connection::{Connection, encode};
use super::{Bench, Result};
use crate::world::clock::{MS, SECOND};
use crate::world::net::Link;

/// How long the node is cut off, in ns.
const PARTITION_NS: u64 = 3 * SECOND;
/// The times from healing to a retransmission, in ns: before, during and after the node's return.
const RETRANSMITTED_AFTER_NS: [u64; 4] = [0, 150 * MS, 600 * MS, 3 * SECOND];
/// The time from a retransmitted command to the close, which waits for a delayed ACK.
const CLOSE_DELAY: Duration = Duration::from_millis(40);

pub(super) fn late_commands(bench: &mut Bench) -> Result {
    for delay_ns in RETRANSMITTED_AFTER_NS {
        let keys = bench.key_per_group(&format!("late-{delay_ns}"));
        let (node, other) = choose_nodes(bench)?;
        let pipelines = old_writes(&keys);

        // The last connection is that of a client that waits patiently.
        let count = pipelines.len() + 1;
        let opened = bench.spawn(node, |server| async move {
            let opened = join_all((0..count).map(|_| Connection::open(&server))).await;
            opened.into_iter().collect::<Option<Vec<_>>>().context("a connection was refused")
        });
        let mut connections = bench.join("the clients connect", opened)?;

        set_cut(bench, node, true);
        bench.sim.pass(PARTITION_NS)?;
        let written = request(bench, other, format!("MSET {} new", keys.join(" new ")))?;
        bench.require(
            written == Value::Simple("OK".into()),
            format!("the newer write has the reply {written:?}"),
        );
        set_cut(bench, node, false);
        bench.sim.pass(delay_ns)?;

        let delivered = bench.spawn(node, |_| async move {
            let mut patient = connections.pop().context("there is a patient client")?;
            patient.send(&encode(&[words(&format!("INCR patient-{delay_ns}"))])).await;
            for (connection, pipeline) in connections.iter_mut().zip(pipelines) {
                connection.send(&pipeline).await;
            }
            sleep(CLOSE_DELAY).await;
            drop(connections);

            let reply = patient.receive().await;
            ensure!(reply == Some(Value::Integer(1)), "its reply is {reply:?}");
            Ok(())
        });
        bench.join("the patient client is served", delivered)?;

        bench.sim.pass(2 * SECOND)?;
        let values = request(bench, other, format!("MGET {}", keys.join(" ")))?;
        let is_kept = values == Value::Array(vec![Value::Bulk(b"new".into()); keys.len()]);
        bench.require(is_kept, format!("{} ms after healing, late commands leave {values:?}", delay_ns / MS));
    }
    Ok(())
}

/// Returns a node that is not the Sentinel master, which would close its connections anyway, and the master.
fn choose_nodes(bench: &mut Bench) -> Result<(u64, u64)> {
    let nodes = bench.nodes();
    let named = bench.spawn(nodes[0], |server| async move {
        server.node.metadata_store().refresh().await?.sentinel_master.context("there is no master")
    });
    let master = bench.join("a node names the Sentinel master", named)?;
    Ok((nodes.into_iter().find(|&node| node != master).expect("there are several nodes"), master))
}

/// Returns the input of each client that gives up.
fn old_writes(keys: &[String]) -> Vec<Vec<u8>> {
    let set = |key: &String| words(&format!("SET {key} old"));
    let script = |key: &String| words(&format!("EVAL redis.call('SET',KEYS[1],'old') 1 {key}"));
    let transaction = [vec![words("MULTI")], keys.iter().map(set).collect(), vec![words("EXEC")]].concat();

    let mut pipelines = vec![vec![words(&format!("MSET {} old", keys.join(" old ")))], transaction];
    pipelines.extend(keys.iter().flat_map(|key| [vec![set(key)], vec![script(key)]]));
    pipelines.iter().map(|pipeline| encode(pipeline)).collect()
}

fn set_cut(bench: &Bench, node: u64, cut: bool) {
    let network = &bench.sim.cluster.network;
    for other in bench.nodes().into_iter().filter(|&other| other != node) {
        for (from, to) in [(node, other), (other, node)] {
            network.set_link(from, to, Link { cut, ..network.link(from, to) });
        }
    }
}

fn request(bench: &mut Bench, node: u64, line: String) -> Result<Value> {
    let sent = bench.spawn(node, |server| async move {
        let mut connection = Connection::open(&server).await.context("the connection was refused")?;
        connection.request(&line).await.context("the connection was closed")
    });
    bench.join("another node replies", sent)
}
