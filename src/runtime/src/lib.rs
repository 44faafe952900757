//! What running code needs beside tokio: clocks and random numbers.
//!
//! [`clock`] reads boot time and wall time, and [`random`] returns random numbers. Call them instead of
//! `SystemTime` and `rand`, so that the simulator can provide both (feature `simulation`).

#![forbid(unsafe_code)]

pub mod clock;
pub mod random;
