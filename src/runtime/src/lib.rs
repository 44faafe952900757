//! Runtime utilities that complement tokio: clocks, random numbers, task supervision, batching, and limits
//! on what clients may use.
//!
//! | Module | Provides |
//! |---|---|
//! | [`clock`], [`random`] | Boot time, wall time and random numbers |
//! | [`task_supervision`] | Supervision of long-lived tasks, and cooperative yielding |
//! | [`batching`] | Batches, in which concurrent requests share one execution |
//! | [`client_memory`], [`byte_queue`], [`rate_limit`] | Limits on clients' memory and request rate |
//!
//! Call [`clock`] and [`random`] instead of `SystemTime` and `rand`, so that the simulator can provide both
//! (feature `simulation`). Applications link this crate through `quorate-client`, so it knows nothing of
//! commands, Raft or the settings.

#![forbid(unsafe_code)]

pub mod batching;
pub mod byte_queue;
pub mod client_memory;
pub mod clock;
pub mod limits;
pub mod random;
pub mod rate_limit;
pub mod task_supervision;
