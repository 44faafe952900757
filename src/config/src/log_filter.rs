//! The process's log filter, which can be changed at run time.
//!
//! Logging belongs to the process rather than to a node, so this state is global. The code that initialises
//! logging registers a reload callback. If other code initialised logging, as in a test or a simulator, the
//! filter cannot be changed.

use std::sync::OnceLock;

use parking_lot::Mutex;

use crate::limits::LOG_FILTER_BYTES_MAX;
use crate::spelling::closest;

/// Replaces the active filter.
type ReloadFilter = Box<dyn Fn(&str) -> Result<(), LogFilterError> + Send + Sync>;

/// The active filter and its reload callback.
struct FilterControl {
    filter: Mutex<String>,
    change: ReloadFilter,
}

static CONTROL: OnceLock<FilterControl> = OnceLock::new();

/// An error from reading or changing the log filter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogFilterError {
    /// Logging was not initialised by this binary.
    #[error("the log filter cannot be changed: logging in this process was not set up by Quorate")]
    NotRegistered,
    /// The filter is malformed.
    #[error("{0}")]
    Invalid(String),
}

/// Checks that `filter` is a comma-separated list of `LEVEL` and `TARGET=LEVEL`.
///
/// `tracing` reads any other word as a target, so a misspelt level would silently turn the log off.
///
/// # Errors
/// [`LogFilterError::Invalid`] for a malformed target or an unknown level. The message suggests the level
/// that was probably meant.
pub fn validate(filter: &str) -> Result<(), LogFilterError> {
    const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];
    for directive in filter.split(',').filter(|directive| !directive.is_empty()) {
        let (target, level) = directive.split_once('=').unwrap_or(("", directive));
        if !target.chars().all(|c| c.is_ascii_alphanumeric() || "_:-.".contains(c)) {
            return Err(LogFilterError::Invalid(format!("{target:?} is not a valid log target")));
        }
        if !LEVELS.iter().any(|known| known.eq_ignore_ascii_case(level)) {
            let remedy = match closest(level, &LEVELS) {
                Some(known) => format!("did you mean {known}?"),
                None => format!("expected one of {}, or TARGET=LEVEL", LEVELS.join(", ")),
            };
            return Err(LogFilterError::Invalid(format!("unknown log level {level:?}; {remedy}")));
        }
    }
    Ok(())
}

/// Registers the initial `filter` and the callback that changes it. Only the first call has an effect.
pub fn register(filter: &str, change: impl Fn(&str) -> Result<(), LogFilterError> + Send + Sync + 'static) {
    // Logging is initialised only once per process, so a second registration is ignored.
    let _ = CONTROL.set(FilterControl { filter: Mutex::new(filter.to_owned()), change: Box::new(change) });
}

/// Returns the filter in use.
///
/// # Errors
/// [`LogFilterError::NotRegistered`] if [`register`] was not called.
pub fn filter() -> Result<String, LogFilterError> {
    Ok(CONTROL.get().ok_or(LogFilterError::NotRegistered)?.filter.lock().clone())
}

/// Changes the filter until the process ends. Returns the previous one.
///
/// # Errors
/// The filter could not be changed, and the previous one stays in use.
pub fn set(filter: &str) -> Result<String, LogFilterError> {
    CONTROL.get().ok_or(LogFilterError::NotRegistered)?.set(filter)
}

impl FilterControl {
    fn set(&self, filter: &str) -> Result<String, LogFilterError> {
        let filter = filter.trim();
        if !(1..=LOG_FILTER_BYTES_MAX).contains(&filter.len()) {
            return Err(LogFilterError::Invalid(format!(
                "a log filter must be 1 to {LOG_FILTER_BYTES_MAX} bytes long"
            )));
        }
        // The lock is held throughout, so that the stored text is always the filter in use.
        let mut current = self.filter.lock();
        (self.change)(filter)?;
        Ok(std::mem::replace(&mut current, filter.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a control whose filter is "info", and whose logger rejects only the filter "odd".
    fn control() -> FilterControl {
        let change: ReloadFilter = Box::new(|filter| match filter {
            "odd" => Err(LogFilterError::Invalid("it is odd".to_owned())),
            _ => Ok(()),
        });
        FilterControl { filter: Mutex::new("info".to_owned()), change }
    }

    #[test]
    fn set_replaces_filter_and_returns_previous() {
        let control = control();
        assert_eq!(control.set(" debug,openraft=warn "), Ok("info".to_owned()));
        assert_eq!(*control.filter.lock(), "debug,openraft=warn");
    }

    #[test]
    fn invalid_filter_changes_nothing() {
        let control = control();
        assert_eq!(control.set("odd"), Err(LogFilterError::Invalid("it is odd".to_owned())));
        for length in [0, LOG_FILTER_BYTES_MAX + 1] {
            assert!(matches!(control.set(&"x".repeat(length)), Err(LogFilterError::Invalid(_))), "{length}");
        }
        assert_eq!(*control.filter.lock(), "info");
    }

    #[test]
    fn misspelt_level_is_refused_with_a_suggestion() {
        assert_eq!(validate("INFO,openraft=off,quorate::request=debug"), Ok(()));
        for filter in ["wran", "warning", "info,openraft=wran"] {
            assert!(validate(filter).unwrap_err().to_string().ends_with("did you mean warn?"), "{filter}");
        }
        assert!(validate("verbose").unwrap_err().to_string().contains("expected one of error, warn"));
    }
}
