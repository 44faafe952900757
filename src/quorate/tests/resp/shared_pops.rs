//! Pops and moves that share log entries: the identical ones of several clients, and those of a pipeline.
//! With three groups, the keys `b`, `c` and `a` are in the groups 1, 2 and 3.

use std::time::Duration;

use quorate_primitives::key::Key;
use tokio::time::Instant;

use crate::support::{Cluster, EntryCounter, Redis, Server, eventually, request};

const WORKERS: usize = 40;
/// The most entries for all workers. A transaction for each would take at least four.
const ENTRIES_MAX: u64 = WORKERS as u64;

/// Returns the numbers from 0, each after a space and a prefix.
fn numbers(prefix: &str, count: usize) -> String {
    (0..count).map(|number| format!(" {prefix}{number}")).collect()
}

/// Makes writes to `c` wait, until the result is dropped.
async fn stall(server: &Server) -> impl Sized {
    let key = Key::new(0, b"c").unwrap();
    server.node.latch(&[key], Instant::now() + Duration::from_secs(60)).await.unwrap()
}

/// Starts workers one after the other. Each has begun its command before the next one sends it.
async fn start_workers(server: &Server, command: &str, count: usize) -> Vec<Redis> {
    let name = format!("cmd={} ", command.split(' ').next().unwrap().to_lowercase());
    let mut workers = Vec::new();
    let mut observer = Redis::connect(server.resp).await;
    for _ in 0..count {
        let mut worker = Redis::connect(server.resp).await;
        let list = format!("CLIENT LIST ID {}", &worker.call("CLIENT ID").await[1..]);
        worker.send(&request(command)).await;
        workers.push(worker);

        let deadline = Instant::now() + Duration::from_secs(60);
        while !observer.call(&list).await.contains(&name) {
            assert!(Instant::now() < deadline, "{command} has not begun");
        }
    }
    workers
}

/// Sends a command from all workers while writes to `c` wait. Returns their replies in the order of arrival.
async fn pop_concurrently(server: &Server, command: &str) -> Vec<String> {
    let entries = EntryCounter::start(&server.client).await;
    let stalled = stall(server).await;
    let workers = start_workers(server, command, WORKERS).await;
    drop(stalled);

    let mut replies = Vec::new();
    for mut worker in workers {
        replies.push(worker.read_reply().await);
    }
    let entries = entries.count().await;
    assert!(entries <= ENTRIES_MAX, "{command}: {entries} entries");
    replies
}

/// Sends commands at once. Returns their replies, and the number of log entries.
async fn pipeline(server: &Server, commands: &[String]) -> (Vec<String>, u64) {
    let mut redis = Redis::connect(server.resp).await;
    let entries = EntryCounter::start(&server.client).await;
    redis.send(&commands.iter().flat_map(|command| request(command)).collect::<Vec<u8>>()).await;

    let mut replies = Vec::new();
    for _ in commands {
        replies.push(redis.read_reply().await);
    }
    (replies, entries.count().await)
}

/// Checks that a pipeline has the replies that its commands get one by one, and returns its number of log
/// entries. Both executions begin with an empty database and the `setup`.
async fn assert_as_one_by_one(server: &Server, setup: &[String], commands: &[String]) -> u64 {
    let mut redis = Redis::connect(server.resp).await;
    let setup = [&["FLUSHALL".to_owned()], setup].concat();

    pipeline(server, &setup).await;
    let (replies, entries) = pipeline(server, commands).await;

    pipeline(server, &setup).await;
    for (index, (command, reply)) in commands.iter().zip(replies).enumerate() {
        assert_eq!(reply, redis.call(command).await, "command {index}: {command}");
    }
    entries
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pops_share_entries_and_keep_the_priority_of_keys() {
    let cluster = Cluster::with_groups(1, 3).await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;

    // In the replies, `#` stands for the key and `@` for the element.
    for (command, reply) in [
        ("BLPOP c a b 0", r##"["#", "@"]"##),
        ("LMPOP 3 c a b LEFT", r##"["#", ["@"]]"##),
        ("BZPOPMIN c a b 0", r##"["#", "@", "@"]"##),
    ] {
        redis.call("FLUSHALL").await;
        let mut expected = Vec::new();
        for (key, count) in [("c", 3), ("a", 5), ("b", WORKERS)] {
            for number in 0..count {
                let add = if command.starts_with("BZ") { "ZADD # @ @" } else { "RPUSH # @" };
                let fill = |text: &str| text.replace('#', key).replace('@', &number.to_string());
                redis.call(&fill(add)).await;
                expected.push(fill(reply));
            }
        }
        assert_eq!(pop_concurrently(server, command).await, expected[..WORKERS], "{command}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pops_with_a_count_get_null_only_when_all_keys_are_empty() {
    let cluster = Cluster::with_groups(1, 3).await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    redis.call("RPUSH c 1 2 3 4 5").await;
    redis.call("RPUSH a 6").await;

    let replies = pop_concurrently(server, "LMPOP 3 c a b LEFT COUNT 2").await;
    let popped = [r#"["c", ["1", "2"]]"#, r#"["c", ["3", "4"]]"#, r#"["c", ["5"]]"#, r#"["a", ["6"]]"#];
    assert_eq!(replies[..4], popped);
    assert_eq!(replies[4..], ["nil"; WORKERS - 4]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pops_that_name_a_key_twice_lose_no_element() {
    let cluster = Cluster::with_groups(1, 3).await;
    let server = &cluster.servers[0];
    let lists = ["RPUSH a 1", "RPUSH b 2", "RPUSH c 3 4 5"].map(str::to_owned);
    let sorted_sets = ["ZADD a 1 x", "ZADD c 2 y 3 z"].map(str::to_owned);

    for (setup, command) in [
        (&lists[..], "LMPOP 3 a a c LEFT"),
        (&lists[..], "LMPOP 4 a b a c LEFT COUNT 2"),
        (&lists[..], "LMPOP 3 a b a LEFT"),
        (&sorted_sets[..], "ZMPOP 3 a a c MIN"),
    ] {
        assert_as_one_by_one(server, setup, &vec![command.to_owned(); 6]).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_moves_share_entries() {
    let cluster = Cluster::with_groups(1, 3).await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    let expected: Vec<String> = (0..WORKERS).map(|number| format!("\"{number}\"")).collect();

    for (command, destination) in [("BLMOVE c a LEFT RIGHT 0", "a"), ("LMOVE c b LEFT RIGHT", "b")] {
        redis.call(&format!("RPUSH c{}", numbers("", WORKERS))).await;
        assert_eq!(pop_concurrently(server, command).await, expected, "{command}");
        let moved = redis.call(&format!("LRANGE {destination} 0 -1")).await;
        assert_eq!(moved, format!("[{}]", expected.join(", ")));
    }

    redis.call("RPUSH c x").await;
    redis.call("SET a string").await;
    let replies = pop_concurrently(server, "RPOPLPUSH c a").await;
    assert!(replies.iter().all(|reply| reply.starts_with("-WRONGTYPE")), "{replies:?}");
    assert_eq!(redis.call("LRANGE c 0 -1").await, "[\"x\"]");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_popped_for_a_worker_that_has_left_the_queue() {
    let cluster = Cluster::with_groups(1, 3).await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    redis.call(&format!("RPUSH c{}", numbers("", 10))).await;

    // The group of `b` prepares, so the first worker's pop is in flight before the others arrive.
    let stalled = stall(server).await;
    let first = start_workers(server, "BLPOP b c 0", 1).await;
    let replica = server.node.storage().replica(1).unwrap();
    eventually("the first pop is proposed", async || {
        let is_locked = replica.map().read().txns().has_locked_keys();
        is_locked.then_some(())
    })
    .await;

    let leaving = start_workers(server, "BLPOP b c 0", 5).await;
    let staying = start_workers(server, "BLPOP b c 0", 2).await;
    drop((first, leaving));
    drop(stalled);

    for (number, mut worker) in (1..).zip(staying) {
        assert_eq!(worker.read_reply().await, format!(r#"["c", "{number}"]"#));
    }
    assert_eq!(redis.call("LLEN c").await, ":7");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_moves_and_pops_share_entries() {
    const COMMANDS: usize = 300;
    let setup = [format!("RPUSH a{}", numbers("", 100)), "RPUSH b x y".into(), "SET text x".into()];
    let repeated = |commands: &[&str]| -> Vec<String> {
        commands.iter().cycle().take(COMMANDS).map(|command| (*command).to_owned()).collect()
    };

    let cluster = Cluster::with_groups(1, 1).await;
    for commands in [
        &["LMOVE a b LEFT RIGHT"][..],
        &[
            "RPOPLPUSH a b",
            "LLEN b",
            "LMPOP 1 b LEFT COUNT 2",
            "LMOVE a a LEFT RIGHT",
            "LMOVE a text LEFT LEFT",
        ],
        &["LMPOP 3 b c a LEFT"],
    ] {
        let entries = assert_as_one_by_one(&cluster.servers[0], &setup, &repeated(commands)).await;
        assert!(entries <= 10, "{commands:?}: {entries} entries");
    }
    cluster.stop().await;

    let cluster = Cluster::with_groups(1, 3).await;
    for command in ["LMOVE a b LEFT RIGHT", "LMPOP 3 b c a LEFT"] {
        let entries = assert_as_one_by_one(&cluster.servers[0], &setup, &repeated(&[command])).await;
        assert!(entries <= 20, "{command}: {entries} entries");
    }
    cluster.stop().await;
}

/// The elements exceed the 8 MiB of replies that one log entry may have.
#[tokio::test(flavor = "multi_thread")]
async fn large_elements_are_moved_in_several_transactions() {
    let cluster = Cluster::with_groups(1, 3).await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    let elements: Vec<String> = ('a'..='l').map(|letter| letter.to_string().repeat(900_000)).collect();
    for element in &elements {
        redis.call(&format!("RPUSH a {element}")).await;
    }

    for (command, before, after) in
        [("LMOVE a b LEFT RIGHT", "\"", "\""), ("LMPOP 2 c b LEFT", "[\"b\", [\"", "\"]]")]
    {
        let (replies, _) = pipeline(server, &vec![command.to_owned(); elements.len()]).await;
        let expected = elements.iter().map(|element| format!("{before}{element}{after}"));
        assert!(replies.into_iter().eq(expected), "{command}");
    }
    assert_eq!(redis.call("EXISTS a b").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_hyperloglog_commands_share_entries() {
    let cluster = Cluster::with_groups(1, 1).await;
    let setup = [format!("PFADD dense{}", numbers("old", 5_000)), "SET text x".into(), "RPUSH list x".into()];

    let mut commands = Vec::new();
    for number in 0..150 {
        for key in ["dense", "sparse"] {
            commands.extend([format!("PFADD {key} {number}"), format!("PFCOUNT {key}")]);
        }
    }
    for keys in ["missing", "text", "list", "dense sparse missing", "sparse text"] {
        commands.extend(["PFADD sparse x".to_owned(), format!("PFCOUNT {keys}")]);
    }

    let entries = assert_as_one_by_one(&cluster.servers[0], &setup, &commands).await;
    assert!(entries <= 10, "{entries} entries");
    cluster.stop().await;
}
