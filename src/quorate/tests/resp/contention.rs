//! Scripts and multi-key commands make progress on a key that other clients write constantly.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use quorate_primitives::key::Key;
use tokio::task::JoinSet;

use crate::support::{Cluster, Redis, eventually};

const WRITERS: usize = 8;
const CALLS: usize = 15;

/// Each writer's command, and the commands that run beside it. `@hot` is the contended key, and `@other` is a
/// key in another group, if there is one. `@n` cycles through a few numbers, so that values change but stay
/// small. ` | ` separates the commands of a transaction, of which only the last is measured.
const CASES: &[(&str, &[&str])] = &[
    (
        "INCR @hot",
        &[
            "EVAL return(redis.call('INCRBY',KEYS[1],redis.call('GET',KEYS[1])%2+1)) 1 @hot",
            "EVAL redis.call('SET',KEYS[2],redis.call('INCR',KEYS[1])) 2 @hot @other",
            "EVAL redis.call('INCR',KEYS[1]);redis.call('INCR',ARGV[1]) 1 @other @hot",
            "EVAL_RO return(redis.call('GET',KEYS[1])) 1 @hot",
            "EVAL_RO return{redis.call('GET',KEYS[1]),redis.call('GET',ARGV[1])} 1 @hot @other",
            "COPY @hot @other REPLACE",
            "RENAME @hot @other",
            "MULTI | INCR @hot | INCR @other | EXEC",
            "MULTI | COPY @hot @other REPLACE | INCR @hot | EXEC",
        ],
    ),
    ("RPUSH @hot @n", &["LMOVE @hot @other LEFT RIGHT"]),
    ("XADD @hot MAXLEN 50 * f @n", &["XREADGROUP GROUP g c COUNT 10 STREAMS @hot >"]),
    ("PFADD @hot @unique", &["PFADD @hot @unique", "PFMERGE @hot @other", "PFMERGE @other @hot"]),
    ("SETRANGE @hot 0 @n", &["BITFIELD @hot INCRBY u8 64 1", "BITOP OR @hot @hot", "BITOP NOT @other @hot"]),
    (
        "SADD @hot @unique",
        &[
            "SMOVE @hot @other @n",
            "SORT @hot LIMIT 0 5",
            "SORT @hot LIMIT 0 5 STORE @other",
            "SUNIONSTORE @other @hot",
            "SINTERSTORE @other @hot @hot",
            "SDIFFSTORE @other @hot",
        ],
    ),
    (
        "ZINCRBY @hot 1 @n",
        &[
            "ZUNIONSTORE @other 1 @hot",
            "ZINTERSTORE @other 1 @hot",
            "ZDIFFSTORE @other 1 @hot",
            "ZRANGESTORE @other @hot 0 -1",
        ],
    ),
    (
        "GEOADD @hot 1.@unique 1 @n",
        &[
            "GEOSEARCHSTORE @other @hot FROMLONLAT 1 1 BYRADIUS 200 km",
            "GEORADIUS @hot 1 1 200 km STORE @other",
        ],
    ),
];

fn expand(command: &str, other: &str, number: usize) -> String {
    let command = command.replace("@hot", "hot").replace("@other", other);
    command.replace("@unique", &number.to_string()).replace("@n", &(number % 16).to_string())
}

/// Runs `command` beside the writers. Returns its calls per call of one writer, or the first error.
async fn measure(cluster: &Cluster, write: &'static str, command: &str, other: &str) -> Result<f64, String> {
    let address = cluster.servers[0].resp;
    let mut redis = Redis::connect(address).await;
    redis.call(&format!("DEL hot {other}")).await;
    if command.starts_with("XREADGROUP") {
        assert_eq!(redis.call("XGROUP CREATE hot g 0 MKSTREAM").await, "+OK");
    }
    let written = Arc::new(AtomicUsize::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let written = written.clone();
        let stop = stop.clone();
        let mut redis = Redis::connect(address).await;
        writers.spawn(async move {
            let mut number = writer;
            while !stop.load(Relaxed) {
                let reply = redis.call(&expand(write, "", number)).await;
                if reply.starts_with('-') {
                    return Err(format!("a writer got {reply}"));
                }
                written.fetch_add(1, Relaxed);
                number += WRITERS;
            }
            Ok(())
        });
    }
    eventually("the writers run", async || (written.load(Relaxed) >= 2 * WRITERS).then_some(())).await;
    let mut writes = 0_usize;
    let mut result = Ok(());
    for call in 0..CALLS {
        if command.starts_with("RENAME") {
            // The previous call removed the source.
            redis.call("INCR hot").await;
        }
        let expanded = expand(command, other, call);
        let mut parts: Vec<&str> = expanded.split(" | ").collect();
        let last = parts.pop().unwrap();
        for part in parts {
            redis.call(part).await;
        }
        let before = written.load(Relaxed);
        let reply = redis.call(last).await;
        writes += written.load(Relaxed) - before;
        if reply.starts_with('-') {
            result = Err(format!("call {call} got {reply}"));
            break;
        }
    }
    stop.store(true, Relaxed);
    for outcome in writers.join_all().await {
        result = result.and(outcome);
    }
    result.map(|()| (CALLS * WRITERS) as f64 / writes.max(1) as f64)
}

async fn assert_progress(cluster: Cluster, has_several_groups: bool) {
    let group_of =
        |name: &str| cluster.servers[0].node.group_of(&Key::new(0, name.as_bytes()).unwrap()).unwrap();
    let mut names = (0..100).map(|number| format!("other{number}"));
    let other = names.find(|name| (group_of(name) != group_of("hot")) == has_several_groups).unwrap();
    let mut failures = Vec::new();
    for &(write, commands) in CASES {
        for command in commands {
            // The command must reach this fraction of one writer's rate. The bound is lower if it spans
            // groups.
            let least = if has_several_groups && command.contains("@other") { 0.1 } else { 0.2 };
            match measure(&cluster, write, command, &other).await {
                Ok(ratio) if ratio >= least => {}
                Ok(ratio) => {
                    failures.push(format!("{command}: {ratio:.3} of a writer's calls, below {least}"))
                }
                Err(error) => failures.push(format!("{command}: {error}")),
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn commands_keep_pace_with_writers_in_one_group() {
    assert_progress(Cluster::single_with(|config| config.groups = 1).await, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn commands_keep_pace_with_writers_in_three_groups() {
    assert_progress(Cluster::with_groups(3, 3).await, true).await;
}
