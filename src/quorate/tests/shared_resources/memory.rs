//! Memory usage when short requests expand to large values.

use futures_util::future::join_all;
use quorate_test_resp::push_command;

use super::CPUS;
use crate::support::{GROUP_COUNTS, ThreeNodes};

const MIB: usize = 1 << 20;

/// Returns a `RESTORE` payload with a string of zeros, which LZF compresses by a factor of 88.
fn compressed_zeros(bytes: usize) -> Vec<u8> {
    const LONGEST_MATCH: usize = 264;
    let matches = bytes / LONGEST_MATCH;

    // In LZF, `00 00` is one literal zero, and `e0 ff 00` repeats the previous byte 264 times.
    let compressed = [&[0, 0][..], &[0xe0, 0xff, 0].repeat(matches)].concat();

    // In RDB, 0 is the type of a string, and `c3` announces LZF. The compressed and the original length
    // follow, each as `80` and 32 bits.
    let mut payload = vec![0, 0xc3];
    for len in [compressed.len(), 1 + matches * LONGEST_MATCH] {
        payload.push(0x80);
        payload.extend((len as u32).to_be_bytes());
    }
    payload.extend(compressed);
    crate::invalid_values::with_trailer(payload)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "memory: measures or fills the memory of a node"]
async fn concurrent_expanding_writes_stay_within_the_documented_memory() {
    const CLIENTS: usize = 60;
    let payload = compressed_zeros(5 * MIB);
    let script =
        format!("return redis.call('SET', KEYS[1], string.rep(string.rep('x', 1024), {}))", 5 * 1024);
    let _cpus = CPUS.lock().await;
    for groups in GROUP_COUNTS {
        let cluster = ThreeNodes::start(groups, &["--memory-max=32MiB", "--value-max=8MiB"]).await;
        let clients = (0..CLIENTS).map(async |client| {
            let mut redis = cluster.redis(0).await;
            let key = format!("k{client}");
            let mut command = Vec::new();
            match client % 4 {
                0 => push_command(&["EVAL", &script, "1", &key], &mut command),
                _ => push_command(&[b"RESTORE", key.as_bytes(), b"0", &payload], &mut command),
            }
            redis.send(&command).await;
            redis.try_read_reply().await
        });
        let replies = join_all(clients).await;
        assert!(replies.contains(&Some("+OK".to_owned())), "{replies:?}");
        // Memory holds only a few of the values. Nothing else is a reason to refuse or disconnect a client.
        let is_expected =
            |reply: &String| ["+OK", "-OOM", "-LOADING"].iter().any(|code| reply.starts_with(code));
        assert!(replies.iter().all(|reply| reply.as_ref().is_some_and(is_expected)), "{replies:?}");
        for node in &cluster.nodes {
            let peak = node.peak_resident_bytes() / MIB;
            // This is the formula of the limits page, with the default of `--client-memory-max`.
            assert!(peak < 32 * 5 / 4 + 256 + 96, "{peak} MiB");
        }
        cluster.check_agreement_and_restart(&["STRLEN k1", "STRLEN k2"]).await;
    }
}
