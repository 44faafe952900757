//! Selection of the active mutant, per thread or per process.

use std::cell::Cell;
use std::sync::OnceLock;

use super::Mutant;

/// The environment variable that selects the mutant (seeded bug) for the whole process.
pub const ENV_VAR: &str = "QUORATE_MUTANT";

thread_local! {
    /// This thread's override. `None` means that the process-wide selection applies.
    static THREAD_MUTANT: Cell<Option<Option<Mutant>>> = const { Cell::new(None) };
}

static PROCESS_MUTANT: OnceLock<Option<Mutant>> = OnceLock::new();

/// Returns whether `mutant` is active.
///
/// # Panics
/// If [`ENV_VAR`] names an unknown mutant, so that a typo cannot silently run without the bug.
pub fn active(mutant: Mutant) -> bool {
    let of_process = || *PROCESS_MUTANT.get_or_init(from_env);
    THREAD_MUTANT.get().unwrap_or_else(of_process) == Some(mutant)
}

fn from_env() -> Option<Mutant> {
    let name = std::env::var(ENV_VAR).ok().filter(|name| !name.is_empty())?;
    Some(name.parse().unwrap_or_else(|error| panic!("{ENV_VAR}: {error}")))
}

/// Returns the mutant that is active on this thread.
pub fn current() -> Option<Mutant> {
    Mutant::ALL.iter().copied().find(|&mutant| active(mutant))
}

/// Overrides the active mutant on this thread until the guard is dropped. `None` disables all mutants.
pub fn enter(mutant: Option<Mutant>) -> MutantGuard {
    MutantGuard(THREAD_MUTANT.replace(Some(mutant)))
}

/// Runs `work` with this mutant active on the current thread. `None` disables all mutants.
pub fn with<T>(mutant: Option<Mutant>, work: impl FnOnce() -> T) -> T {
    let _entered = enter(mutant);
    work()
}

/// A guard that restores the thread's previous mutant when dropped.
#[derive(Debug)]
pub struct MutantGuard(Option<Option<Mutant>>);

impl Drop for MutantGuard {
    fn drop(&mut self) {
        THREAD_MUTANT.set(self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_active_in_its_scope_and_thread_only() {
        with(Some(Mutant::ForgetVote), || {
            assert!(active(Mutant::ForgetVote) && !active(Mutant::ApplyTwice));
            with(None, || assert!(!active(Mutant::ForgetVote)));
            let inner = std::panic::catch_unwind(|| with(Some(Mutant::ApplyTwice), || panic!("inside")));
            assert!(inner.is_err() && active(Mutant::ForgetVote));
            let elsewhere = || active(Mutant::ForgetVote);
            assert!(!std::thread::spawn(elsewhere).join().unwrap());
        });
    }
}
