//! Reads of the bits of a large string, which return their result and not the string.

use crate::support::{Cluster, Redis};

/// The last bit of a string of 10 MB. Seven copies of it exceed the limit on a transaction's replies.
const LAST_BIT: usize = 79_999_999;

/// One of the two nodes has no replica of the key.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn seven_bit_reads_of_a_large_string_fit_into_a_transaction() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call(&format!("SETBIT bits {LAST_BIT} 1")).await, ":0");

    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        for (read, reply) in [
            (format!("GETBIT bits {LAST_BIT}"), ":1".to_owned()),
            (format!("BITFIELD_RO bits GET u8 0 GET u4 {}", LAST_BIT - 1), "[:0, :4]".to_owned()),
            ("BITCOUNT bits -9 -1".to_owned(), ":1".to_owned()),
            ("BITCOUNT bits".to_owned(), ":1".to_owned()),
            ("BITPOS bits 1".to_owned(), format!(":{LAST_BIT}")),
        ] {
            let reads = [read.as_str(); 7];
            let replies = [reply.as_str(); 7].join(", ");
            assert_eq!(redis.call(&read).await, reply);
            assert_eq!(redis.exec(&reads).await, format!("[{replies}]"), "{read}");

            let with_write = [&["SET {bits}other 1"][..], &reads].concat();
            assert_eq!(redis.exec(&with_write).await, format!("[+OK, {replies}]"), "{read}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bit_reads_in_a_transaction_see_its_writes_at_every_node() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        let commands = ["SET bits foobar", "BITCOUNT bits", "BITPOS bits 1", "BITFIELD_RO bits GET u8 8"];
        assert_eq!(redis.exec(&commands).await, "[+OK, :26, :1, [:111]]");
        assert_eq!(redis.call("BITCOUNT bits 1 1").await, ":6");
    }
    cluster.stop().await;
}
