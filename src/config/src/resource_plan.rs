//! The resource plan: divides a node's memory and disk among its data and its buffers
//! (`docs/design/memory.md#resource-budgets`). It only computes, and does no I/O.
//!
//! `HostLimits` states what the machine or container provides. `MemoryPlan` and `DiskPlan` derive the size
//! of each buffer and the highest value of each setting from it, and `Config::fit_to_host` lowers the
//! settings that are too high. *Gaps* are the memory that is lost to fragmentation of the heap.
//! The *map* is the in-memory data of one Raft group, and a *volume* is the disk of the data directory.
//!
//! The plan sizes only local buffers and admission. Nothing that is read while the log is applied depends
//! on it, so replicas on unequal machines stay identical.

use quorate_primitives::limits::{IDEMPOTENCY_MEMORY_DIVISOR, REPLAY_BATCH_BYTES, VALUE_BYTES_CEILING};

use crate::units::{format_bytes, format_size};
use crate::validation::{LOG_SEGMENT_MIN, MEMORY_MAX_MIN};
use crate::{Config, ConfigError};

const MIB: u64 = 1 << 20;

/// The least memory in which a node starts, in bytes.
pub const MEMORY_BYTES_MIN: u64 = 48 * MIB;
/// The smallest disk on which a new node starts, in bytes.
pub const VOLUME_BYTES_MIN: u64 = 32 * MIB;

/// Stands for a limit that is unknown. It is so high that every part of the plan gets its largest size.
const AMPLE_BYTES: u64 = 1 << 50;
/// The memory of an idle process, with the pages of its code and what the kernel keeps for it.
const PROCESS_BYTES: u64 = 16 * MIB;
/// The buffers get this much memory, plus a tenth of the host's memory limit.
const BUFFER_BYTES_MIN: u64 = 16 * MIB;
/// The divisor for the tenth that [`BUFFER_BYTES_MIN`] mentions.
const BUFFER_DIVISOR: u64 = 10;
/// The plan allows for heap fragmentation of up to 1/N of the data.
const FRAGMENTATION_DIVISOR: u64 = 8;
/// The part of [`PROCESS_BYTES`] that is outside the heap, such as stacks. The measurement of the heap's
/// gaps includes it.
const STACK_BYTES: u64 = 4 * MIB;
/// Gaps in the heap lower the memory limit to no less than 1/N of `memory-max`.
const LOWERED_DIVISOR_MAX: u64 = 4;
/// The number of copies of a value that exist on its way to the map, in addition to its client's buffer.
pub const VALUE_COPIES: u64 = 4;
/// A snapshot takes up to one and a half times the size of its map, and the next one is written before it
/// is removed.
const DISK_BYTES_PER_DATA_BYTE: u64 = 3;
/// The file that the snapshot store deletes if it cannot open otherwise.
const RESERVE_FILE_BYTES: u64 = 4 * MIB;

/// The default `memory-max`, as a percentage of a container's limit. The keys then get 60 % of the limit.
const CONTAINER_PERCENT: u64 = 63;
/// In a small container, the default `memory-max` stays this far below the highest one, but not below half
/// of the limit. The requests get that memory, so it decides the size of the largest value.
const CONTAINER_SPARE_BYTES: u64 = 14 * MIB;

/// A data directory on a tmpfs gets up to this many sixteenths of the memory. In a container of 128 MiB,
/// the files and the process then fit the same amount of data.
const TMPFS_SIXTEENTHS: u64 = 9;

/// What the machine or container gives a node. `None` stands for an unknown or unlimited amount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HostLimits {
    /// The memory of the container or the machine, in bytes, without the part that a tmpfs gets.
    pub memory_bytes: Option<u64>,
    /// The free space of the data directory's file system when the node started, plus what it already used,
    /// in bytes.
    pub volume_bytes: Option<u64>,
    /// The memory that is set aside for the data directory, in bytes. It is 0 unless that is on a tmpfs.
    pub tmpfs_bytes: u64,
    /// The part of a tmpfs's reported free space that the node must not use, because it has no memory for
    /// it.
    pub withheld_bytes: u64,
}

/// The sizes of a node's buffers, in bytes unless stated otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    /// The highest `memory-max`.
    pub data_bytes_max: u64,
    /// The highest `client-memory-max`.
    pub client_bytes_max: u64,
    /// The default of `client-memory-max`.
    pub client_bytes: u64,
    /// The highest `value-max`.
    pub value_bytes_max: u64,
    /// The writes that wait for a log entry of one group.
    pub proposal_bytes: u64,
    /// The cross-group writes that wait for a commit round, which is one transaction for many clients'
    /// writes.
    pub round_bytes: u64,
    /// The memory of one Lua script.
    pub script_bytes: u64,
    /// The freed memory that the allocator keeps for reuse.
    pub allocator_bytes: u64,
    /// The newest log entries. They count towards `memory-max`.
    pub log_cache_bytes: u64,
    /// The log entries that wait for the disk.
    pub log_queue_bytes: u64,
    /// The log entries in flight to one follower.
    pub append_bytes: u64,
    /// The change history of all groups.
    pub change_bytes: u64,
    /// The keyspace events that wait for subscribers, and likewise the Pub/Sub messages that wait for one
    /// peer.
    pub backlog_bytes: u64,
    /// The texts of the scripts that clients may call by their hash.
    pub script_cache_bytes: u64,
    /// The part of a snapshot that stays in memory after it is written.
    pub snapshot_write_bytes: u64,
    /// The part of a snapshot that stays in memory after it is read.
    pub snapshot_read_bytes: u64,
    /// The number of groups that load at the same time when the node starts.
    pub loading_groups: usize,
    /// The number of threads that load one snapshot.
    pub loading_threads: usize,
    /// One batch of a replayed log or an imported file. It uses the buffers of the clients, who are not
    /// served yet.
    pub recovery_batch_bytes: u64,
    /// The allocated memory above which writes wait for a snapshot to finish. While one is written, a write
    /// copies each page of the map that it changes, and the snapshot retains the old page.
    pub heap_bytes_max: u64,
    /// The sum of allocated memory and gaps above which the allocator returns free pages to the operating
    /// system.
    pub resident_bytes_max: u64,
    /// The replaced data that a backup or a large read may retain.
    pub retained_bytes: u64,
}

impl MemoryPlan {
    /// Plans for a node with this `memory-max`, or with the highest one if it does not fit.
    pub fn new(memory_bytes: Option<u64>, memory_max: u64) -> Self {
        let limit = memory_bytes.unwrap_or(AMPLE_BYTES).clamp(MEMORY_BYTES_MIN, AMPLE_BYTES);
        let buffers = BUFFER_BYTES_MIN + limit / BUFFER_DIVISOR;
        let for_data = limit - PROCESS_BYTES - buffers;
        let data_bytes_max = whole_mib(for_data / (FRAGMENTATION_DIVISOR + 1) * FRAGMENTATION_DIVISOR);
        let memory_max = memory_max.min(data_bytes_max);

        // The buffers are divided into 32 shares. The requests also get the memory that the data leaves
        // unused, and exist twice: as the clients sent them, and as proposals.
        let share = buffers / 32;
        let request_bytes = 7 * share + (data_bytes_max - memory_max) / 2;

        let log_cache_bytes = log_cache_bytes(memory_max);
        let loading_groups = (buffers / (128 * MIB)).max(1);
        let heap_bytes_max = data_bytes_max + buffers * 3 / 4;

        // The clients' memory should fit one reply or transaction of the largest size, and several values if
        // the node is not small.
        let wanted_by_clients = (memory_max / 8).max((memory_max / 4).clamp(96 * MIB, 256 * MIB));

        Self {
            data_bytes_max,
            client_bytes_max: whole_mib(request_bytes),
            client_bytes: whole_mib(request_bytes).min(wanted_by_clients),
            value_bytes_max: whole_mib(request_bytes / VALUE_COPIES).clamp(MIB, VALUE_BYTES_CEILING as u64),
            proposal_bytes: request_bytes.min(256 * MIB),
            round_bytes: request_bytes.min(32 * MIB),
            snapshot_write_bytes: (2 * share).min(32 * MIB),
            snapshot_read_bytes: 2 * share,
            script_bytes: (4 * share).min(128 * MIB),
            log_queue_bytes: (2 * share).min(32 * MIB).min(log_cache_bytes),
            allocator_bytes: share.min(24 * MIB),
            append_bytes: share.min(8 * MIB),
            change_bytes: share.min(4 * MIB),
            backlog_bytes: share.min(32 * MIB),
            script_cache_bytes: share.min(16 * MIB),
            log_cache_bytes,
            loading_groups: loading_groups as usize,
            loading_threads: (buffers / (32 * MIB)).clamp(1, 16) as usize,
            recovery_batch_bytes: (share / loading_groups).min(REPLAY_BATCH_BYTES),
            heap_bytes_max,
            resident_bytes_max: heap_bytes_max + data_bytes_max / FRAGMENTATION_DIVISOR,
            retained_bytes: memory_max.min((heap_bytes_max - memory_max) / 2),
        }
    }

    /// Returns the default `memory-max` in a container with this limit.
    pub fn container_default(limit_bytes: u64) -> u64 {
        let wanted = whole_mib((limit_bytes / 100).saturating_mul(CONTAINER_PERCENT));
        let highest = Self::new(Some(limit_bytes), 0).data_bytes_max;
        wanted.min(highest.saturating_sub(CONTAINER_SPARE_BYTES)).max(limit_bytes / 2)
    }

    /// Returns `memory_max`, lowered if necessary so that the data and `gap_bytes` of gaps both fit. The
    /// gaps may use only half of the allowance for fragmentation, because they grow further before they are
    /// measured again.
    pub fn limit_beside_gaps(&self, memory_max: u64, gap_bytes: u64) -> u64 {
        let available = self.data_bytes_max + self.data_bytes_max / FRAGMENTATION_DIVISOR / 2 + STACK_BYTES;
        let excess = memory_max.saturating_add(gap_bytes).saturating_sub(available);
        memory_max.saturating_sub(excess.min(gap_bytes)).max(memory_max / LOWERED_DIVISOR_MAX)
    }

    /// Returns the memory that a node needs to allow this `memory-max`.
    pub fn memory_needed(memory_max: u64) -> u64 {
        let data =
            (memory_max.next_multiple_of(MIB) + MIB) / FRAGMENTATION_DIVISOR * (FRAGMENTATION_DIVISOR + 1);
        let needed = (PROCESS_BYTES + BUFFER_BYTES_MIN + data) / (BUFFER_DIVISOR - 1) * BUFFER_DIVISOR;
        needed.next_multiple_of(MIB).max(MEMORY_BYTES_MIN)
    }
}

impl Default for MemoryPlan {
    fn default() -> Self {
        Config::default().memory_plan()
    }
}

/// Returns the most bytes that the newest entries of all groups' logs take on a node with this `memory-max`.
pub fn log_cache_bytes(memory_max: u64) -> u64 {
    // A few entries must fit, or followers would be served from the disk.
    (memory_max / 64).clamp((memory_max / 16).min(2 * MIB), 64 * MIB)
}

fn whole_mib(bytes: u64) -> u64 {
    bytes - bytes % MIB
}

/// The use of a node's disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskPlan {
    /// The size of a log segment: `log-segment`, or less if that does not fit.
    pub segment_bytes: u64,
    /// The highest `snapshot-log`, and the most log entries that wait for the disk.
    pub log_bytes_max: u64,
    /// The space that a snapshot leaves free.
    pub snapshot_reserve_bytes: u64,
    /// The free space below which all writes of clients are refused. Only another program can make the free
    /// space fall that low.
    pub reserve_bytes: u64,
    /// The free space at which writes of clients are accepted again.
    pub resume_bytes: u64,
    /// The space that the log leaves free, in addition to the next snapshot.
    pub kept_free_bytes: u64,
    /// The space that data may not use: `kept_free_bytes`, a minimal log, and the snapshot store's reserve
    /// file.
    pub overhead_bytes: u64,
}

impl DiskPlan {
    /// Plans for a node with this `log-segment`.
    pub fn new(volume_bytes: Option<u64>, log_segment: u64) -> Self {
        let volume = volume_bytes.unwrap_or(AMPLE_BYTES).max(VOLUME_BYTES_MIN);
        let segment_bytes = log_segment.min((1 << (volume / 64).ilog2()).max(LOG_SEGMENT_MIN));
        let snapshot_reserve_bytes = whole_mib(volume / 16).clamp(4 * MIB, 16 * MIB);
        // The margin is for the entries that must be written before a vote can be.
        let kept_free_bytes = (snapshot_reserve_bytes + 4 * MIB).max(3 * segment_bytes);
        // The log has an active and a prepared segment, and a follower may receive 8 MiB at once.
        let log_bytes_min = (4 * segment_bytes).max(12 * MIB);
        Self {
            segment_bytes,
            log_bytes_max: whole_mib(volume / 16),
            snapshot_reserve_bytes,
            reserve_bytes: 2 * segment_bytes,
            resume_bytes: 3 * segment_bytes,
            kept_free_bytes,
            overhead_bytes: kept_free_bytes + log_bytes_min + RESERVE_FILE_BYTES,
        }
    }

    /// Returns the data that fits on a disk if it is in one group. Several groups fit up to twice as much,
    /// because they replace their snapshots one at a time.
    pub fn data_bytes_max(&self, volume_bytes: u64) -> u64 {
        volume_bytes.saturating_sub(self.overhead_bytes) / DISK_BYTES_PER_DATA_BYTE
    }

    /// Returns the disk size that a node with default settings needs for this much data.
    pub fn volume_needed(data_bytes: u64) -> u64 {
        let snapshots = data_bytes.saturating_mul(DISK_BYTES_PER_DATA_BYTE);
        let mut volume = VOLUME_BYTES_MIN;
        // A larger disk has larger segments, up to their default size.
        loop {
            let plan = Self::new(Some(volume), Config::default().log_segment);
            let needed = snapshots.saturating_add(plan.overhead_bytes).div_ceil(MIB).saturating_mul(MIB);
            if needed <= volume {
                return volume;
            }
            volume = needed;
        }
    }
}

impl HostLimits {
    /// Divides the memory between the process and a data directory on a tmpfs, whose files the kernel charges
    /// to the same limit and cannot evict. The directory could grow to `tmpfs_size` bytes.
    #[must_use]
    pub fn with_tmpfs(self, tmpfs_size: u64) -> Self {
        let Some(memory) = self.memory_bytes else { return self };
        let share = (memory / 16 * TMPFS_SIXTEENTHS).min(memory.saturating_sub(MEMORY_BYTES_MIN));
        let tmpfs_bytes = whole_mib(share).max(VOLUME_BYTES_MIN).min(tmpfs_size);
        let withheld_bytes = tmpfs_size - tmpfs_bytes;
        Self {
            memory_bytes: Some(memory.saturating_sub(tmpfs_bytes)),
            volume_bytes: self.volume_bytes.map(|bytes| bytes.saturating_sub(withheld_bytes)),
            tmpfs_bytes,
            withheld_bytes,
        }
    }

    /// Checks that a node can start. One that already has data starts on any disk, because it may still
    /// serve reads.
    ///
    /// # Errors
    /// The memory is below [`MEMORY_BYTES_MIN`], or a node without data has a disk below
    /// [`VOLUME_BYTES_MIN`].
    pub fn check(&self, has_data: bool) -> Result<(), ConfigError> {
        if self.tmpfs_bytes > 0 && self.memory_bytes.is_some_and(|bytes| bytes < MEMORY_BYTES_MIN) {
            return Err(ConfigError::new(format!(
                "--data-dir is on a tmpfs, which counts as memory, so a node needs at least {}; raise the memory \
                 limit of this machine or container, or put the directory on a disk",
                format_size(MEMORY_BYTES_MIN + self.tmpfs_bytes)
            )));
        }
        if let Some(bytes) = self.memory_bytes.filter(|&bytes| bytes < MEMORY_BYTES_MIN) {
            return Err(ConfigError::new(format!(
                "this machine or container has {} of memory, but a node needs at least {}; raise its limit",
                format_bytes(bytes),
                format_size(MEMORY_BYTES_MIN)
            )));
        }
        if let Some(bytes) = self.volume_bytes.filter(|&bytes| bytes < VOLUME_BYTES_MIN && !has_data) {
            return Err(ConfigError::new(format!(
                "the volume of --data-dir has {} free, but a node needs at least {}; free space or enlarge it",
                format_bytes(bytes),
                format_size(VOLUME_BYTES_MIN)
            )));
        }
        Ok(())
    }
}

/// A setting that did not fit the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lowered {
    /// The name of the setting.
    pub name: &'static str,
    /// Its value before, in bytes.
    pub from: u64,
    /// Its value now.
    pub to: u64,
}

impl Config {
    /// Returns the sizes of this node's buffers.
    pub fn memory_plan(&self) -> MemoryPlan {
        MemoryPlan::new(self.host.memory_bytes, self.memory_max)
    }

    /// Returns the use of this node's disk.
    pub fn disk_plan(&self) -> DiskPlan {
        DiskPlan::new(self.host.volume_bytes, self.log_segment)
    }

    /// Returns the limit for all client buffers, in bytes.
    pub fn client_bytes(&self) -> u64 {
        if self.client_memory_max == 0 { self.memory_plan().client_bytes } else { self.client_memory_max }
    }

    /// Returns the limit for all idempotency records on a node with this memory limit, in bytes. The memory
    /// limit can fall below the setting after that was checked, so it caps the setting.
    pub fn idempotency_bytes(&self, memory_limit: u64) -> u64 {
        self.idempotency_memory.unwrap_or(memory_limit / IDEMPOTENCY_MEMORY_DIVISOR).min(memory_limit)
    }

    /// Lowers `memory-max` to the data that fits on a tmpfs whose size the plan has chosen, so that the
    /// eviction policy applies before the disk is full. Call this before [`Self::fit_to_host`], when the
    /// node starts.
    pub fn fit_to_tmpfs(&mut self) -> Option<Lowered> {
        if self.host.withheld_bytes == 0 {
            return None;
        }
        // Unlike the measured disk size, this size is the same after a restart.
        let volume = self.host.tmpfs_bytes;
        let plan = DiskPlan::new(Some(volume), self.log_segment);
        let on_volume = whole_mib(plan.data_bytes_max(volume)).max(MEMORY_MAX_MIN);
        let to = on_volume.min(self.memory_plan().data_bytes_max);
        let from = self.memory_max;
        self.memory_max = from.min(to);
        (to < from).then_some(Lowered { name: "memory-max", from, to })
    }

    /// Lowers the settings that do not fit the host, and returns them.
    pub fn fit_to_host(&mut self) -> Vec<Lowered> {
        let memory = self.memory_plan();
        let disk = self.disk_plan();
        let mut value_max = self.value_max as u64;
        let mut lowered = Vec::new();
        for (name, setting, to) in [
            ("memory-max", &mut self.memory_max, memory.data_bytes_max),
            ("client-memory-max", &mut self.client_memory_max, memory.client_bytes_max),
            ("value-max", &mut value_max, memory.value_bytes_max),
            ("log-segment", &mut self.log_segment, disk.segment_bytes),
            ("snapshot-log", &mut self.snapshot_log, disk.log_bytes_max),
        ] {
            if *setting > to {
                lowered.push(Lowered { name, from: *setting, to });
                *setting = to;
            }
        }
        self.value_max = value_max as usize;
        lowered
    }
}

#[cfg(test)]
mod tests;
