//! Makes the standard library's randomness deterministic on a simulation thread.
//!
//! `HashMap` iteration order and tokio's choice among `select!` branches depend on keys that the standard
//! library gets from `getrandom` once per thread. That symbol is resolved at link time, so this module
//! overrides it (as mad-turmoil does). Each simulation runs on a fresh thread that has no keys yet. On all
//! other threads the override makes the real system call.
//!
//! The override needs `unsafe` because it is a C function that takes a pointer and a length.

use std::cell::RefCell;
use std::ffi::{c_uint, c_void};

use rand::Rng;
use rand::rngs::StdRng;

use crate::world::seed::Seed;

thread_local! {
    static SEEDED: RefCell<Option<StdRng>> = const { RefCell::new(None) };
}

/// A guard that makes this thread's randomness come from a seed until it is dropped.
#[derive(Debug)]
pub struct Seeded(());

impl Seeded {
    /// Seeds this thread's randomness. Call it once, before anything else on a fresh thread.
    pub fn begin(seed: Seed) -> Self {
        SEEDED.set(Some(seed.stream("entropy")));
        Self(())
    }
}

impl Drop for Seeded {
    fn drop(&mut self) {
        SEEDED.set(None);
    }
}

/// Fills `bytes` from the seed. Returns `false` if no simulation is running on this thread.
fn fill(bytes: &mut [u8]) -> bool {
    let seeded = |random: &RefCell<Option<StdRng>>| match random.borrow_mut().as_mut() {
        Some(random) => {
            random.fill_bytes(bytes);
            true
        }
        None => false,
    };
    // Thread-locals may already be destroyed while the thread exits.
    SEEDED.try_with(seeded).unwrap_or(false)
}

/// Overrides libc's `getrandom`: fills `buffer` with up to `length` random bytes and returns their number, or
/// -1.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes and not be accessed concurrently.
#[allow(unsafe_code, reason = "the standard library finds its source of randomness by its C name only")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    if buffer.is_null() {
        return if length == 0 { 0 } else { -1 };
    }
    // SAFETY: the caller guarantees the pointer and length. The bytes are zeroed first, so none is read
    // uninitialised.
    let bytes = unsafe {
        buffer.cast::<u8>().write_bytes(0, length);
        std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length)
    };
    if fill(bytes) {
        return length.cast_signed();
    }
    match rustix::rand::getrandom(bytes, rustix::rand::GetRandomFlags::from_bits_retain(flags)) {
        Ok(filled) => filled.cast_signed(),
        Err(_) => -1,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn order(seed: Option<u64>) -> Vec<u32> {
        let work = move || {
            let _seeded = seed.map(|seed| Seeded::begin(Seed(seed)));
            let map: HashMap<u32, ()> = (0..64).map(|number| (number, ())).collect();
            map.into_keys().collect()
        };
        std::thread::spawn(work).join().unwrap()
    }

    #[test]
    fn hash_map_order_is_deterministic_only_when_seeded() {
        assert_eq!(order(Some(1)), order(Some(1)));
        assert_ne!(order(Some(1)), order(Some(2)));
        assert_ne!(order(None), order(None), "without a seed, the system's randomness is used");
    }
}
