//! Judges reads of a bank's accounts: transfers move money, so the sum of all accounts never changes.

use std::collections::BTreeMap;

/// What every account held, by its name, as one read saw it.
pub type Balances = BTreeMap<String, i64>;

/// Returns the first read that shows another sum than the first one of the same accounts, or a balance below
/// zero if there must be none.
pub fn first_wrong(reads: &[Balances], may_be_negative: bool) -> Option<&Balances> {
    let mut sums: BTreeMap<Vec<&String>, i64> = BTreeMap::new();
    reads.iter().find(|read| {
        let sum = read.values().sum();
        let is_negative = read.values().any(|balance| *balance < 0);
        *sums.entry(read.keys().collect()).or_insert(sum) != sum || (is_negative && !may_be_negative)
    })
}
