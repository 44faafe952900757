//! Spawns tasks without compiling tokio's task machinery for each of them.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Like [`tokio::spawn`], but boxes the future, which costs one more allocation. tokio compiles about 15 KB
/// of code for each type of future that it spawns, and all boxed futures have the same type.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(task))
}

/// Like [`spawn`], for a task that is spawned for each request. The future is built in its allocation, so a
/// large one is not copied.
pub fn spawn_with<F: Future<Output = ()> + Send + 'static>(build: impl FnOnce() -> F) -> JoinHandle<()> {
    let task: Box<F> = Box::write(Box::new_uninit(), build());
    spawn_boxed(Box::into_pin(task))
}

fn spawn_boxed(task: Pin<Box<dyn Future<Output = ()> + Send>>) -> JoinHandle<()> {
    tokio::spawn(task)
}
