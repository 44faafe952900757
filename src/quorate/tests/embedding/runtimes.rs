//! A node's requests depend on neither the runtime nor the task of their caller.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::runtime;
use tokio::time::timeout;

use super::{builder, ready, two_voters};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_from_a_runtime_that_ends_stops_no_other_read() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let [one, two] = two_voters(dir.path()).await;

    let clients = [one.client(), two.client()];
    let other_thread = std::thread::spawn(move || {
        let other_runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _entered = other_runtime.enter();
        for client in clients {
            let _ = client.get("a").now_or_never();
        }
    });
    other_thread.join().unwrap();

    for node in [&one, &two] {
        let read = timeout(Duration::from_secs(10), node.client().get("a")).await;
        assert!(matches!(read, Ok(Ok(None))), "{read:?}");
    }
}

#[tokio::test]
async fn loop_of_reads_lets_other_tasks_run() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(builder(dir.path())).await;
    let client = node.client();
    let lets_others_run = async || {
        let other = tokio::spawn(async {});
        for _ in 0..500 {
            let _ = client.get("a").await;
        }
        other.is_finished()
    };

    assert!(lets_others_run().await);
    node.shutdown().await.unwrap();
    assert!(lets_others_run().await, "after the shutdown");
}
