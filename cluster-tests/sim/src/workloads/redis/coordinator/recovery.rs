//! Checks that cross-group writes return to their usual rate once the cause of a disturbance has ended. One
//! node, the coordinator, commits the unconditional writes of many clients in one transaction, called a
//! *commit round*. The disturbances are slow scripts on a key that every commit round needs, and a change
//! or pause of the coordinator.

use std::time::Duration;

use quorate_node::metadata::META_GROUP;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::load::{Load, Pace, mset, random_keys, sets};
use super::{Bench, CLIENTS, POPULAR_KEYS, REQUEST_TIMEOUT, Result};
use crate::client::request::key;
use crate::cluster::redis_server::Server;
use crate::world::clock::{MS, SECOND};

/// The time between two requests of a client, in ns. At this rate, the coordinator could not keep up if it
/// used a separate transaction for each request.
const INTERVAL_NS: u64 = 200 * MS;
/// A request is on time if it has its replies this long after it was due, in ns.
const ON_TIME_NS: u64 = 60 * MS;
/// How long the clients may take to be on time again after a disturbance, in ns.
const RECOVERY_MAX_NS: u64 = 5 * SECOND;
/// The key that every pipeline writes.
const HOT_KEY: &str = "hot";
/// How long a single slow script holds the hot key.
const SLOW_SCRIPT: Duration = Duration::from_millis(500);
/// The duration of each script in a series. It exceeds the initial lock timeout of a commit round.
const SERIES_SCRIPT: Duration = Duration::from_millis(300);
/// The length of the coordinator's pause, in ns. It is long enough for an election.
const PAUSE_NS: u64 = SECOND;

/// Offers pipelines at a fixed rate. All of them write the hot key.
fn start_hot_pipelines(bench: &Bench) -> Load {
    bench.start_load(&bench.nodes(), CLIENTS, Pace::Every(INTERVAL_NS), |random| {
        let mut keys = random_keys(random, 5, POPULAR_KEYS);
        keys.push(HOT_KEY.to_owned());
        sets(&keys)
    })
}

/// Offers writes that share keys with the pipelines, but do not need the hot key.
fn start_bystanders(bench: &Bench) -> Load {
    bench.start_load(&bench.nodes(), 6, Pace::Every(INTERVAL_NS), |random| {
        mset(&random_keys(random, 5, POPULAR_KEYS))
    })
}

/// Waits for an interval in which the request of every client is on time, so that no backlog is left.
fn await_offered_rate(bench: &mut Bench, load: &Load, cause: &str) -> Result {
    let began_ns = bench.now_ns();
    bench.sim.pass(INTERVAL_NS + ON_TIME_NS)?;
    loop {
        let end_ns = bench.now_ns() - ON_TIME_NS;
        let interval = end_ns - INTERVAL_NS..end_ns;
        let on_time =
            load.count(|request| interval.contains(&request.due_ns) && request.latency_ns <= ON_TIME_NS);
        if on_time == CLIENTS || end_ns - began_ns >= RECOVERY_MAX_NS {
            let after_ms = (interval.start - began_ns) / MS;
            let measurement =
                format!("{on_time} of {CLIENTS} clients are on time {after_ms} ms after {cause}");
            bench.require(on_time == CLIENTS, measurement);
            return Ok(());
        }
        bench.sim.pass(10 * MS)?;
    }
}

/// Latches the hot key for `duration`: claims it at its leader, so that other writes wait. The latch
/// imitates a slow script, because computation takes no simulated time.
async fn hold_hot_key(server: &Server, duration: Duration) -> anyhow::Result<()> {
    let _latches = server.node.latch(&[key(HOT_KEY)], Instant::now() + REQUEST_TIMEOUT).await?;
    sleep(duration).await;
    Ok(())
}

pub(super) fn slow_scripts(bench: &mut Bench) -> Result {
    let pipelines = start_hot_pipelines(bench);
    await_offered_rate(bench, &pipelines, "the start")?;
    let bystanders = start_bystanders(bench);
    let script = bench.spawn(1, |server| async move { hold_hot_key(&server, SLOW_SCRIPT).await });
    bench.join("the slow script ends", script)?;
    await_offered_rate(bench, &pipelines, "a slow script")?;
    pipelines.stop();
    bench.finish("other keys beside a slow script", bystanders, SLOW_SCRIPT / 2)?;
    bench.finish("the hot key beside a slow script", pipelines, REQUEST_TIMEOUT)?;
    series_of_scripts(bench)
}

/// Runs two series of scripts that wait for each other on the hot key, so that the key is never free.
fn series_of_scripts(bench: &mut Bench) -> Result {
    let mut holders = Vec::new();
    for node in [2, 5] {
        let (stop, mut stopped) = oneshot::channel();
        let task = bench.spawn(node, |server| async move {
            loop {
                tokio::select! {
                    biased;
                    _ = &mut stopped => return Ok(()),
                    latched = hold_hot_key(&server, SERIES_SCRIPT) => latched?,
                }
            }
        });
        holders.push((stop, task));
    }

    let bystanders = start_bystanders(bench);
    bench.sim.pass(20 * MS)?;

    let mut keys = bench.key_per_group("cold");
    keys.push(HOT_KEY.to_owned());
    let request = bench.request(4, mset(&keys))?;
    bench.require_success("the hot key beside a series of scripts", &[request], REQUEST_TIMEOUT);

    for (stop, task) in holders {
        // A holder that has ended already reports its error through its task.
        let _ = stop.send(());
        bench.join("the series of scripts ends", task)?;
    }
    bench.finish("other keys beside a series of scripts", bystanders, REQUEST_TIMEOUT).map(drop)
}

/// Changes the coordinator, and then pauses it. The coordinator is the leader of the meta group.
pub(super) fn coordinator_change(bench: &mut Bench) -> Result {
    let pipelines = start_hot_pipelines(bench);
    await_offered_rate(bench, &pipelines, "the start")?;

    let old = bench.coordinator()?;
    let new = bench.voters(META_GROUP).into_iter().find(|&voter| voter != old);
    let new = new.expect("the meta group has several voters");
    let transfer = bench.spawn(old, |server| async move {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        Ok(server.node.membership().transfer_leader(META_GROUP, new, deadline).await?)
    });
    bench.join("the meta group changes its leader", transfer)?;
    await_offered_rate(bench, &pipelines, "a change of coordinator")?;
    let current = bench.coordinator()?;
    bench.require(current == new, format!("the coordinator has changed from node {old} to node {current}"));

    bench.machine(current).pause();
    bench.sim.pass(PAUSE_NS)?;
    bench.machine(current).resume();
    await_offered_rate(bench, &pipelines, "a pause of the coordinator")?;
    bench.finish("pipelines", pipelines, REQUEST_TIMEOUT).map(drop)
}
