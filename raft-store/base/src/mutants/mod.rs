//! Seeded bugs, which test the tests: a suite that does not catch them proves nothing when it passes.
//!
//! `mutant!(Name)` returns whether that bug is active. `mutant!(Name => …)` runs the code of the bug if it is
//! active. Without the feature `mutants`, the first is `false` and the second does nothing. Nothing that is
//! shipped has this feature.
//!
//! At most one bug is active at a time. `with` sets the bug of its thread, as a simulation does around a
//! seed. Outside of `with`, the environment names the bug of the whole process (`VARIABLE`).

#[cfg(feature = "mutants")]
mod catalogue;
#[cfg(feature = "mutants")]
mod active;

#[cfg(feature = "mutants")]
pub use catalogue::{Mutant, UnknownMutant};
#[cfg(feature = "mutants")]
pub use active::{Entered, VARIABLE, active, current, enter, with};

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

/// A seeded bug, which this build does not have.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        false
    };
    ($name:ident => $($bug:tt)+) => {};
}
