//! Power-loss simulation: the power supply shared by a machine's disks, and the random generator that decides
//! which unsynced writes survive.

use std::sync::Arc;

use parking_lot::Mutex;

/// A small random number generator for tests (xorshift64*, Vigna 2016).
#[derive(Debug, Clone)]
pub struct TestRng(pub u64);

impl TestRng {
    /// Returns a number below `limit`.
    pub fn below(&mut self, limit: u64) -> u64 {
        // A state of 0 would stay 0 forever.
        self.0 = self.0.max(1);
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32) % limit.max(1)
    }
}

#[derive(Debug, Default)]
struct State {
    operations: u64,
    cut_at: Option<u64>,
}

/// A power supply that counts the operations of its disks, and fails at a given one. Clones share the same
/// supply.
#[derive(Debug, Default, Clone)]
pub struct Power(Arc<Mutex<State>>);

impl Power {
    /// Creates a supply that fails at the `nth` operation (0 is the first) and stays off.
    pub fn cut_at(nth: u64) -> Self {
        Self(Arc::new(Mutex::new(State { operations: 0, cut_at: Some(nth) })))
    }

    /// Counts an operation, and returns whether there is power for it.
    pub fn operate(&self) -> bool {
        let mut state = self.0.lock();
        state.operations += 1;
        state.cut_at.is_none_or(|cut| state.operations <= cut)
    }

    /// Returns the number of operations so far, including those without power.
    pub fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    /// Returns whether the power has been cut.
    pub fn is_cut(&self) -> bool {
        let state = self.0.lock();
        state.cut_at.is_some_and(|cut| state.operations > cut)
    }
}
