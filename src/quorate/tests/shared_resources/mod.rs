//! No client can stop a node or starve other clients. Each test runs three processes, with one group and with
//! three.

mod connections;
mod cpu;
mod memory;
mod tenants;

use crate::support::{Redis, request};

/// Locked by each test that saturates the CPUs on purpose. Two of them would make each other's requests time
/// out.
static CPUS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Sends commands as a pipeline, and returns their replies.
async fn pipeline(redis: &mut Redis, commands: &[String]) -> Vec<String> {
    redis.send(&commands.iter().flat_map(|command| request(command)).collect::<Vec<_>>()).await;
    let mut replies = Vec::new();
    for _ in commands {
        replies.push(redis.read_reply().await);
    }
    replies
}

/// Returns the numbers below `count`, as arguments.
fn numbers(count: usize) -> String {
    (0..count).map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
}
