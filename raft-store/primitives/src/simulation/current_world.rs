//! The simulated machine (a *world*) that the current thread runs in.
//!
//! The simulator runs all nodes on one thread, and enters a node's world while it runs that node's code.
//! Code that needs a clock or a random number calls `world()`, and uses the real source if there is no
//! world.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::rc::Rc;

/// A simulated machine's clocks and randomness. Disks and network are simulated separately.
pub trait World {
    /// Returns monotonic nanoseconds since boot, including time spent suspended.
    fn boot_ns(&self) -> u64;
    /// Returns the total time spent suspended since boot, in ms.
    fn suspended_ms(&self) -> u64;
    /// Returns the wall clock in ms since the Unix epoch. It may jump.
    fn wall_ms(&self) -> u64;
    /// Returns 64 random bits.
    fn random_u64(&self) -> u64;
    /// Returns the size of the chunks in which this machine sends large data, in bytes.
    fn chunk_bytes(&self) -> usize {
        crate::limits::CHUNK_BYTES
    }
}

thread_local! {
    /// The stack of worlds entered on this thread, innermost last.
    static WORLDS: RefCell<Vec<Rc<dyn World>>> = const { RefCell::new(Vec::new()) };
}

/// A guard that leaves the world when dropped.
#[derive(Debug)]
#[must_use = "the world is left when this is dropped"]
pub struct WorldGuard {
    /// The number of simulated worlds that this thread had entered before this one.
    depth: usize,
    /// Makes the guard `!Send`: a world must be left on the thread that entered it.
    _not_send: PhantomData<*const ()>,
}

impl Drop for WorldGuard {
    fn drop(&mut self) {
        // If guards are dropped out of order, also leave the worlds entered since. Drop the worlds only after
        // the borrow ends, because their destructors may call `world()`.
        let left = WORLDS.with_borrow_mut(|worlds| {
            let depth = self.depth.min(worlds.len());
            worlds.split_off(depth)
        });
        drop(left);
    }
}

/// Enters `world` on this thread until the guard is dropped. Worlds can be nested.
pub fn enter(world: Rc<dyn World>) -> WorldGuard {
    let depth = WORLDS.with_borrow_mut(|worlds| {
        worlds.push(world);
        worlds.len() - 1
    });
    WorldGuard { depth, _not_send: PhantomData }
}

/// Returns this thread's current world, or `None` outside a simulation.
pub fn world() -> Option<Rc<dyn World>> {
    WORLDS.with_borrow(|worlds| worlds.last().cloned())
}

#[cfg(test)]
mod tests {
    use super::super::constant_world::Fixed;
    use super::*;

    fn current_boot_ns() -> Option<u64> {
        world().map(|world| world.boot_ns())
    }

    #[test]
    fn worlds_nest_and_are_thread_local() {
        assert_eq!(current_boot_ns(), None);
        let outer = enter(Rc::new(Fixed(1)));
        let inner = enter(Rc::new(Fixed(2)));
        assert_eq!(current_boot_ns(), Some(2));
        assert_eq!(
            std::thread::spawn(current_boot_ns).join().unwrap(),
            None,
            "other threads are not simulated"
        );
        drop(inner);
        assert_eq!(current_boot_ns(), Some(1));
        drop(outer);
        assert_eq!(current_boot_ns(), None);
    }

    #[test]
    fn guards_dropped_out_of_order_leave_no_world_behind() {
        let outer = enter(Rc::new(Fixed(1)));
        let inner = enter(Rc::new(Fixed(2)));
        drop(outer);
        assert_eq!(current_boot_ns(), None);
        drop(inner);
        assert_eq!(current_boot_ns(), None);
    }
}
