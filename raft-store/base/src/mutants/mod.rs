//! Mutants: seeded bugs that verify that the test suites can detect real ones.
//!
//! `mutant!(Name)` returns whether that bug is active, and `mutant!(Name => …)` runs the given code if it is.
//! Without the `mutants` feature, which no released binary enables, the first is `false` and the second does
//! nothing.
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
