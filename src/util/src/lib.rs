//! TODO

#![forbid(unsafe_code)]

pub mod clock;
pub mod outcome;
pub mod random;
pub mod redact;
