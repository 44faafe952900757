//! TODO

pub mod clock;
pub mod outcome;
pub mod random;
pub mod redact;
