//! CPU time: in the log, on the pool of heavy reads, and in scripts.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{CPUS, numbers, pipeline};
use crate::support::{AuthCluster, GROUP_COUNTS, Redis, ThreeNodes, eventually, request};

/// Returns the reply to `EXEC`.
async fn transaction(redis: &mut Redis, first: &[&str], repeated: &str, count: usize) -> String {
    let queued = first.iter().copied().chain(std::iter::repeat_n(repeated, count));
    let commands: Vec<String> =
        ["MULTI"].into_iter().chain(queued).chain(["EXEC"]).map(str::to_owned).collect();
    pipeline(redis, &commands).await.pop().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn repeated_searches_leave_the_log_or_continue_in_its_next_entry() {
    let _cpus = CPUS.lock().await;
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut redis = cluster.redis(1).await;
        // A transaction may do about 32 MiB of estimated work in the log, and otherwise runs outside it,
        // like a script. One search is estimated at 5 MB, although it compares only a few bytes of each
        // element.
        let elements = vec!["e".repeat(1_000); 1_000].join(" ");
        for _ in 0..5 {
            redis.call(&format!("RPUSH long {elements}")).await;
        }
        let reply = transaction(&mut redis, &["RPUSH long y", "INCR a", "INCR b"], "LREM long 0 x", 20).await;
        assert_eq!(reply, format!("[:5001, :1, :1, {}]", [":0"; 20].join(", ")));

        assert_eq!(redis.call(&format!("RPUSH l {}", numbers(100_000))).await, ":100000");
        let reply = transaction(&mut redis, &["RPUSH l y"], "LPOS l x", 20_000).await;
        assert!(reply.starts_with("-EXECABORT") && reply.contains("time limit"), "{reply:.200}");

        // A log entry has a budget of work too, so these searches spread over several entries, and must
        // keep their order.
        let round = ["LINSERT l BEFORE x z", "INCR a", "INCR b"].map(str::to_owned);
        let commands: Vec<String> = round.iter().cycle().take(3 * 25).cloned().collect();
        let expected = (2..27).flat_map(|count| [":-1".to_owned(), format!(":{count}"), format!(":{count}")]);
        assert_eq!(pipeline(&mut redis, &commands).await, expected.collect::<Vec<_>>());
        assert_eq!(redis.call("LLEN l").await, ":100000");
        cluster.check_agreement_and_restart(&["LLEN l", "LLEN long", "GET a", "GET b"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn heavy_reads_share_the_pool_and_stop_when_their_client_is_gone() {
    let _cpus = CPUS.lock().await;
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut redis = cluster.redis(0).await;
        redis.call(&format!("SADD s {}", numbers(60_000))).await;
        assert_eq!(redis.call("SETRANGE large 3000000 x").await, ":3000001");
        let intersect = |count: usize| format!("SINTERCARD {count} {}", vec!["s"; count].join(" "));

        // These take longer than the test may, and the pool has only two threads on a small machine.
        let mut readers = Vec::new();
        for name in ["killed", "reset"] {
            let mut stream = TcpStream::connect(cluster.nodes[0].resp).await.unwrap();
            let login = [format!("AUTH {}", AuthCluster::root()), format!("CLIENT SETNAME {name}")];
            stream.write_all(&login.map(|command| request(&command)).concat()).await.unwrap();

            // Read the two `+OK` replies.
            stream.read_exact(&mut [0; 10]).await.unwrap();
            stream
                .write_all(&[request(&intersect(150)).repeat(10), request(&format!("INCR {name}"))].concat())
                .await
                .unwrap();
            readers.push(stream);
        }
        redis.send(&request("GET large")).await;

        // The size includes 12 bytes of RESP framing.
        assert_eq!(redis.skip_reply().await, (3_000_013, Vec::new()));

        // A client that only closes its sending side must still get its reply.
        let mut half_closed = TcpStream::connect(cluster.nodes[0].resp).await.unwrap();
        let commands = [request(&format!("AUTH {}", AuthCluster::root())), request(&intersect(2))];
        half_closed.write_all(&commands.concat()).await.unwrap();
        half_closed.shutdown().await.unwrap();
        let mut replies = String::new();
        half_closed.read_to_string(&mut replies).await.unwrap();
        assert_eq!(replies, "+OK\r\n:60000\r\n");

        let reset = readers.pop().unwrap();
        let mut killed = readers.pop().unwrap();
        let kill = format!("CLIENT KILL ADDR {}", killed.local_addr().unwrap());
        assert_eq!(redis.call(&kill).await, ":1");
        killed.read_to_end(&mut Vec::new()).await.unwrap();

        // With a linger time of zero, closing the socket resets the connection.
        rustix::net::sockopt::set_socket_linger(&reset, Some(Duration::ZERO)).unwrap();
        drop(reset);
        eventually("the reads are skipped", async || {
            (cluster.redis(0).await.call("GET reset").await == "\"1\"").then_some(())
        })
        .await;
        assert_eq!(redis.call("EXISTS killed").await, ":0");
        cluster.check_agreement_and_restart(&["SCARD s", "GET reset"]).await;
    }
}

/// Lua that keeps a thread busy for some ten milliseconds.
const BUSY_LOOP: &str = "for i = 1, 5000000 do end";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn script_completes_on_a_hash_whose_fields_keep_expiring() {
    let _cpus = CPUS.lock().await;
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut redis = cluster.redis(2).await;
        // A field expires every 5 ms for 20 s. The second hash is too large to be read in one piece.
        let count = format!(
            "local before = redis.call('HLEN', KEYS[1]) {BUSY_LOOP} redis.call('INCR', KEYS[2]) \
             return {{redis.call('HINCRBY', KEYS[1], 'n', 1), redis.call('HLEN', KEYS[1]) - before}}"
        );
        for (key, fields, value) in [("small", 1200, "v"), ("large", 4000, &"v".repeat(100))] {
            assert_eq!(redis.call(&format!("HSET {key} n 0")).await, ":1");
            let add = |field| format!("HSETEX {key} PX {} FIELDS 1 {field} {value}", 5 * field);
            let replies = pipeline(&mut redis, &(1..=fields).map(add).collect::<Vec<_>>()).await;
            assert_eq!(replies, vec![":1"; fields]);
            for run in 1..=3 {
                let reply = redis.call_args(&["EVAL", &count, "2", key, "runs"]).await;
                assert_eq!(reply, format!("[:{run}, :0]"), "{key}");
            }
        }
        assert_eq!(redis.call("GET runs").await, "\"6\"");
        cluster.check_agreement_and_restart(&["HGET small n", "HGET large n", "GET runs"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn script_that_cannot_write_sees_a_snapshot_and_lets_writers_continue() {
    let _cpus = CPUS.lock().await;
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let read_only = cluster.token("reader", &["%R~* +@all -@admin"]).await;
        let mut writer = cluster.redis(0).await;
        writer.call(&format!("RPUSH a {}", numbers(20_000))).await;
        writer.call("SET b 20000").await;
        // A fixed number of iterations would exceed the script's time limit on a slow machine.
        let pause = "local start = os.clock() while os.clock() - start < 1 do end";
        // The last key is not declared, so the script must run again.
        let script = format!(
            "local a = redis.call('LLEN', KEYS[1]) {pause} \
             return {{a, redis.call('LLEN', KEYS[1]), tonumber(redis.call('GET', 'b'))}}"
        );
        let write = "redis.call('RPUSH', KEYS[1], 'x') return redis.call('INCR', KEYS[2])";
        for (command, token) in [("EVAL_RO", AuthCluster::root()), ("EVAL", &read_only)] {
            let mut reader = cluster.redis_as(1, token).await;
            // As in Redis, `EVAL` needs to write the keys that it declares.
            let (script, keys) = match command {
                "EVAL" => (script.replace("KEYS", "ARGV"), "0"),
                _ => (script.clone(), "1"),
            };
            let reading = tokio::spawn(async move { reader.call_args(&[command, &script, keys, "a"]).await });
            let mut written = 0;
            while !reading.is_finished() {
                written = writer.call_args(&["EVAL", write, "2", "a", "b"]).await[1..].parse().unwrap();
            }
            let reply = reading.await.unwrap();
            let seen: u64 = reply[2..].split(',').next().unwrap().parse().expect(&reply);
            assert_eq!(reply, format!("[:{seen}, :{seen}, :{seen}]"));
            // If the script had blocked other writes to its keys (with latches), at most the one waiting
            // write could have followed the state that it saw.
            assert!(written > seen + 2, "{command} saw {seen} of {written} writes");
        }
        cluster.check_agreement_and_restart(&["LLEN a", "GET b"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn node_serves_others_while_it_builds_the_replies_of_a_transaction() {
    let _cpus = CPUS.lock().await;
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &["--threads=1"]).await;
        let mut redis = cluster.redis(0).await;
        let mut slow = cluster.redis(0).await;
        redis.call("SETRANGE a 2000 x").await;
        let id = slow.call("CLIENT ID").await;
        // The replies take minutes to build, after the write has committed.
        slow.call("MULTI").await;
        pipeline(&mut slow, &vec!["LCS a a LEN".to_owned(); 10_000]).await;
        slow.call("INCR n").await;
        slow.send(&request("EXEC")).await;
        eventually("the transaction has committed", async || {
            (cluster.redis(0).await.call("GET n").await != "nil").then_some(())
        })
        .await;
        assert_eq!(redis.call(&format!("CLIENT KILL ID {}", &id[1..])).await, ":1");
        cluster.check_agreement_and_restart(&["GET n"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "load: keeps every core busy"]
async fn subscriber_whose_patterns_take_too_long_is_disconnected() {
    let _cpus = CPUS.lock().await;
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &[]).await;
        let mut greedy = cluster.redis(1).await;
        let mut modest = cluster.redis(1).await;
        for number in 0..20 {
            greedy.call(&format!("PSUBSCRIBE *{}b{number}*", "a?".repeat(400))).await;
        }
        modest.call("PSUBSCRIBE a*z*a").await;
        let channel = format!("{0}z{0}", "a".repeat(100_000));
        assert_eq!(cluster.redis(0).await.call(&format!("PUBLISH {channel} m")).await, ":1");
        assert!(modest.read_reply().await.starts_with("[\"pmessage\""));
        assert_eq!(greedy.try_read_reply().await, None);
        cluster.check_agreement_and_restart(&[]).await;
    }
}
