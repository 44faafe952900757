//! The filter of the process's log, which can be changed while the process runs.
//!
//! A log belongs to a process and not to a node, so this state is global. The code that starts the log passes
//! in how to change its filter. If other code started the log, as in a test or a simulator, the filter cannot
//! be changed.

use std::sync::OnceLock;

use parking_lot::Mutex;

use crate::limits::LOG_FILTER_BYTES_MAX;

/// Replaces the filter in use. The error is a sentence for the user.
type LevelChange = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// The filter in use, and the function that changes it.
struct Control {
    filter: Mutex<String>,
    change: LevelChange,
}

static CONTROL: OnceLock<Control> = OnceLock::new();

/// The reason why the filter was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// This program did not start the log of the process.
    #[error("the log of this process has no filter that could be changed")]
    NoLog,
    /// The text is not a filter.
    #[error("{0}")]
    Invalid(String),
}

/// Notes that the log was started with `filter`, and how to change it. Only the first call has an effect.
pub fn started(filter: &str, change: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static) {
    // A process starts its log only once.
    let _ = CONTROL.set(Control { filter: Mutex::new(filter.to_owned()), change: Box::new(change) });
}

/// Returns the filter in use.
///
/// # Errors
/// [`LevelError::NoLog`].
pub fn filter() -> Result<String, LevelError> {
    Ok(CONTROL.get().ok_or(LevelError::NoLog)?.filter.lock().clone())
}

/// Changes the filter until the process ends. Returns the previous one.
///
/// # Errors
/// The filter could not be changed, and the previous one stays in use.
pub fn set(filter: &str) -> Result<String, LevelError> {
    CONTROL.get().ok_or(LevelError::NoLog)?.set(filter)
}

impl Control {
    fn set(&self, filter: &str) -> Result<String, LevelError> {
        let filter = filter.trim();
        if !(1..=LOG_FILTER_BYTES_MAX).contains(&filter.len()) {
            return Err(LevelError::Invalid(format!("a filter has 1 to {LOG_FILTER_BYTES_MAX} bytes")));
        }
        // The lock is held throughout, so that the stored text is always the filter in use.
        let mut current = self.filter.lock();
        (self.change)(filter).map_err(LevelError::Invalid)?;
        Ok(std::mem::replace(&mut current, filter.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn control() -> Control {
        let change: LevelChange = Box::new(|filter| match filter {
            "odd" => Err("it is odd".to_owned()),
            _ => Ok(()),
        });
        Control { filter: Mutex::new("info".to_owned()), change }
    }

    #[test]
    fn a_filter_is_told_once_it_is_in_use() {
        let control = control();
        assert_eq!(control.set(" debug,openraft=warn "), Ok("info".to_owned()));
        assert_eq!(*control.filter.lock(), "debug,openraft=warn");
    }

    #[test]
    fn one_that_is_refused_changes_nothing() {
        let control = control();
        assert_eq!(control.set("odd"), Err(LevelError::Invalid("it is odd".to_owned())));
        for length in [0, LOG_FILTER_BYTES_MAX + 1] {
            assert!(matches!(control.set(&"x".repeat(length)), Err(LevelError::Invalid(_))), "{length}");
        }
        assert_eq!(*control.filter.lock(), "info");
    }
}
