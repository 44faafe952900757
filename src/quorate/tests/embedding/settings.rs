//! The settings and the memory budget of an embedded node.

use quorate_embed::{Builder, NodeError};

use super::{builder, ready, with_listeners};
use crate::support::Redis;

#[tokio::test]
async fn invalid_settings_are_refused_before_anything_is_created() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let data = dir.path().join("data");
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, "threads = 4").unwrap();

    for (builder, expected) in [
        (Builder::new(&data, 1 << 20), "at least 57MiB"),
        (builder(&data).set("seed", "a:1"), "did you mean `seeds`?"),
        (builder(&data).set("groups", "many"), "--groups"),
        (builder(&data).set("heartbeat", "1s"), "--election-min"),
        (builder(&data).set("seeds", "a:1"), "set --peer"),
        (builder(&data).set("log", "debug"), "--log is only for `quorate serve`"),
        (builder(&data).set("dbfilename", "dump.rdb"), "--dbfilename is only for"),
        (builder(&data).config_file(&file), "--threads is only for"),
        (builder(&data).config_file(dir.path().join("absent")), "cannot read"),
    ] {
        let error = builder.start().await.unwrap_err();
        assert!(matches!(&error, NodeError::InvalidSettings(text) if text.contains(expected)), "{error}");
    }
    assert!(!data.exists());
}

#[tokio::test]
async fn values_override_the_file_and_the_budget_limits_both() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, "id = 5\nmaxmemory = '1GiB'").unwrap();
    let node = ready(with_listeners(builder(&dir.path().join("data"))).config_file(file).set("id", 6)).await;
    assert_eq!(node.id(), 6);

    // The budget is 128 MiB, and must have space for the buffers and for the data twice.
    let mut redis = Redis::connect(node.resp_addr().unwrap()).await;
    let limit = redis.call("CONFIG GET maxmemory").await;
    assert!(limit.contains(&(41 << 20).to_string()) || limit.contains(&(40 << 20).to_string()), "{limit}");
    let refused = redis.call("CONFIG SET maxmemory 64mb").await;
    assert!(refused.contains("does not fit"), "{refused}");

    node.shutdown().await.unwrap();
}
