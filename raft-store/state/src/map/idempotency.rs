//! The idempotency records of a group, and the memory that they may use
//! (`docs/design/retries.md#idempotent-writes`).
//!
//! A record is addressed like a key, so reads, transactions and slot migrations handle it like one. But the
//! records have tables and expiry indexes of their own. Flushes, scans and eviction therefore never meet
//! them.
//!
//! A record is charged to one [`RecordPool`] when it is stored, and stays there until it expires. Each user's
//! records are in a separate internal namespace, whose id is called the *owner* here.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_primitives::key::{IDEMPOTENCY_RECORDS, NamespaceId};
use quorate_primitives::limits::{
    IDEMPOTENCY_LOCK_RESERVE_DIVISOR, IDEMPOTENCY_OVERDRAFT_EIGHTHS, IDEMPOTENCY_OWNER_DIVISOR,
    IDEMPOTENCY_REMOVAL_MS, IDEMPOTENCY_RESERVE_DIVISOR, IDEMPOTENCY_RETRY_SEARCH_MAX,
    IDEMPOTENCY_SURPLUS_TTL_MS_MAX,
};
use quorate_primitives::slot::Slot;
use quorate_primitives::time::{ClusterTime, GroupTime};

use super::keyspace::store;
use super::usage::entry_cost;
use super::{
    ExpiryIndex, ExpiryItem, FoundRecord, KeyLocation, RecordValue, SlotSet, SlotTable, Slots, Stamp, TtlMap,
};
use crate::command::{Content, RecordHead, RecordTerms};
use crate::rejection::Rejection;

/// A part of the memory for idempotency records. The pools are independent, so filling or shrinking one takes
/// nothing from the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordPool {
    /// The group's budget, of which each user has a *share*. It is available even in a full cache.
    #[default]
    Budget,
    /// Half of the free memory, for records that expire soon. It has no shares, because every user can fall
    /// back on the budget.
    Surplus,
    /// A small pool, with shares, for the renewals and releases of locks that find the others full.
    LockReserve,
}

/// What a request does, which decides how much memory its record may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// The request may use its user's share of the budget, except for the last part.
    Ordinary,
    /// The request only deletes, and may use the whole share.
    Delete,
    /// The owner of a lock renews or releases it. The request may also use [`RecordPool::LockReserve`].
    LockUpkeep,
}

/// The memory that the idempotency records of a group use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IdempotencyUsage {
    /// The size of all records, in bytes.
    pub bytes: u64,
    /// The budget, plus the free memory that short-lived records may use or still occupy, in bytes.
    pub budget_bytes: u64,
    /// The highest percentage of its share of the budget, without the part for deletes, that any user has
    /// filled. From 100 on, that user's ordinary requests are refused, unless free memory can take them.
    pub fullest_percent: u64,
}

/// All idempotency records of a group.
#[derive(Debug, Default)]
pub(crate) struct Records {
    tables: Slots,
    /// The accounts that have records. They are derived from `tables`, so snapshots do not store them.
    accounts: BTreeMap<(RecordPool, NamespaceId), Account>,
}

/// The records of one owner in one pool.
#[derive(Debug, Default)]
struct Account {
    bytes: u64,
    expiry_index: ExpiryIndex,
}

/// How much of a pool a request finds in use, and how much it may use, in bytes.
#[derive(Debug, Clone, Copy)]
struct Allowance {
    used: u64,
    allowed: u64,
}

/// What a stored record contributes to its account.
struct Charge {
    account: (RecordPool, NamespaceId),
    bytes: u64,
    expiry_item: Option<ExpiryItem>,
}

impl Charge {
    fn of(slot: Slot, found: &FoundRecord<'_>) -> Self {
        Self {
            account: (head_of(found).pool, found.record.key.namespace),
            bytes: entry_cost(&found.record),
            expiry_item: found.expiry_item(slot),
        }
    }
}

fn head_of(found: &FoundRecord<'_>) -> RecordHead {
    found.uncompressed().map(|record| RecordHead::read(&record)).unwrap_or_default()
}

/// Returns the time that a record's request has stated if the record has expired, and otherwise zero.
pub(super) fn stated_time_if_expired(found: &FoundRecord<'_>, now: GroupTime) -> ClusterTime {
    if found.record.stamp.is_expired(now) { head_of(found).valid_until } else { ClusterTime::ZERO }
}

impl Records {
    /// Returns the tables, for changes that leave the records as they are.
    pub(super) fn tables_mut(&mut self) -> &mut Slots {
        &mut self.tables
    }

    /// Wraps restored tables. Only lookups work until [`Self::index`] is called.
    pub(super) fn unindexed(tables: Slots) -> Self {
        Self { tables, accounts: BTreeMap::new() }
    }

    /// Builds the accounts from the tables.
    pub(super) fn index(&mut self) {
        let mut found_by_account: BTreeMap<_, (u64, Vec<ExpiryItem>)> = BTreeMap::new();
        for (slot, table) in self.tables.tables() {
            for found in table.iter() {
                let charge = Charge::of(slot, &found);
                let (bytes, items) = found_by_account.entry(charge.account).or_default();
                *bytes += charge.bytes;
                items.extend(charge.expiry_item);
            }
        }

        self.accounts.clear();
        for (account, (bytes, items)) in found_by_account {
            self.accounts.insert(account, Account { bytes, expiry_index: ExpiryIndex::from_items(items) });
        }
    }

    pub(super) fn tables(&self) -> &Slots {
        &self.tables
    }

    /// Stores a record, whose key must be absent. `buffer` is scratch space.
    pub(super) fn insert(
        &mut self,
        at: KeyLocation<'_>,
        stamp: &Stamp,
        value: RecordValue<'_>,
        buffer: &mut Vec<u8>,
    ) {
        let pool = RecordHead::read(value.as_bytes()).pool;
        let bytes_before = self.tables.usage().all().bytes;
        let replaced = store(&mut self.tables, buffer, at, stamp, &Content::Octets, value);
        debug_assert!(replaced.is_none(), "the old record is removed first");

        let account = self.accounts.entry((pool, at.key.namespace)).or_default();
        account.bytes += self.tables.usage().all().bytes - bytes_before;
        account.expiry_index.change(at, None, stamp.expiry_time);
    }

    /// Removes a record. If it existed, returns its [`stated_time_if_expired`].
    pub(super) fn remove(&mut self, at: KeyLocation<'_>, now: GroupTime) -> Option<ClusterTime> {
        let found = self.tables.get(at.slot, at.hash, at.key)?;
        let stated_time = stated_time_if_expired(&found, now);

        self.refund(Charge::of(at.slot, &found));
        self.tables.remove(at.slot, at.hash, at.key);
        Some(stated_time)
    }

    /// Detaches the tables of these slots.
    pub(super) fn take_slots(&mut self, slots: &SlotSet) -> Vec<Arc<SlotTable>> {
        let mut taken = Vec::new();
        for slot in slots.iter() {
            let Some(table) = self.tables.take(slot) else { continue };
            for found in table.iter() {
                self.refund(Charge::of(slot, &found));
            }
            taken.push(table);
        }
        taken
    }

    pub(super) fn into_tables(self) -> impl Iterator<Item = Arc<SlotTable>> {
        self.tables.into_tables()
    }

    fn refund(&mut self, charge: Charge) {
        let account = self.accounts.get_mut(&charge.account).expect("every record has an account");
        account.bytes -= charge.bytes;
        if let Some(item) = charge.expiry_item {
            account.expiry_index.remove(item);
        }
        if account.bytes == 0 {
            self.accounts.remove(&charge.account);
        }
    }

    /// Returns the earliest expiry time of all records.
    pub(super) fn next_expiry_time(&self) -> Option<GroupTime> {
        self.accounts.values().filter_map(|account| account.expiry_index.next_expiry_time()).min()
    }

    pub(super) fn count_expired(&self, now: GroupTime) -> usize {
        self.accounts.values().map(|account| account.expiry_index.count_expired(now)).sum()
    }

    /// Returns up to `max` items of expired records, for [`Self::record_of`]. The order depends only on the
    /// records.
    pub(super) fn expired_items(&self, now: GroupTime, max: usize) -> Vec<ExpiryItem> {
        let mut items = Vec::new();
        for account in self.accounts.values() {
            let expired = account.expiry_index.iter().take_while(|item| item.expiry_time_ms() <= now);
            items.extend(expired.take(max - items.len()));
        }
        items
    }

    /// Returns the first record with the slot, the hash and the expiry time of an item.
    pub(super) fn record_of(&self, item: ExpiryItem) -> Option<FoundRecord<'_>> {
        let table = self.tables.table(item.slot())?;
        table.find_by_stamp(item.hash(), |stamp| stamp.expiry_time == Some(item.expiry_time_ms()))
    }

    fn accounts_of(&self, pool: RecordPool) -> impl Iterator<Item = (NamespaceId, &Account)> {
        let accounts = self.accounts.range((pool, NamespaceId::MIN)..=(pool, NamespaceId::MAX));
        accounts.map(|((_, owner), account)| (*owner, account))
    }

    /// Returns when enough of an owner's records in a pool will have expired to free more than
    /// `excess_bytes`. The search is limited, so after a large excess this is only the time of the first
    /// part.
    fn time_of_space(&self, pool: RecordPool, owner: NamespaceId, excess_bytes: u64) -> Option<GroupTime> {
        let own = self.accounts.get(&(pool, owner)).filter(|_| pool != RecordPool::Surplus);
        let Some(own) = own else {
            // The space is taken by the records of any user.
            let times = self.accounts_of(pool).filter_map(|(_, other)| other.expiry_index.next_expiry_time());
            return times.min();
        };

        let mut time = None;
        let mut freed_bytes = 0;
        for item in own.expiry_index.iter().take(IDEMPOTENCY_RETRY_SEARCH_MAX) {
            time = Some(item.expiry_time_ms());
            freed_bytes += self.record_of(item).map_or(0, |found| entry_cost(&found.record));
            if freed_bytes > excess_bytes {
                break;
            }
        }
        time
    }

    /// Checks that the accounts agree with the tables.
    pub(super) fn validate(&self) -> Result<(), &'static str> {
        let mut rebuilt = Self::unindexed(self.tables.clone());
        rebuilt.index();

        let summary = |records: &Self| -> Vec<_> {
            let accounts = records.accounts.iter();
            accounts.map(|(id, own)| (*id, own.bytes, own.expiry_index.iter().collect::<Vec<_>>())).collect()
        };
        if summary(self) != summary(&rebuilt) {
            return Err("the accounts of the idempotency records are wrong");
        }
        self.accounts.values().try_for_each(|account| account.expiry_index.validate())
    }
}

impl RecordTerms {
    /// Returns the pools that a request may use, in the order in which it tries them. The surplus comes
    /// first, so that the whole budget is still there when the free memory runs out.
    fn pools(&self, kind: RequestKind) -> impl Iterator<Item = RecordPool> {
        let is_short_lived = self.ttl_ms <= IDEMPOTENCY_SURPLUS_TTL_MS_MAX;
        let surplus = (is_short_lived && self.free_bytes > 0).then_some(RecordPool::Surplus);
        let reserve = (kind == RequestKind::LockUpkeep).then_some(RecordPool::LockReserve);
        [surplus, Some(RecordPool::Budget), reserve].into_iter().flatten()
    }
}

impl TtlMap {
    /// Returns the usage of the idempotency records, under the limits in `terms`.
    pub fn idempotency_usage(&self, terms: &RecordTerms) -> IdempotencyUsage {
        let records = self.keyspace.records();

        let mut fullest_percent = 0;
        for (owner, _) in records.accounts_of(RecordPool::Budget) {
            let own = self.allowance(RecordPool::Budget, owner, RequestKind::Ordinary, terms);
            fullest_percent = fullest_percent.max(100 * own.used / own.allowed.max(1));
        }

        let surplus_used: u64 = records.accounts_of(RecordPool::Surplus).map(|(_, own)| own.bytes).sum();
        let surplus_bytes = surplus_used.max(surplus_used.midpoint(terms.free_bytes));
        IdempotencyUsage {
            bytes: records.tables.usage().all().bytes,
            budget_bytes: terms.budget_bytes.saturating_add(surplus_bytes),
            fullest_percent,
        }
    }

    /// Returns the number of idempotency records, including expired ones that are not removed yet.
    pub fn record_count(&self) -> u64 {
        self.keyspace.records().tables.key_count()
    }

    /// Returns the group's *remembered time*: the latest time that was stated by a request whose record has
    /// expired and been removed. A slot migration passes it on to the destination group.
    pub fn expired_requests_until_ms(&self) -> ClusterTime {
        self.keyspace.header().expired_requests_until_ms
    }

    /// Returns the first pool that has more than `bytes` left for a request.
    pub(crate) fn pool_with_space(
        &self,
        owner: NamespaceId,
        kind: RequestKind,
        terms: &RecordTerms,
        bytes: u64,
    ) -> Option<RecordPool> {
        terms.pools(kind).find(|&pool| {
            let Allowance { used, allowed } = self.allowance(pool, owner, kind, terms);
            used + bytes < allowed
        })
    }

    /// Returns the rejection of a request for which no pool has more than `bytes` left.
    pub(crate) fn budget_full(
        &self,
        owner: NamespaceId,
        kind: RequestKind,
        terms: &RecordTerms,
        bytes: u64,
    ) -> Rejection {
        let times = terms.pools(kind).filter_map(|pool| {
            let Allowance { used, allowed } = self.allowance(pool, owner, kind, terms);
            self.keyspace.records().time_of_space(pool, owner, (used + bytes).saturating_sub(allowed))
        });
        let wait_ms = times.min().map_or(0, |time| time.ms_since(self.time_ms()));

        let Allowance { used, allowed } = self.allowance(RecordPool::Budget, owner, kind, terms);
        Rejection::IdempotencyBudgetFull {
            used_bytes: used,
            allowed_bytes: allowed,
            retry_after_ms: wait_ms + IDEMPOTENCY_REMOVAL_MS,
        }
    }

    /// Returns the bytes of each owner in a pool. The records of prepared transactions count too, because
    /// their commits cannot be refused. An owner may therefore appear several times.
    fn pool_usage(&self, pool: RecordPool) -> impl Iterator<Item = (NamespaceId, u64)> {
        let stored = self.keyspace.records().accounts_of(pool).map(|(owner, account)| (owner, account.bytes));
        let prepared = self.txns.prepared_records().filter_map(move |(key, entry)| {
            (RecordHead::read(&entry.value).pool == pool).then_some((key.namespace(), entry.len))
        });
        stored.chain(prepared)
    }

    fn allowance(
        &self,
        pool: RecordPool,
        owner: NamespaceId,
        kind: RequestKind,
        terms: &RecordTerms,
    ) -> Allowance {
        match pool {
            // The surplus is itself no longer free. As long as it is smaller than what is still free, it has
            // taken less than half of the memory that would be free without it.
            RecordPool::Surplus => Allowance {
                used: self.pool_usage(pool).map(|(_, bytes)| bytes).sum(),
                allowed: terms.free_bytes,
            },
            RecordPool::Budget => {
                let mut own = self.share(pool, owner, terms.budget_bytes);
                if kind == RequestKind::Ordinary {
                    own.allowed -= own.allowed / IDEMPOTENCY_RESERVE_DIVISOR;
                }
                own
            }
            RecordPool::LockReserve => {
                self.share(pool, owner, terms.budget_bytes / IDEMPOTENCY_LOCK_RESERVE_DIVISOR)
            }
        }
    }

    /// Returns an owner's share of a pool of `pool_bytes`.
    ///
    /// An authenticated user may use half of what the other users have left free. One such user thus never
    /// takes more than half of the pool, and several users always leave something for the next (Choudhury
    /// and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches", 1998).
    fn share(&self, pool: RecordPool, owner: NamespaceId, pool_bytes: u64) -> Allowance {
        // Without authentication, all clients are one user, which may therefore use all of the free memory.
        // Its namespace ID is just `IDEMPOTENCY_RECORDS`, the bit that marks all namespaces of records.
        let part_of =
            |free_bytes: u64| if owner == IDEMPOTENCY_RECORDS { free_bytes } else { free_bytes / 2 };

        // Clients without credentials can fill the whole pool. So that they cannot shut out the authenticated
        // users, each other user counts against `free_bytes` with at most half of the pool.
        let mut used = 0;
        let mut free_bytes = pool_bytes;
        let mut headroom_bytes = pool_bytes.saturating_add(pool_bytes / 8 * IDEMPOTENCY_OVERDRAFT_EIGHTHS);
        for (other, bytes) in self.pool_usage(pool) {
            if other == owner {
                used += bytes;
            } else {
                free_bytes = free_bytes.saturating_sub(bytes.min(pool_bytes / 2));
                headroom_bytes = headroom_bytes.saturating_sub(bytes);
            }
        }

        // That rule and the minimum share overdraw the pool. The headroom limits the overdraft, however many
        // users there are.
        let share = part_of(free_bytes).max(pool_bytes / IDEMPOTENCY_OWNER_DIVISOR);
        Allowance { used, allowed: share.min(part_of(headroom_bytes)) }
    }
}
