//! Measures the cost of cross-group writes in a healthy cluster, and their effect on other requests for the
//! same keys. One node, the coordinator, commits the unconditional writes of many clients in one
//! transaction, called a *commit round*.

use std::time::Duration;

use anyhow::Context as _;
use quorate_node::Requesters;
use quorate_test_resp::Value;
use tokio::time::sleep;

use super::load::{Commands, Completed, Pace, SCRIPT, increments, mget, mset, multi, random_keys, sets};
use super::{Bench, CLIENTS, POPULAR_KEYS, Prepares, REQUEST_TIMEOUT, Result};
use crate::client::request::key;
use crate::workloads::transactions::{log_entries, take_backup};
use crate::world::clock::MS;

/// How long a load is measured, in ns. That is about ten commit rounds.
const MEASURE_NS: u64 = 80 * MS;
/// The size of a keyspace that is so large that requests seldom have a key in common.
const RARE_KEYS: u64 = 1_000_000;
const KEYS_PER_REQUEST: usize = 10;
const MANY_CLIENTS: u64 = 768;
/// A request counts as starved after this time, in which dozens of commit rounds complete.
const STARVED_AFTER: Duration = Duration::from_millis(500);
/// The duration of a slow disk sync, in ns. After an abort, the coordinator *prechecks* its commit rounds:
/// it leaves out the requests that the leaders would refuse or delay. With such syncs, a commit round locks
/// its keys for longer than a precheck usually tolerates.
const SLOW_SYNC_NS: u64 = 80 * MS;

/// What a load has achieved, and what that took.
struct Cost {
    requests: u64,
    per_second: u64,
    /// The number of entries appended to the logs of the data groups.
    entries: u64,
    prepares: Prepares,
}

fn measure(bench: &mut Bench, what: &str, clients: u64, keyspace: u64, write: Commands) -> Result<Cost> {
    let began_ns = bench.now_ns();
    let entries_before = log_entries(&bench.sim.cluster);
    let prepares_before = Prepares::of(&bench.sim.cluster);
    let load = bench.start_load(&bench.nodes(), clients, Pace::Busy, move |random| {
        write(&random_keys(random, KEYS_PER_REQUEST, keyspace))
    });
    bench.sim.pass(MEASURE_NS)?;
    let what = format!("{what}, {clients} clients, {keyspace} keys");
    let requests = bench.finish(&what, load, STARVED_AFTER)?.len() as u64;
    Ok(Cost {
        requests,
        per_second: requests * 1000 * MS / (bench.now_ns() - began_ns),
        entries: log_entries(&bench.sim.cluster) - entries_before,
        prepares: Prepares::of(&bench.sim.cluster).since(prepares_before),
    })
}

/// Lets the coordinator learn the leader and the time of each group, which it needs only once.
fn warm_up(bench: &mut Bench) -> Result {
    let request = bench.request(1, mset(&bench.key_per_group("warm")))?;
    bench.require_success("the first MSET", &[request], REQUEST_TIMEOUT);
    Ok(())
}

/// Requires that with a small keyspace, less than 2% of the prepares (the first phase of a cross-group
/// commit) abort, and a request needs at most twice as many log entries as with a large keyspace.
pub(super) fn popular_keys(bench: &mut Bench) -> Result {
    warm_up(bench)?;
    let writes: [(&str, Commands); 3] =
        [("pipelines", sets), ("MSET", mset), ("MULTI", |keys| multi(increments(keys, 1)))];
    for (what, write) in writes {
        let rare = measure(bench, what, CLIENTS, RARE_KEYS, write)?;
        let popular = measure(bench, what, CLIENTS, POPULAR_KEYS, write)?;
        let prepares = popular.prepares;
        bench.require(100 * prepares.aborted < 2 * prepares.total(), format!("{what}: {prepares:?}"));
        bench.require(
            popular.entries * rare.requests <= 2 * rare.entries * popular.requests,
            format!(
                "{what}: {} entries for {} requests with popular keys, and {} for {} with rare keys",
                popular.entries, popular.requests, rare.entries, rare.requests
            ),
        );
    }
    Ok(())
}

/// Requires that `MANY_CLIENTS` get at least half the throughput of the usual number.
pub(super) fn many_clients(bench: &mut Bench) -> Result {
    warm_up(bench)?;
    // Few keys per request keep the simulation cheap.
    let write: Commands = |keys| mset(&keys[..4]);
    let few = measure(bench, "MSET", CLIENTS, POPULAR_KEYS, write)?.per_second;
    let many = measure(bench, "MSET", MANY_CLIENTS, POPULAR_KEYS, write)?.per_second;
    bench.require(
        2 * many >= few,
        format!("{many} requests a second with {MANY_CLIENTS} clients, and {few} with {CLIENTS}"),
    );
    Ok(())
}

/// Requires that one client whose writes a quota refuses at most doubles the prepares per request of the
/// others. That client uses database 7, whose namespace is named by its number.
pub(super) fn full_namespace(bench: &mut Bench) -> Result {
    let quota = bench.spawn(1, |server| async move {
        server.node.namespaces().change(Requesters::NONE, "7", |own| own.keys_max = Some(12)).await?;
        Ok(())
    });
    bench.join("the quota is set", quota)?;
    let select = || vec!["SELECT 7".to_owned()];
    let filler: Vec<String> = (0..100).map(|number| format!("filler-{number}")).collect();
    bench.request(1, [select(), mset(&filler)].concat())?;
    let usual = measure(bench, "MSET", CLIENTS, POPULAR_KEYS, mset)?;

    let node = 1 + bench.sim.cluster.seed.0 % bench.sim.cluster.plan.nodes;
    let refused = bench.start_load(&[node], 1, Pace::Every(10 * MS), move |random| {
        [select(), mset(&random_keys(random, KEYS_PER_REQUEST, RARE_KEYS))].concat()
    });
    let beside = measure(bench, "MSET beside refusals", CLIENTS, POPULAR_KEYS, mset)?;
    let refused = bench.drain(refused)?;
    let refusals = refused.iter().filter_map(Completed::error).filter(|error| error.starts_with("OOM"));
    let refusals = refusals.count();
    bench.require(
        refusals > 0 && refusals == refused.len(),
        format!("the quota has refused {refusals} of {} requests", refused.len()),
    );
    bench.require(
        beside.prepares.total() * usual.requests <= 2 * usual.prepares.total() * beside.requests,
        format!(
            "{:?} for {} requests beside refusals, and {:?} for {} without",
            beside.prepares, beside.requests, usual.prepares, usual.requests
        ),
    );
    precheck_slow_rounds(bench, [select(), mset(&bench.key_per_group("refused"))].concat())
}

/// Regression test: the precheck mistook the locks of a slow previous commit round for lasting ones, so
/// that prechecking never ended.
fn precheck_slow_rounds(bench: &mut Bench, refused: Vec<String>) -> Result {
    for node in bench.nodes() {
        bench.machine(node).sync_ns = (SLOW_SYNC_NS, SLOW_SYNC_NS);
    }
    bench.request(1, refused)?;
    let load = bench.start_load(&bench.nodes(), 12, Pace::Busy, |random| mset(&random_keys(random, 6, 60)));
    bench.sim.pass(12 * SLOW_SYNC_NS)?;
    // A request waits for the commit round in progress and for its own. Each of them may have to wait for one
    // other disk sync.
    bench.finish("slow rounds after a refusal", load, Duration::from_nanos(5 * SLOW_SYNC_NS)).map(drop)
}

/// Requires that a single cross-group write takes at most three round trips, at any node.
pub(super) fn round_trips(bench: &mut Bench) -> Result {
    warm_up(bench)?;
    for node in bench.nodes() {
        let request = bench.request(node, mset(&bench.key_per_group(&format!("node-{node}"))))?;
        // Three round trips take six times the link latency, so a seventh message would reach the limit.
        let limit = Duration::from_nanos(7 * bench.sim.cluster.plan.link.latency_ns);
        bench.require_success(&format!("MSET at node {node}"), &[request], limit);
    }
    Ok(())
}

/// Requires that other requests, a backup and a slot migration are not starved by commit rounds that keep
/// locking the same keys.
pub(super) fn fair_rounds(bench: &mut Bench) -> Result {
    let hot = &bench.key_per_group("hot")[..3];
    let write = mset(hot);
    let rounds = bench.start_load(&bench.nodes(), 6, Pace::Busy, move |_| write.clone());
    bench.sim.pass(MEASURE_NS)?;
    let watch = |key: &str| [vec![format!("WATCH {key}")], multi(increments(hot, 1))].concat();
    let kinds = [
        ("SET", sets(&hot[..1])),
        ("INCRBY", increments(&hot[1..2], 1)),
        ("GET", vec![format!("GET {}", hot[0])]),
        ("MGET", mget(hot)),
        ("a script in one group", vec![format!("EVAL {SCRIPT} 1 {}", hot[0])]),
        ("a cross-group script", vec![format!("EVAL {SCRIPT} 2 {} {}", hot[0], hot[2])]),
        ("WATCH of a hot key", watch(&hot[0])),
        ("CACHE.INVALIDATE", vec!["CACHE.INVALIDATE PREFIX hot".to_owned()]),
    ];
    for (what, commands) in kinds {
        run_between_rounds(bench, what, &commands)?;
    }
    // A commit round may abort a transaction that watches its keys, but not one that only writes them.
    let watching = run_between_rounds(bench, "WATCH of an idle key", &watch("idle"))?;
    let aborted = watching.iter().filter(|request| request.replies.last() == Some(&Value::Null)).count();
    bench.require(aborted == 0, format!("WATCH of an idle key: {aborted} aborts"));
    back_up_and_migrate(bench, &hot[0])?;
    bench.finish("the rounds", rounds, STARVED_AFTER).map(drop)
}

/// Sends a request to one node after another. Concurrent requests could succeed only because another one has
/// opened a gap between two commit rounds.
fn run_between_rounds(bench: &mut Bench, what: &str, commands: &[String]) -> Result<Vec<Completed>> {
    let before = Prepares::of(&bench.sim.cluster);
    let mut requests = Vec::new();
    for node in bench.nodes() {
        requests.push(bench.request(node, commands.to_vec())?);
    }
    bench.require_success(what, &requests, STARVED_AFTER);
    let prepares = Prepares::of(&bench.sim.cluster).since(before);
    bench.sim.cluster.trace.event(format!("measured: {what}: meanwhile {prepares:?}"));
    Ok(requests)
}

fn back_up_and_migrate(bench: &mut Bench, hot: &str) -> Result {
    let began_ns = bench.now_ns();
    let backup = bench.spawn(1, |server| async move {
        take_backup(&server.node, REQUEST_TIMEOUT).await.context("it has failed")
    });
    bench.join("the backup ends", backup)?;
    let took = Duration::from_nanos(bench.now_ns() - began_ns);
    bench.require(took < STARVED_AFTER, format!("a backup takes {took:?}"));

    let began_ns = bench.now_ns();
    let hot = key(hot);
    let to = bench.sim.cluster.plan.groups;
    let migration = bench.spawn(1, |server| async move {
        server.node.migration().move_slots((hot.slot(), hot.slot()), to).await?;
        while server.node.group_of(&hot)? != to {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    });
    bench.join("the slot of a hot key migrates", migration)?;
    let took = Duration::from_nanos(bench.now_ns() - began_ns);
    bench.require(took < STARVED_AFTER, format!("a slot migration takes {took:?}"));
    Ok(())
}
