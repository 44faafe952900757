//! Tests the limit on resident memory. The test measures its whole process, so it is alone in this binary.

#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::hint::black_box;

#[global_allocator]
static ALLOCATOR: quorate_alloc::Allocator = quorate_alloc::Allocator;

const MIB: usize = 1 << 20;

#[test]
fn large_blocks_that_replace_small_ones_stay_within_the_limit() {
    const RESIDENT_BYTES_MAX: usize = 80 * MIB;
    quorate_alloc::configure_malloc(MIB, 1, RESIDENT_BYTES_MAX);
    let before = quorate_alloc::resident_bytes().unwrap();
    let mut runs = Vec::new();
    for _ in 0..64 {
        runs.push(black_box(vec![vec![1_u8; MIB / 16]; 16]));
    }
    for run in &mut runs {
        // The block that remains keeps the gap too small for the new one.
        run.truncate(1);
        run.push(black_box(vec![1; MIB]));
        let resident = (quorate_alloc::resident_bytes().unwrap() - before) as usize;
        // A check is due after each second block.
        assert!(resident <= RESIDENT_BYTES_MAX + 2 * MIB, "{} MiB are resident", resident / MIB);
    }
}
