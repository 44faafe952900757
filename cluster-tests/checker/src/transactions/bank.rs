//! Bank check: transfers only move money, so the sum of all accounts never changes.

use std::collections::BTreeMap;

/// The balance of every account in one read, by account name.
pub type Balances = BTreeMap<String, i64>;

/// Returns the first read whose total differs from the first read of the same accounts, or that has a
/// negative balance when `may_be_negative` is false.
pub fn first_invalid_read(reads: &[Balances], may_be_negative: bool) -> Option<&Balances> {
    let mut sums: BTreeMap<Vec<&String>, i64> = BTreeMap::new();
    reads.iter().find(|read| {
        let sum = read.values().sum();
        let is_negative = read.values().any(|balance| *balance < 0);
        *sums.entry(read.keys().collect()).or_insert(sum) != sum || (is_negative && !may_be_negative)
    })
}
