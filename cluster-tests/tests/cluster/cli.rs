//! CLI exit codes, which scripts rely on: 0 is success, 2 invalid usage, 3 not found, 4 a conflict (a
//! failed condition, or a node that must not stop), 5 unavailable, and 6 an unknown outcome.

use quorate_harness::cluster::Options;
use quorate_harness::{admin, ports, wait};

use crate::support::{HEALED_WITHIN, quorate, with_cluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_codes_report_the_result() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let node = cluster.http(1)?;
        assert_eq!(quorate(node, &["get", "absent"]).await?.0, 3);
        assert_eq!(quorate(node, &["set", "user", "Ann"]).await?.0, 0);
        let (code, stdout) = quorate(cluster.http(2)?, &["get", "user", "--output", "raw"]).await?;
        assert_eq!((code, stdout.trim_end()), (0, "Ann"));
        assert_eq!(quorate(node, &["set", "user", "Bob", "--if-version", "999999999"]).await?.0, 4);
        assert_eq!(quorate(node, &["set", "user", "Bob", "--if-absent"]).await?.0, 4);
        assert_eq!(quorate(ports::free()?, &["get", "user"]).await?.0, 5);
        assert_eq!(quorate(node, &["set", "user"]).await?.0, 2);
        assert_eq!(quorate(node, &["status"]).await?.0, 0);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_code_reports_write_outcome_without_quorum() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let last = cluster.http(3)?;
        cluster.kill(1)?;
        cluster.kill(2)?;
        let (code, _) = quorate(last, &["set", "user", "Ann"]).await?;
        assert!([5, 6].contains(&code), "unavailable or unknown, not {code}");
        assert_eq!(quorate(last, &["get", "user"]).await?.0, 5);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_voters_of_three_are_degraded_and_neither_may_stop() -> anyhow::Result<()> {
    with_cluster(3, Options { groups: Some(1), ..Options::default() }, async |cluster| {
        let node = cluster.http(1)?;
        let exits_with =
            async |code, arguments| quorate(node, arguments).await.ok().filter(|ran| ran.0 == code);
        let may_stop = ["node", "ok-to-stop", "2"];
        wait::until("node 2 may stop", HEALED_WITHIN, async || exits_with(0, &may_stop).await).await?;
        cluster.kill(3)?;
        assert_eq!(quorate(node, &may_stop).await?.0, 4, "the leader may not have missed node 3 yet");
        admin::remove_node(node, 3).await?;
        assert_eq!(quorate(node, &may_stop).await?.0, 4);
        let (code, findings) = quorate(node, &["doctor"]).await?;
        assert!(code != 0 && findings.contains("2 of 3 voters caught up"), "{findings}");
        assert!(quorate(node, &["status"]).await?.1.contains("HEALTH   degraded"));
        Ok(())
    })
    .await
}
