//! A cluster of three nodes in one test.

use std::net::TcpListener;

use quorate_embed::{Builder, Condition, ErrorKind, Ttl};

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
    let version = one.set("colour", "red", Ttl::Never).await?;
    let taken = two.set_if("colour", "green", Ttl::Never, Condition::Absent).await;
    assert_eq!(taken.map_err(|error| error.kind), Err(ErrorKind::VersionMismatch));

    // Two nodes are still a quorum.
    one.shutdown().await?;
    three.set_if("colour", "blue", Ttl::Never, Condition::Version(version)).await?;

    // The first node opens its directory again, and catches up.
    let one = start(1).await?;
    one.ready().await?;
    assert_eq!(one.get("colour").await?.map(|entry| entry.value), Some("blue".into()));

    tokio::try_join!(one.shutdown(), two.shutdown(), three.shutdown())?;
    Ok(())
}
