//! Scenarios in which the coordinator of cross-group writes or a participating group fails during a *commit
//! round*: the transaction in which the coordinator commits the unconditional writes of many clients.

use quorate_node::metadata::META_GROUP;
use quorate_primitives::GroupId;
use quorate_test_resp::Value;
use rand::RngExt;
use rand::seq::IndexedRandom as _;

use super::load::{Commands, Pace, SCRIPT, increments, mget, multi};
use super::{Bench, Prepares, REQUEST_TIMEOUT, Result, WITHIN_NS};
use crate::outcome::Violation;
use crate::world::clock::{MS, SECOND};

/// The time that busy clients need until they fill consecutive commit rounds, in ns.
const WARM_UP_NS: u64 = 60 * MS;

/// Waits until a commit round has sent its prepares, the first phase of its commit. The seed decides how
/// far they have come.
fn await_round_in_flight(bench: &mut Bench) -> Result {
    bench.sim.pass(WARM_UP_NS)?;
    let before = Prepares::of(&bench.sim.cluster).committed;
    bench.sim.until("a round commits", WITHIN_NS, |cluster| Prepares::of(cluster).committed > before)?;
    // The next commit round follows at once. The seed's lowest bit is not used for this delay, because it
    // selects the variant of a scenario.
    bench.sim.pass((1 + bench.sim.cluster.seed.0 / 2 % 6) * MS)
}

/// Returns the values of counters. One that cannot be read is `None`.
fn read_counters(bench: &mut Bench, node: u64, counters: &[String]) -> Result<Vec<Option<usize>>> {
    let read = bench.request(node, mget(counters))?;
    Ok(read.values().map(|value| value.bulk_text()?.parse().ok()).collect())
}

/// Crashes the coordinator during a commit round, and requires that every increment succeeds and is applied
/// exactly once.
pub(super) fn coordinator_crash(bench: &mut Bench) -> Result {
    let coordinator = bench.coordinator()?;
    // Start no clients at the coordinator. A client crashes with its node, after which the check would not
    // know how many increments to expect.
    let mut others = bench.nodes();
    others.retain(|&node| node != coordinator);
    let counters = bench.key_per_group("counter");
    let pipeline = increments(&counters, 1);
    let load = bench.start_load(&others, 15, Pace::Busy, move |random| {
        if random.random_bool(0.5) { multi(pipeline.clone()) } else { pipeline.clone() }
    });
    await_round_in_flight(bench)?;
    // A power loss closes no connections, so the other nodes do not notice the crash at once.
    let loses_power = !bench.sim.cluster.seed.0.is_multiple_of(2);
    bench.machine(coordinator).crash(loses_power);
    let crashed_ns = bench.now_ns();
    bench.sim.until("new requests get replies", WITHIN_NS, |_| {
        load.count(|request| request.due_ns > crashed_ns) >= 30
    })?;
    let requests = bench.finish("increments across the crash", load, REQUEST_TIMEOUT)?;

    let mut replies = vec![Vec::new(); counters.len()];
    for request in &requests {
        let numbers = request.values().filter_map(|value| match value {
            Value::Integer(number) => Some(*number),
            _ => None,
        });
        for (of_counter, number) in replies.iter_mut().zip(numbers) {
            of_counter.push(number);
        }
    }
    let count = requests.len();
    let mut inexact = 0;
    for mut of_counter in replies {
        of_counter.sort_unstable();
        inexact += usize::from(!of_counter.into_iter().eq(1..=count as i64));
    }
    bench.require(inexact == 0, format!("{inexact} counters have skipped or repeated a reply"));
    let values = read_counters(bench, others[0], &counters)?;
    bench.require(
        values == vec![Some(count); counters.len()],
        format!("the counters are {values:?} after {count} increments"),
    );
    Ok(())
}

/// Regression test: commit rounds lost their place in the queues of busy keys twice before they committed.
/// After the crash, the other nodes also stopped using the temporary coordinator while its commit round was
/// waiting.
pub(super) fn contended_crash(bench: &mut Bench) -> Result {
    let coordinator = bench.coordinator()?;
    let mut others = bench.nodes();
    others.retain(|&node| node != coordinator);
    let counters = bench.key_per_group("counter");
    bench.request(coordinator, increments(&counters, 1))?;

    let start = |bench: &mut Bench, pace, commands: Commands| {
        let counters = counters.clone();
        let load = bench.start_load(&others, 4, pace, move |random| {
            let count = random.random_range(2..=counters.len());
            commands(&counters.sample(random, count).cloned().collect::<Vec<_>>())
        });
        // A load's seed is derived from its start time, so each load must start at a different time.
        bench.sim.pass(MS).map(|()| load)
    };

    let script: Commands = |keys| vec![format!("EVAL {SCRIPT} {} {}", keys.len(), keys.join(" "))];
    let watch: Commands = |keys| [vec![format!("WATCH {}", keys[0])], multi(increments(keys, 1))].concat();
    let msetnx: Commands = |keys| vec![format!("MSETNX {} 1", keys.join(" 1 "))];
    let paced = Pace::Every(250 * MS);
    let loads = [
        ("pipelines", start(bench, Pace::Busy, |keys| increments(keys, 1))?, REQUEST_TIMEOUT / 2),
        ("MULTI", start(bench, Pace::Busy, |keys| multi(increments(keys, 1)))?, REQUEST_TIMEOUT / 2),
        ("scripts", start(bench, Pace::Busy, script)?, REQUEST_TIMEOUT),
        ("WATCH", start(bench, Pace::Busy, watch)?, REQUEST_TIMEOUT),
        ("MSETNX", start(bench, Pace::Busy, msetnx)?, REQUEST_TIMEOUT),
        ("INCRBY", start(bench, paced, |keys| increments(&keys[..1], 1))?, REQUEST_TIMEOUT),
        ("MGET", start(bench, paced, mget)?, REQUEST_TIMEOUT),
    ];

    bench.sim.pass(3 * SECOND)?;
    let loses_power = !bench.sim.cluster.seed.0.is_multiple_of(2);
    bench.machine(coordinator).crash(loses_power);
    bench.sim.pass(5 * SECOND)?;

    for (_, load, _) in &loads {
        load.stop();
    }
    for (what, load, limit) in loads {
        bench.finish(what, load, limit)?;
    }
    Ok(())
}

/// Two nodes to kill, and the groups that have no quorum without them.
#[derive(Debug)]
struct Outage {
    victims: [u64; 2],
    groups: Vec<GroupId>,
}

/// Returns the smallest outage that spares the coordinator and the quorum of the meta group. `kills_leader`
/// says whether an affected group loses its leader or keeps it.
fn choose_outage(bench: &mut Bench, kills_leader: bool) -> Result<Outage> {
    let coordinator = bench.coordinator()?;
    let mut nodes = bench.nodes();
    nodes.retain(|&node| node != coordinator);
    let cluster = &bench.sim.cluster;
    let mut outages = Vec::new();
    for (index, &first) in nodes.iter().enumerate() {
        for &second in &nodes[index + 1..] {
            let victims = [first, second];
            let loses_quorum = |&group: &GroupId| {
                let voters = bench.voters(group);
                2 * voters.iter().filter(|voter| !victims.contains(voter)).count() <= voters.len()
            };
            let groups: Vec<GroupId> = (0..=cluster.plan.groups).filter(loses_quorum).collect();
            let mut leaders = groups.iter().filter_map(|&group| cluster.leader_of(group));
            if !groups.contains(&META_GROUP) && leaders.any(|node| victims.contains(&node) == kills_leader) {
                outages.push(Outage { victims, groups });
            }
        }
    }
    let smallest = outages.into_iter().min_by_key(|outage| outage.groups.len());
    smallest.ok_or_else(|| Violation::new("coordinator", format!("no outage fits: {}", cluster.describe())))
}

/// Takes the quorum from some groups during a commit round. Requires that requests for the other groups
/// still succeed, and that transactions over all groups stay atomic.
pub(super) fn lost_quorum(bench: &mut Bench) -> Result {
    let kills_leader = bench.sim.cluster.seed.0.is_multiple_of(2);
    let outage = choose_outage(bench, kills_leader)?;
    bench.sim.cluster.trace.event(format!("{outage:?}, kills the leader: {kills_leader}"));
    let mut survivors = bench.nodes();
    survivors.retain(|node| !outage.victims.contains(node));
    let counters = bench.key_per_group("counter");
    let available = (1..).zip(&counters).filter(|(group, _)| !outage.groups.contains(group));
    let available: Vec<String> = available.map(|(_, counter)| counter.clone()).collect();
    let start = |bench: &Bench, clients, pace, commands: Vec<String>| {
        bench.start_load(&survivors, clients, pace, move |_| commands.clone())
    };
    let affected = start(bench, 8, Pace::Busy, multi(increments(&counters, 1)));
    // Adding zero needs the same locks, and leaves the counters equal.
    let sharing = start(bench, 8, Pace::Busy, multi(increments(&available, 0)));
    await_round_in_flight(bench)?;
    for victim in outage.victims {
        bench.machine(victim).crash(false);
    }
    // The survivors cannot know yet that these requests need a group without a quorum.
    let twice = [&counters[..], &counters[..]].concat();
    let reads: Vec<String> = twice.iter().map(|counter| format!("GET {counter}")).collect();
    let first_pipelines = [(increments(&twice, 0), true), (reads.clone(), false)]
        .map(|(commands, writes)| (start(bench, 4, Pace::Busy, commands), writes));
    sharing.stop();
    let pace = Pace::Every(500 * MS);
    let later = start(bench, 4, pace, multi(increments(&available, 0)));
    let single = start(bench, 4, pace, increments(&available[..1], 0));
    // The outage outlasts the first affected requests, so their successors arrive during it too.
    bench.sim.pass(REQUEST_TIMEOUT.as_nanos() as u64 + 200 * MS)?;
    single.stop();
    bench.finish("other groups, when the quorum is lost", sharing, REQUEST_TIMEOUT)?;
    bench.finish("other groups, during the outage", later, REQUEST_TIMEOUT)?;
    bench.finish("a single key of the interrupted round", single, REQUEST_TIMEOUT)?;
    for (load, writes) in first_pipelines {
        let mut requests = bench.drain(load)?;
        if writes {
            // Once its node knows of the outage, such a pipeline is refused as a whole.
            requests.retain(|request| !request.values().all(|reply| matches!(reply, Value::Error(_))));
        }
        let replies = requests.iter().flat_map(|request| request.values().zip(&twice));
        let failed = replies
            .filter(|(reply, key)| matches!(reply, Value::Error(_)) && available.contains(key))
            .count();
        bench.require(
            !requests.is_empty() && failed == 0,
            format!("{failed} commands for other groups fail in the first {} pipelines", requests.len()),
        );
    }
    let aborted = Prepares::of(&bench.sim.cluster).aborted;
    bench.require(aborted > 0, format!("{aborted} prepares were aborted"));
    bench.sim.pass(SECOND)?;
    for &node in &survivors {
        // An increment that is applied despite its error would make the counters differ at the end.
        for (commands, expected) in [(increments(&twice, 1), 0), (reads.clone(), 2 * available.len())] {
            let mixed = bench.request(node, commands)?;
            let succeeded = mixed.values().filter(|value| !matches!(value, Value::Error(_))).count();
            bench.require(
                succeeded == expected && mixed.latency_ns < 250 * MS,
                format!(
                    "{succeeded} commands of a pipeline for all groups succeed in {} ms (expected {expected})",
                    mixed.latency_ns / MS
                ),
            );
        }
    }

    for victim in outage.victims {
        bench.machine(victim).start();
    }
    let affected = bench.drain(affected)?;
    bench.sim.until("the nodes have returned", WITHIN_NS, |cluster| {
        cluster.all_started() && cluster.all_ready()
    })?;
    let succeeded = affected.iter().filter(|request| request.error().is_none()).count();
    let values = read_counters(bench, survivors[0], &counters)?;
    let is_possible = values[0].is_some_and(|value| (succeeded..=affected.len()).contains(&value));
    bench.require(
        is_possible && values == vec![values[0]; counters.len()],
        format!("the counters are {values:?} after {succeeded} of {} increments succeeded", affected.len()),
    );
    Ok(())
}

/// Stalls a node's disk. The node can store neither entries nor its vote for the next leader, but it must
/// still serve its clients.
pub(super) fn stalled_disk(bench: &mut Bench) -> Result {
    const STALL_NS: u64 = 15 * SECOND;
    /// The time after which the node has certainly stepped down as leader, in ns.
    const STEPPED_DOWN_NS: u64 = 8 * SECOND;
    let node = bench.sim.cluster.leader_of(1).expect("a ready cluster has leaders");
    let counters = bench.key_per_group("counter");
    let start = |bench: &Bench, commands: Vec<String>| {
        bench.start_load(&[node], 1, Pace::Every(250 * MS), move |_| commands.clone())
    };
    let usual = std::mem::replace(&mut bench.machine(node).sync_ns, (STALL_NS, STALL_NS));
    let first = start(bench, increments(&counters, 1));
    bench.sim.pass(STEPPED_DOWN_NS)?;
    first.stop();
    let loads = [
        ("single writes", start(bench, increments(&counters[..1], 1))),
        ("cross-group writes", start(bench, increments(&counters, 1))),
        ("reads", start(bench, mget(&counters))),
    ];
    bench.sim.pass(2 * SECOND)?;
    for (what, load) in loads {
        bench.finish(&format!("{what} at the stalled node"), load, REQUEST_TIMEOUT / 10)?;
    }
    bench.machine(node).sync_ns = usual;
    bench.finish("writes from the start of the stall", first, REQUEST_TIMEOUT).map(drop)
}
