//! Mutants: seeded bugs that verify that the test suites can detect real ones.
//!
//! A seeded bug is a failpoint: one line that a reader can skip, and that never surrounds the correct code.
//!
//! - `mutant!(Name => …)` runs the given code if that bug is active, typically an early return.
//! - `mutant!(Name => let variable = …)` replaces the value of an existing variable if it is.
//! - `mutant!(Name)` returns whether it is.
//!
//! Without the `mutants` feature, which no released binary enables, the first two do nothing and the last is
//! `false`.
//!
//! At most one mutant is active at a time. `with` selects one for the current thread, as the simulator does
//! for each seed. Otherwise the environment variable `QUORATE_MUTANT` selects one for the whole process.

#[cfg(feature = "mutants")]
mod active;
#[cfg(feature = "mutants")]
mod catalogue;

#[cfg(feature = "mutants")]
pub use active::{ENV_VAR, MutantGuard, active, current, enter, with};
#[cfg(feature = "mutants")]
pub use catalogue::{Mutant, UnknownMutant};

/// A seeded bug: see the module [`mutants`](self).
#[cfg(feature = "mutants")]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutants::active($crate::mutants::Mutant::$name)
    };
    ($name:ident => let $variable:ident = $value:expr) => {
        let $variable = if $crate::mutant!($name) { $value } else { $variable };
    };
    ($name:ident => $($bug:tt)+) => {
        if $crate::mutants::active($crate::mutants::Mutant::$name) {
            $($bug)+
        }
    };
}

/// A seeded bug, which is compiled out in this build.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        false
    };
    ($name:ident => $($bug:tt)+) => {};
}
