use proptest::prelude::*;

use super::*;
use crate::validation::{MEMORY_MAX_MIN, problems};

/// Returns sizes from `min` to 1 TiB, with as many in each power of two.
fn sizes(min: u64) -> impl Strategy<Value = u64> {
    (min.ilog2()..40, any::<u64>()).prop_map(move |(bits, low)| ((1 << bits) + low % (1 << bits)).max(min))
}

fn config(memory: u64, volume: u64, memory_max: u64) -> Config {
    let host = HostLimits { memory_bytes: Some(memory), volume_bytes: Some(volume), ..HostLimits::default() };
    Config { id: 1, host, memory_max, ..Config::default() }
}

fn on_tmpfs(memory: u64, size: u64) -> Config {
    let mut config = config(memory, size, u64::MAX);
    config.host = config.host.with_tmpfs(size);
    config.fit_to_tmpfs();
    config.fit_to_host();
    config
}

proptest! {
    #[test]
    fn process_and_tmpfs_never_exceed_the_memory(
        memory in sizes(MEMORY_BYTES_MIN + VOLUME_BYTES_MIN), size in sizes(VOLUME_BYTES_MIN),
    ) {
        let config = on_tmpfs(memory, size);
        prop_assert_eq!((config.host.check(false), problems(&config)), (Ok(()), Vec::new()));
        let usable = size - config.host.withheld_bytes;
        prop_assert_eq!(config.host.volume_bytes, Some(usable));
        prop_assert!(PROCESS_BYTES + config.memory_plan().resident_bytes_max + usable <= memory);
    }

    #[test]
    fn parts_never_exceed_the_memory(limit in sizes(MEMORY_BYTES_MIN), wanted in sizes(MEMORY_MAX_MIN)) {
        // Without `..`, a new part does not compile until it is counted here.
        let MemoryPlan {
            data_bytes_max, client_bytes_max, client_bytes, value_bytes_max, proposal_bytes, round_bytes, script_bytes,
            allocator_bytes, log_cache_bytes, log_queue_bytes, append_bytes, change_bytes, backlog_bytes,
            script_cache_bytes, snapshot_write_bytes, snapshot_read_bytes, loading_groups, loading_threads,
            recovery_batch_bytes, heap_bytes_max, resident_bytes_max, retained_bytes,
        } = MemoryPlan::new(Some(limit), wanted);
        let data = wanted.min(data_bytes_max);
        let fixed = PROCESS_BYTES + data + data / FRAGMENTATION_DIVISOR + allocator_bytes;
        // A flush encodes the unflushed half of the written bytes twice.
        let snapshots = 2 * snapshot_write_bytes + snapshot_read_bytes;
        let queues = log_queue_bytes + append_bytes + change_bytes + 2 * backlog_bytes + script_cache_bytes;
        let requests = client_bytes_max + proposal_bytes.max(round_bytes) + script_bytes;
        prop_assert!(fixed + snapshots + queues + requests <= limit);
        // Four batches exist at once, and take up to four times their size when decoded.
        let for_each_group = (16 * recovery_batch_bytes).max(loading_threads as u64 * 2 * MIB);
        prop_assert!(fixed + snapshot_read_bytes + loading_groups as u64 * for_each_group <= limit);
        prop_assert!(heap_bytes_max + data / FRAGMENTATION_DIVISOR <= resident_bytes_max);
        prop_assert!(PROCESS_BYTES + resident_bytes_max <= limit);
        prop_assert!(data + retained_bytes < heap_bytes_max && log_cache_bytes < data);
        prop_assert!(client_bytes <= client_bytes_max && value_bytes_max < client_bytes);
    }

    #[test]
    fn parts_never_exceed_the_volume(volume in sizes(VOLUME_BYTES_MIN), segment in LOG_SEGMENT_MIN..=1 << 30) {
        let plan = DiskPlan::new(Some(volume), segment);
        let data = plan.data_bytes_max(volume);
        prop_assert!(data >= 2 * MIB && plan.overhead_bytes + DISK_BYTES_PER_DATA_BYTE * data <= volume);
        prop_assert!(plan.reserve_bytes < plan.resume_bytes && plan.resume_bytes <= plan.kept_free_bytes);
        prop_assert!(plan.snapshot_reserve_bytes < plan.kept_free_bytes);
    }

    #[test]
    fn fitted_configuration_is_valid_and_stays_the_same(
        memory in sizes(MEMORY_BYTES_MIN), volume in sizes(1), wanted in sizes(MEMORY_MAX_MIN),
    ) {
        let mut config = config(memory, volume, wanted);
        config.fit_to_host();
        prop_assert_eq!(problems(&config), [""; 0]);
        prop_assert_eq!(config.fit_to_host(), []);
    }

    #[test]
    fn needed_resources_suffice(data in sizes(MEMORY_MAX_MIN)) {
        let volume = DiskPlan::volume_needed(data);
        let config = config(MemoryPlan::memory_needed(data), volume, data);
        prop_assert!(config.memory_plan().data_bytes_max >= data);
        prop_assert!(config.disk_plan().data_bytes_max(volume) >= data);
    }
}

#[test]
fn large_machine_lowers_nothing() {
    let mut config = config(24 << 30, 100 << 30, 4 << 30);
    assert_eq!(config.fit_to_host(), []);
    assert_eq!((config.client_bytes(), config.memory_plan().proposal_bytes), (512 * MIB, 256 * MIB));
}

#[test]
fn host_that_is_too_small_is_refused_with_the_minimum() {
    let host = |memory, volume| config(memory * MIB, volume * MIB, 0).host;

    // The argument of `check` says whether the node already has data. Such a node starts on a disk of any
    // size.
    assert!(host(47, 64).check(true).unwrap_err().to_string().contains("at least 48MiB"));
    assert!(host(48, 31).check(false).unwrap_err().to_string().contains("at least 32MiB"));
    assert_eq!((host(48, 32).check(false), host(48, 0).check(true)), (Ok(()), Ok(())));
}

#[test]
fn data_on_a_tmpfs_is_evicted_before_the_volume_is_full() {
    let config = on_tmpfs(128 * MIB, 12 << 30);

    // The files of a tmpfs count as memory, so the data directory gets only 9/16 of the 128 MiB.
    assert_eq!((config.host.volume_bytes, config.memory_max), (Some(72 * MIB), 16 * MIB));
    assert_eq!(on_tmpfs(1 << 30, 12 << 30).memory_max, 172 * MIB);
    let refusal = on_tmpfs(79 * MIB, 12 << 30).host.check(false).unwrap_err().to_string();
    assert!(refusal.contains("tmpfs") && refusal.contains("at least 80MiB"), "{refusal}");
}

#[test]
fn gaps_lower_the_limit_only_if_they_do_not_fit_beside_the_data() {
    // Gaps are memory that the process holds but does not use, because of fragmentation. This plan has 191
    // MiB for data plus gaps: 176 for data, and 15 to spare. The limit never falls below a quarter
    // of `memory_max`.
    let plan = MemoryPlan::new(Some(256 * MIB), u64::MAX);
    let limit = |memory_max, gaps| plan.limit_beside_gaps(memory_max * MIB, gaps * MIB) / MIB;
    assert_eq!([limit(176, 0), limit(176, 15), limit(176, 80), limit(176, 200)], [176, 176, 111, 44]);
    assert_eq!([limit(100, 80), limit(100, 110)], [100, 81]);
}

#[test]
fn limits_page_shows_the_plan() {
    let page = include_str!("../../../../docs/reference/limits.md");
    for limit in [128 * MIB, 256 * MIB, 512 * MIB, 1 << 30, 4 << 30] {
        let memory_max = MemoryPlan::container_default(limit);
        let default = MemoryPlan::new(Some(limit), memory_max);
        let highest = MemoryPlan::new(Some(limit), u64::MAX);
        let pair =
            |part: fn(&MemoryPlan) -> u64| format!("{} / {}", part(&default) / MIB, part(&highest) / MIB);
        let row = format!(
            "| {} | {} / {} | {} | {} | {} |",
            limit / MIB,
            memory_max / MIB,
            highest.data_bytes_max / MIB,
            pair(|plan| plan.client_bytes),
            pair(|plan| plan.value_bytes_max),
            default.script_bytes / MIB
        );
        assert!(page.contains(&row), "{row}");
    }
    for volume in [64 * MIB, 256 * MIB, 1 << 30, 16 << 30] {
        let plan = DiskPlan::new(Some(volume), Config::default().log_segment);
        let parts = [volume, plan.data_bytes_max(volume), plan.segment_bytes, plan.reserve_bytes];
        let row = format!("| {} |", parts.map(|bytes| (bytes / MIB).to_string()).join(" | "));
        assert!(page.contains(&row), "{row}");
    }
}
