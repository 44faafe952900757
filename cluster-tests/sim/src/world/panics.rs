//! Collects panics in the simulated code. tokio catches task panics, and the task may never be joined, so
//! they would otherwise go unnoticed.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// A guard that collects this thread's panics instead of printing them.
#[derive(Debug)]
pub(crate) struct PanicCollector(());

impl PanicCollector {
    /// Starts collecting.
    pub(crate) fn begin() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let before = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                if !collect(&panic.to_string()) {
                    before(panic);
                }
            }));
        });
        PANICS.set(Some(Vec::new()));
        Self(())
    }
}

impl Drop for PanicCollector {
    fn drop(&mut self) {
        PANICS.set(None);
    }
}

/// Records a panic. Returns `false` if this thread is not collecting.
fn collect(panic: &str) -> bool {
    let add = |collected: &RefCell<Option<Vec<String>>>| match collected.borrow_mut().as_mut() {
        Some(panics) => {
            panics.push(panic.to_owned());
            true
        }
        None => false,
    };
    PANICS.try_with(add).unwrap_or(false)
}

/// Takes the panic messages collected since the last call.
pub(crate) fn take() -> Option<String> {
    PANICS.with_borrow_mut(|panics| {
        let panics = panics.as_mut().filter(|panics| !panics.is_empty())?;
        Some(std::mem::take(panics).join("; "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_in_a_task_is_collected() {
        let _collector = PanicCollector::begin();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let joined = runtime.block_on(async { tokio::spawn(async { panic!("a panic of a task") }).await });
        assert!(joined.is_err());
        assert!(take().unwrap().contains("a panic of a task"));
        assert_eq!(take(), None);
    }
}
