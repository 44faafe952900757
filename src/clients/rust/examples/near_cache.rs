//! An example of client-side caching with invalidation. With `quorate demo` running:
//!
//! ```text
//! cargo run --release -p quorate-client --example near_cache
//! ```

#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::time::{Duration, Instant};

use quorate_client::{Client, ClientError, NearCache, NearCacheOptions, Put};

/// How many users there are.
const USERS: usize = 1000;
/// The duration of the read measurement.
const MEASURED: Duration = Duration::from_secs(3);

fn name_of(user: usize) -> String {
    format!("user:{user}")
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    // One reachable node is enough to connect.
    let client = Client::connect(["127.0.0.1:7070", "127.0.0.1:7071", "127.0.0.1:7072"])?;
    for user in 0..USERS {
        client.put(name_of(user), Put::new("Ann").expires_in(Duration::from_secs(600))).await?;
    }

    let mut options = NearCacheOptions::default();
    options.prefix = "user:".into();
    // No read returns a value that is staler than this.
    options.max_age = Duration::from_secs(3);
    let cache = NearCache::new(client.clone(), options);
    let keys: Vec<String> = (0..USERS).map(name_of).collect();
    let started = Instant::now();
    let mut reads = 0;
    let mut oldest = Duration::ZERO;
    while started.elapsed() < MEASURED {
        for key in &keys {
            oldest = oldest.max(cache.get(key).await?.age);
        }
        reads += keys.len();
        // Yield, because the task that receives invalidations runs on this thread too.
        tokio::task::yield_now().await;
    }
    let each_second = reads as f64 / started.elapsed().as_secs_f64() / 1e6;
    println!("{each_second:.1} million reads a second, none older than {} ms", oldest.as_millis());

    // Change a key without going through the cache.
    let written = client.put(&keys[7], "Bob").await?;
    let changed = Instant::now();
    while cache.get(&keys[7]).await?.entry.map(|entry| entry.version) != Some(written.version) {
        tokio::task::yield_now().await;
    }
    println!("a change was seen after {:.1} ms", changed.elapsed().as_secs_f64() * 1000.0);
    Ok(())
}
