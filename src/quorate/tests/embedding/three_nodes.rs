//! A cluster of three nodes in one test.

use std::net::TcpListener;

use quorate_embed::Builder;
use quorate_embed::client::Put;

#[tokio::test]
async fn three_nodes_survive_the_loss_of_one() -> anyhow::Result<()> {
    // The nodes must know each other's addresses in advance, so the system chooses three free ports.
    let bind = || TcpListener::bind("127.0.0.1:0");
    let ports = [bind()?, bind()?, bind()?];
    let mut peers = Vec::new();
    for port in ports {
        peers.push(port.local_addr()?.to_string());
    }

    let dir = tempfile::tempdir()?;
    let start = |id: usize| {
        Builder::new(dir.path().join(id.to_string()), 64 << 20)
            .set("id", id)
            .set("peer", &peers[id - 1])
            .set("seeds", peers.join(","))
            .set("bootstrap-expect", 3)
            .set("log-segment", "1MiB")
            .start()
    };
    let (one, two, three) = tokio::try_join!(start(1), start(2), start(3))?;
    tokio::try_join!(one.ready(), two.ready(), three.ready())?;

    // Every node sees a write as soon as it is acknowledged.
    let written = one.client().put("colour", "red").await?;
    let taken = two.client().put("colour", Put::new("green").if_absent()).await;
    assert!(taken.is_err_and(|error| error.is_version_mismatch()));

    // Two nodes are still a quorum.
    one.shutdown().await?;
    three.client().put("colour", Put::new("blue").if_version(written.version)).await?;

    // The first node opens its directory again, and catches up.
    let one = start(1).await?;
    one.ready().await?;
    let entry = one.client().get("colour").await?;
    assert!(entry.is_some_and(|entry| entry.value.text() == Some("blue")));

    tokio::try_join!(one.shutdown(), two.shutdown(), three.shutdown())?;
    Ok(())
}
