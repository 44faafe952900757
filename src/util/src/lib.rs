//! The few utilities that both the server and the client library need.
//!
//! - [`clock`] reads boot time and wall time, and [`random`] returns random numbers. Call them instead of
//!   `SystemTime` and `rand`, so that the simulator can provide both (feature `simulation`).
//! - [`outcome::Outcome`] states whether a failed write may have been applied.
//! - [`redact`] masks the credentials in a URL. Use it before a URL is printed or logged.
//!
//! Applications link this crate through `quorate-client`, so it knows nothing of the server. Code that only
//! the server shares belongs in `quorate-common`.

#![forbid(unsafe_code)]

pub mod clock;
pub mod outcome;
pub mod random;
pub mod redact;
