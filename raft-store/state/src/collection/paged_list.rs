//! A paged, copy-on-write list of byte strings: the storage behind all collection types.
//!
//! Items are packed into pages of about 1 KiB, and up to 256 consecutive pages form a *run*. Clones, such
//! as the one that a snapshot reads, share both pages and runs. Modifying a shared list therefore copies
//! only one page, the page pointers of one run and the short vector of runs.
//!
//! To find an index, the list adds up the item counts of runs and pages from the nearer end. That takes a
//! few additions near either end of the list, and at most about 2,000 in a list of 500 MB.
//!
//! ```text
//! List  ── run ── page    (length varint, item), …     no page and no run is empty
//!       │      └─ page
//!       └─ run
//! ```

mod blocks;
pub(crate) mod bulk;
pub(crate) mod diff;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use quorate_primitives::blocking::count_steps;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_varint};

/// A page is split when it exceeds this size, unless it contains a single item.
const PAGE_BYTES_MAX: usize = if cfg!(test) { 40 } else { 1024 };
/// A run (a group of consecutive pages) is split when it has more pages than this.
const RUN_PAGES_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// The cost of processing the items of one page, in [steps](count_steps). A long job on a worker thread is
/// divided into time slices by counting such steps.
const PAGE_STEPS: u32 = 16;

/// A list of byte strings, stored in pages. Clones share the pages (copy-on-write).
#[derive(Debug, Clone, Default)]
pub struct PagedList {
    runs: Arc<Vec<PageRun>>,
    count: usize,
    /// The total size of all pages.
    bytes: usize,
}

/// Detects whether a list was modified, without sharing its pages. While this weak reference exists,
/// `Arc::make_mut` moves the vector of runs on every modification, so comparing addresses is enough.
#[derive(Debug)]
pub(super) struct ListFingerprint(Option<Weak<Vec<PageRun>>>);

#[derive(Debug, Clone)]
struct PageRun {
    pages: Arc<Vec<ItemPage>>,
    /// The number of items in these pages.
    count: usize,
}

#[derive(Debug)]
struct ItemPage {
    bytes: Arc<[u8]>,
    count: u32,
    /// The number that `prefix_of` in `PagedList::search` returns for the first item. It is cached on first
    /// use, and is 0 until then. A search can usually compare this number without reading the page's bytes,
    /// which saves one cache miss per page.
    prefix: AtomicU32,
}

/// The position of an item: its run, its page in that run, and its index in that page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ItemPosition {
    run: usize,
    page: usize,
    item: usize,
}

impl PagedList {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the item at an index.
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        self.iter_from(index).next()
    }

    /// Iterates over the items starting at `index`.
    pub(crate) fn iter_from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        let position =
            if index < self.count { self.position(index) } else { ItemPosition::after(self.runs.len()) };
        let runs = self.runs[position.run..].iter().flat_map(|run| run.pages.iter());
        let pages = runs.skip(position.page).inspect(|_| count_steps(PAGE_STEPS));
        pages.flat_map(|page| items_in(&page.bytes)).skip(position.item)
    }

    /// Returns the items.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.iter_from(0)
    }

    /// Iterates over the items from the last to the first.
    pub(super) fn iter_rev(&self) -> impl Iterator<Item = &[u8]> {
        let pages =
            self.runs.iter().flat_map(|run| run.pages.iter()).rev().inspect(|_| count_steps(PAGE_STEPS));
        pages.flat_map(|page| items_in(&page.bytes).collect::<Vec<_>>().into_iter().rev())
    }

    /// Like [`Self::search`], for items that are cheap to compare.
    pub(super) fn search_by(&self, order: impl Fn(&[u8]) -> Ordering) -> Result<(usize, &[u8]), usize> {
        self.search_pages(|page| order(page.first()), &order)
    }

    /// Binary-searches a sorted list. `order` compares an item with the target. Returns the item with its
    /// index, or else the insertion index.
    ///
    /// `prefix_of` maps each item to a number that is non-decreasing along the list. Its results are cached,
    /// so every search of a list must pass the same function. `prefix` is its value for the target.
    pub(crate) fn search(
        &self,
        prefix: u32,
        prefix_of: fn(&[u8]) -> u32,
        order: impl Fn(&[u8]) -> Ordering,
    ) -> Result<(usize, &[u8]), usize> {
        self.search_pages(
            |page| page.prefix(prefix_of).cmp(&prefix).then_with(|| order(page.first())),
            &order,
        )
    }

    fn search_pages(
        &self,
        page_order: impl Fn(&ItemPage) -> Ordering,
        order: impl Fn(&[u8]) -> Ordering,
    ) -> Result<(usize, &[u8]), usize> {
        count_steps(1);
        let is_before = |page: &ItemPage| page_order(page) != Ordering::Greater;
        let run = self.runs.partition_point(|run| is_before(&run.pages[0])).saturating_sub(1);
        let Some(PageRun { pages, .. }) = self.runs.get(run) else { return Err(0) };
        let page = pages.partition_point(is_before).saturating_sub(1);
        let start = count_before(&self.runs[..], run, self.count, |run| run.count)
            + count_before(&pages[..], page, self.runs[run].count, |page| page.count as usize);
        if pages[page].count == 1 {
            // The item may be huge, and `page_order` compares it by its cached prefix.
            return match page_order(&pages[page]) {
                Ordering::Less => Err(start + 1),
                Ordering::Equal => Ok((start, pages[page].first())),
                Ordering::Greater => Err(start),
            };
        }
        let mut items = Vec::with_capacity(pages[page].count as usize);
        items.extend(items_in(&pages[page].bytes));
        items.binary_search_by(|item| order(item)).map(|at| (start + at, items[at])).map_err(|at| start + at)
    }

    /// Returns the number of items that satisfy `is_before`. The list must be partitioned so that they come
    /// first.
    pub fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let order = |item: &[u8]| if is_before(item) { Ordering::Less } else { Ordering::Greater };
        let (Ok((at, _)) | Err(at)) = self.search_by(order);
        at
    }

    /// Inserts an item at `index`, which may equal the length.
    pub fn insert(&mut self, index: usize, item: &[u8]) {
        self.splice(index..index, &[item]);
    }

    /// Replaces an item.
    pub fn replace(&mut self, index: usize, item: &[u8]) {
        self.splice(index..index + 1, &[item]);
    }

    /// Removes the items in a range.
    pub fn remove(&mut self, range: Range<usize>) {
        self.splice(range, &[]);
    }

    /// Replaces the items in `range` with `added`.
    pub fn splice(&mut self, range: Range<usize>, mut added: &[&[u8]]) {
        let mut start = range.start;
        let mut remaining = range.len();
        while remaining > 0 || !added.is_empty() {
            let position = self.position(start);
            remaining -= if added.is_empty() && self.covers_page(position, remaining) {
                self.remove_pages(position, remaining)
            } else {
                self.splice_page(position, remaining, added)
            };
            start += added.len();
            added = &[];
        }
    }

    /// Returns whether the `count` items from `position` on begin with a whole page.
    fn covers_page(&self, position: ItemPosition, count: usize) -> bool {
        position.item == 0 && count >= self.runs[position.run].pages[position.page].count as usize
    }

    /// Drops the whole runs, or else the whole pages of one run, that lie within the `count` items from
    /// `position` on. Returns the number of items removed.
    fn remove_pages(&mut self, position: ItemPosition, count: usize) -> usize {
        let runs = Arc::make_mut(&mut self.runs);
        let size = |page: &ItemPage| page.bytes.len();
        let removed = if position.page == 0 && count >= runs[position.run].count {
            let (len, removed) = leading_parts(&runs[position.run..], count, |run| run.count);
            for run in runs.drain(position.run..position.run + len) {
                self.bytes -= run.pages.iter().map(size).sum::<usize>();
            }
            removed
        } else {
            let run = &mut runs[position.run];
            let pages = Arc::make_mut(&mut run.pages);
            let (len, removed) = leading_parts(&pages[position.page..], count, |page| page.count as usize);
            self.bytes -=
                pages.drain(position.page..position.page + len).map(|page| size(&page)).sum::<usize>();
            merge_small_pages(pages, position.page..position.page);
            run.count -= removed;
            rebalance_run(runs, position.run);
            removed
        };
        self.count -= removed;
        removed
    }

    /// Replaces up to `removed` items of one page, starting at `position`. Returns the number removed.
    fn splice_page(&mut self, position: ItemPosition, removed: usize, added: &[&[u8]]) -> usize {
        let is_at_an_end = position == ItemPosition::after(0) || self.is_end(position);
        let runs = Arc::make_mut(&mut self.runs);
        if runs.is_empty() {
            runs.push(PageRun { pages: Arc::default(), count: 0 });
        }
        let run = &mut runs[position.run];
        let pages = Arc::make_mut(&mut run.pages);

        // Items that are inserted next to a huge one get pages of their own, so that it is not copied.
        let is_beside_huge =
            removed == 0 && pages.get(position.page).is_some_and(|page| page.bytes.len() > PAGE_BYTES_MAX);
        let position = if is_beside_huge {
            // A page above the size limit has a single item, so `position.item` is 0 before it and 1 after
            // it.
            let page = position.page + position.item;
            pages.insert(page, ItemPage::new(&[], 0));
            ItemPosition { page, item: 0, ..position }
        } else {
            position
        };

        let (old, count) =
            pages.get(position.page).map_or((&[][..], 0), |page| (&page.bytes, page.count as usize));
        let removed = removed.min(count - position.item);
        let start = if position.item == count { old.len() } else { item_offset(old, position.item) };
        let after = &old[start + item_offset(&old[start..], removed)..];

        let mut bytes = Vec::with_capacity(PAGE_BYTES_MAX);
        bytes.extend_from_slice(&old[..start]);
        for item in added {
            put_bytes(&mut bytes, item);
        }
        // Pushes at one end usually continue there, so split around the new items and leave the full page
        // intact.
        let split_points = is_at_an_end.then_some(start..bytes.len());
        bytes.extend_from_slice(after);

        self.bytes = self.bytes + bytes.len() - old.len();
        let new_pages =
            replace_page(pages, position.page, &bytes, count + added.len() - removed, split_points);
        merge_small_pages(pages, position.page..position.page + new_pages);

        run.count = run.count + added.len() - removed;
        self.count = self.count + added.len() - removed;
        rebalance_run(runs, position.run);
        removed
    }

    /// Returns the position of an index. An index equal to the length maps to the end of the last page.
    fn position(&self, index: usize) -> ItemPosition {
        if self.runs.is_empty() {
            return ItemPosition::after(0);
        }
        let (run, index) = locate(&self.runs[..], index, self.count, |run| run.count);
        let PageRun { pages, count } = &self.runs[run];
        let (page, item) = locate(&pages[..], index, *count, |page| page.count as usize);
        ItemPosition { run, page, item }
    }

    fn is_end(&self, position: ItemPosition) -> bool {
        let Some(run) = self.runs.last().filter(|_| position.run + 1 == self.runs.len()) else { return true };
        position.page + 1 == run.pages.len() && position.item == run.pages[position.page].count as usize
    }

    pub(super) fn fingerprint(&self) -> ListFingerprint {
        ListFingerprint((!self.is_empty()).then(|| Arc::downgrade(&self.runs)))
    }

    pub(super) fn is_unchanged_since(&self, fingerprint: &ListFingerprint) -> bool {
        fingerprint.0.as_ref().map_or(self.is_empty(), |runs| runs.as_ptr() == Arc::as_ptr(&self.runs))
    }

    pub(super) fn encoded_len(&self) -> usize {
        self.encoded_len_with(0, 0)
    }

    /// Returns the encoded length of the list with `count` more items, which take `bytes` with their length
    /// prefixes.
    pub(super) fn encoded_len_with(&self, count: usize, bytes: usize) -> usize {
        varint_len(self.count + count) + varint_len(self.bytes + bytes) + self.bytes + bytes
    }

    /// Returns the size of the items with their length prefixes.
    pub(super) fn item_bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the item count, the total size in bytes, and the items.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.count as u64);
        put_varint(out, self.bytes as u64);
        for page in self.runs.iter().flat_map(|run| run.pages.iter()) {
            out.extend_from_slice(&page.bytes);
        }
    }

    pub(super) fn decode(input: &mut Decoder) -> Result<Self, DecodeError> {
        let count = input.varint()?;
        let bytes = input.bytes()?;
        let mut rest = &bytes[..];
        for _ in 0..count {
            rest = split_item(rest).ok_or(DecodeError::Invalid("collection items"))?.1;
        }
        if !rest.is_empty() {
            return Err(DecodeError::Trailing(rest.len()));
        }
        Ok(Self::from_packed(&bytes, count as usize))
    }

    /// Returns the number of items if `packed` is exactly what [`Self::encode`] writes. Allocates nothing.
    pub(super) fn count_packed(packed: &[u8]) -> Option<usize> {
        let (count, rest) = split_length(packed)?;
        let (mut items, trailing) = split_item(rest)?;
        for _ in 0..count {
            items = split_item(items)?.1;
        }
        (items.is_empty() && trailing.is_empty()).then_some(count)
    }

    fn from_packed(bytes: &[u8], count: usize) -> Self {
        let runs =
            split_into_pages(bytes, PAGE_BYTES_MAX).chunks(RUN_PAGES_MAX).map(PageRun::from_pages).collect();
        Self { runs: Arc::new(runs), count, bytes: bytes.len() }
    }
}

impl PartialEq for PagedList {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.runs, &other.runs)
            || (self.count, self.bytes) == (other.count, other.bytes) && self.iter().eq(other.iter())
    }
}

impl Eq for PagedList {}

impl<T: AsRef<[u8]>> FromIterator<T> for PagedList {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut builder = PagedListBuilder::default();
        for item in items {
            builder.push(item.as_ref());
        }
        builder.finish()
    }
}

/// Builds a [`PagedList`] by appending items in order.
#[derive(Debug, Default)]
pub(crate) struct PagedListBuilder {
    bytes: Vec<u8>,
    count: usize,
}

impl PagedListBuilder {
    pub(crate) fn push(&mut self, item: &[u8]) {
        put_bytes(&mut self.bytes, item);
        self.count += 1;
    }

    pub(crate) fn finish(self) -> PagedList {
        PagedList::from_packed(&self.bytes, self.count)
    }
}

impl PageRun {
    fn from_pages(pages: &[ItemPage]) -> Self {
        let count = pages.iter().map(|page| page.count as usize).sum();
        Self { pages: Arc::new(pages.to_vec()), count }
    }
}

impl Clone for ItemPage {
    fn clone(&self) -> Self {
        Self { bytes: self.bytes.clone(), count: self.count, prefix: self.prefix.load(Relaxed).into() }
    }
}

impl ItemPage {
    fn new(bytes: &[u8], count: u32) -> Self {
        Self { bytes: bytes.into(), count, prefix: AtomicU32::new(0) }
    }

    fn prefix(&self, prefix_of: fn(&[u8]) -> u32) -> u32 {
        if self.prefix.load(Relaxed) == 0 {
            self.prefix.store(prefix_of(self.first()), Relaxed);
        }
        self.prefix.load(Relaxed)
    }

    fn first(&self) -> &[u8] {
        items_in(&self.bytes).next().unwrap_or_default()
    }
}

impl ItemPosition {
    /// Returns the position just after the first `runs` runs. `after(0)` is the start of the list.
    fn after(runs: usize) -> Self {
        Self { run: runs, page: 0, item: 0 }
    }
}

/// Returns the part (run or page) that contains the item at `index`, and the item's index in it. The parts
/// contain `total` items. An index equal to `total` maps to the end of the last part.
fn locate<T>(parts: &[T], index: usize, total: usize, count_of: impl Fn(&T) -> usize) -> (usize, usize) {
    if index < total / 2 {
        let (part, start) = leading_parts(parts, index, count_of);
        return (part, index - start);
    }
    let mut start = total;
    for (at, part) in parts.iter().enumerate().rev() {
        start -= count_of(part);
        if start <= index {
            return (at, index - start);
        }
    }
    (0, index)
}

/// Returns how many of the first parts contain at most `count` items in total, and the number of those items.
fn leading_parts<T>(parts: &[T], count: usize, count_of: impl Fn(&T) -> usize) -> (usize, usize) {
    let mut items = 0;
    for (at, part) in parts.iter().enumerate() {
        if items + count_of(part) > count {
            return (at, items);
        }
        items += count_of(part);
    }
    (parts.len(), items)
}

/// Returns the number of items before the part at `at`. The parts contain `total` items.
fn count_before<T>(parts: &[T], at: usize, total: usize, count_of: impl Fn(&T) -> usize) -> usize {
    if at <= parts.len() / 2 {
        parts[..at].iter().map(count_of).sum()
    } else {
        total - parts[at..].iter().map(count_of).sum::<usize>()
    }
}

fn item_offset(bytes: &[u8], index: usize) -> usize {
    let rest = (0..index).fold(bytes, |rest, _| split_item(rest).map_or(&[], |(_, rest)| rest));
    bytes.len() - rest.len()
}

/// Replaces a page with as many pages as `count` packed items need, and returns their number. If the items
/// exceed one page, they are split at both ends of `split_points`, or else evenly.
fn replace_page(
    pages: &mut Vec<ItemPage>,
    at: usize,
    bytes: &[u8],
    count: usize,
    split_points: Option<Range<usize>>,
) -> usize {
    if let (Some(page), 1..=PAGE_BYTES_MAX) = (pages.get_mut(at), bytes.len()) {
        *page = ItemPage::new(bytes, count as u32);
        return 1;
    }
    let new: Vec<ItemPage> = match split_points {
        Some(Range { start, end }) => {
            let chunks = [&bytes[..start], &bytes[start..end], &bytes[end..]];
            chunks.iter().flat_map(|chunk| split_into_pages(chunk, PAGE_BYTES_MAX)).collect()
        }
        None => split_evenly(bytes),
    };
    let new_pages = new.len();
    pages.splice(at..pages.len().min(at + 1), new);
    new_pages
}

/// Removes the run at `at` if it is empty, splits it if it has too many pages, or merges it with the next if
/// both are small.
fn rebalance_run(runs: &mut Vec<PageRun>, at: usize) {
    let pages = &runs[at].pages;
    if pages.is_empty() {
        runs.remove(at);
    } else if pages.len() > RUN_PAGES_MAX {
        let new_runs = split_into_runs(pages);
        runs.splice(at..at + 1, new_runs);
    } else if let Some([left, right]) = runs.get(at..at + 2)
        && left.pages.len() + right.pages.len() <= RUN_PAGES_MAX / 2
    {
        let both = PageRun::from_pages(&[&left.pages[..], &right.pages].concat());
        runs.splice(at..at + 2, [both]);
    }
}

/// Groups pages into runs of about equal length.
fn split_into_runs(pages: &[ItemPage]) -> Vec<PageRun> {
    let runs = pages.len().div_ceil(RUN_PAGES_MAX).max(1);
    pages.chunks(pages.len().div_ceil(runs).max(1)).map(PageRun::from_pages).collect()
}

/// Splits packed items into pages of about equal size.
fn split_evenly(bytes: &[u8]) -> Vec<ItemPage> {
    split_into_pages(bytes, bytes.len().div_ceil(bytes.len().div_ceil(PAGE_BYTES_MAX).max(1)))
}

/// Splits packed items into pages of at most `max` bytes. A longer item gets its own page.
fn split_into_pages(bytes: &[u8], max: usize) -> Vec<ItemPage> {
    let mut pages = Vec::new();
    let mut start = 0;
    let mut end = 0;
    let mut count = 0;
    while let Some((_, rest)) = split_item(&bytes[end..]) {
        let next = bytes.len() - rest.len();
        if next - start > max && count > 0 {
            pages.push(ItemPage::new(&bytes[start..end], count));
            start = end;
            count = 0;
        }
        end = next;
        count += 1;
    }
    if count > 0 {
        pages.push(ItemPage::new(&bytes[start..end], count));
    }
    pages
}

/// Merges modified pages with their neighbours if the result is at most half a page.
fn merge_small_pages(pages: &mut Vec<ItemPage>, changed: Range<usize>) {
    let mut at = changed.end.min(pages.len().saturating_sub(1));
    while at > 0 && at >= changed.start {
        let left = &pages[at - 1];
        let right = &pages[at];
        if left.bytes.len() + right.bytes.len() <= PAGE_BYTES_MAX / 2 {
            let both = [&left.bytes[..], &right.bytes].concat();
            let joined = ItemPage::new(&both, left.count + right.count);
            pages.splice(at - 1..=at, [joined]);
        }
        at -= 1;
    }
}

fn items_in(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let (item, after) = split_item(rest)?;
        rest = after;
        Some(item)
    })
}

/// Splits the first length-prefixed item off `bytes`. Returns it and the rest, or `None` if it is truncated
/// or malformed.
#[inline]
pub(super) fn split_item(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    // The fast path: a length below 128 takes one byte.
    if let [len @ ..0x80, rest @ ..] = bytes {
        return rest.split_at_checked(usize::from(*len));
    }
    let (len, rest) = split_length(bytes)?;
    rest.split_at_checked(len)
}

/// Splits off a varint of at most five bytes. Each has 7 bits of the number, the lowest first, and its top
/// bit says that another follows.
fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut len = 0_usize;
    let mut shift = 0;
    for (at, byte) in bytes.iter().enumerate() {
        len |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((len, &bytes[at + 1..]));
        }
        shift += 7;
        if shift > 28 {
            return None;
        }
    }
    None
}

fn varint_len(number: usize) -> usize {
    (usize::BITS - (number | 1).leading_zeros()).div_ceil(7) as usize
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(items: &PagedList, model: &[Vec<u8>]) {
        assert!(items.iter().eq(model.iter().map(Vec::as_slice)));
        let pages: Vec<_> = items.runs.iter().flat_map(|run| run.pages.iter()).collect();
        assert_eq!(pages.iter().map(|page| page.bytes.len()).sum::<usize>(), items.bytes);
        assert!(pages.iter().all(|page| page.count == 1 || page.bytes.len() <= PAGE_BYTES_MAX));
        assert!(
            pages.iter().all(|page| page.count as usize == items_in(&page.bytes).count() && page.count > 0)
        );
        for run in items.runs.iter() {
            assert!((1..=RUN_PAGES_MAX).contains(&run.pages.len()));
            assert_eq!(run.pages.iter().map(|page| page.count as usize).sum::<usize>(), run.count);
        }
        let mut out = Vec::new();
        items.encode(&mut out);
        assert_eq!(out.len(), items.encoded_len());
        assert_eq!(&PagedList::decode(&mut Decoder::new(out.into())).unwrap(), items);
    }

    proptest! {
        #[test]
        fn splice_matches_vec_model(
            changes in proptest::collection::vec((any::<usize>(), 0..9_usize, 0..6_usize, 0..50_usize), 1..200)
        ) {
            let mut items = PagedList::default();
            let mut model = Vec::<Vec<u8>>::new();
            for (number, (at, removed, added, len)) in changes.into_iter().enumerate() {
                let start = at % (model.len() + 1);
                let range = start..(start + removed).min(model.len());
                let new: Vec<Vec<u8>> = (0..added).map(|one| vec![(number + one) as u8; len]).collect();
                let before = (items.clone(), model.clone());
                items.splice(range.clone(), &new.iter().map(Vec::as_slice).collect::<Vec<_>>());
                model.splice(range, new);
                check(&items, &model);
                assert_eq!(items.get(start), model.get(start).map(Vec::as_slice));
                // The clone is unaffected.
                assert!(before.0.iter().eq(before.1.iter().map(Vec::as_slice)));
            }
        }

        #[test]
        fn bulk_changes_match_vec_model(
            lens in proptest::collection::vec(0..50_usize, 0..100),
            removed in proptest::collection::btree_set(0..100_usize, 0..60),
            added in proptest::collection::vec((0..101_usize, 0..50_usize), 0..12),
            range in (0..100_usize, 0..100_usize),
        ) {
            let old: Vec<Vec<u8>> = lens.iter().enumerate().map(|(at, len)| vec![at as u8; *len]).collect();
            let removed: Vec<usize> = removed.into_iter().filter(|at| *at < old.len()).collect();
            let mut added: Vec<_> = added.iter().map(|(at, len)| (at % (old.len() + 1), vec![0xff; *len])).collect();
            added.sort();
            let mut items: PagedList = old.iter().collect();
            prop_assert!(items.select(&removed).eq(removed.iter().map(|at| &old[*at][..])));
            let mut model = Vec::new();
            for index in 0..=old.len() {
                model.extend(added.iter().filter(|(at, _)| *at == index).map(|(_, item)| item.clone()));
                model.extend(old.get(index).filter(|_| !removed.contains(&index)).cloned());
            }
            items.edit(&removed, &added);
            check(&items, &model);
            prop_assert!(items.iter_rev().eq(model.iter().rev().map(Vec::as_slice)));
            let range = range.0.min(model.len())..(range.0 + range.1).min(model.len());
            items.remove(range.clone());
            model.drain(range);
            check(&items, &model);
        }

        #[test]
        fn search_matches_binary_search(numbers in proptest::collection::btree_set(any::<u16>(), 0..300)) {
            let items: PagedList = numbers.iter().map(|number| number.to_be_bytes()).collect();
            let prefix_of = |item: &[u8]| u32::from(item[0]) << 8 | u32::from(item[1]);
            for target in numbers.iter().copied().chain([0, 7, 999, u16::MAX]) {
                let expected = numbers.iter().copied().collect::<Vec<_>>().binary_search(&target);
                prop_assert_eq!(items.search(target.into(), prefix_of, |item| item.cmp(&target.to_be_bytes())).map(|(at, _)| at), expected);
            }
        }
    }

    #[test]
    fn pushing_at_either_end_leaves_full_pages() {
        let mut first = PagedList::default();
        let mut last = PagedList::default();
        for _ in 0..100 {
            first.insert(0, b"seven b");
            last.insert(last.len(), b"seven b");
        }
        for items in [first, last] {
            let pages: usize = items.runs.iter().map(|run| run.pages.len()).sum();

            // An item takes 8 bytes with its length, and a page has 40 bytes in test builds, so 5 items
            // fill it.
            assert_eq!(pages, 20);
        }
    }

    #[test]
    fn changes_next_to_a_huge_item_do_not_copy_it() {
        let mut items: PagedList = [vec![7_u8; 1000]].into_iter().collect();
        // The clone keeps the address from being reused.
        let before = items.clone();
        items.insert(1, b"after");
        items.insert(0, b"before");
        items.insert(1, b"between");
        items.edit(&[1, 3], &[(2, vec![1]), (3, vec![2]), (4, vec![3])]);
        assert_eq!(items.get(2).map(<[u8]>::as_ptr), before.get(0).map(<[u8]>::as_ptr));
    }

    #[test]
    fn corrupt_encoding_is_rejected() {
        let read = |bytes: &[u8]| PagedList::decode(&mut Decoder::new(bytes.to_vec().into()));

        // The encoding is the number of items, their total bytes, and then each item with its length. These
        // cases lack the total, lack the bytes, have too few items, have too many, and have an item that is
        // too long.
        for invalid in
            [&[1][..], &[1, 1, 1], &[2, 2, 1, 7], &[0, 1, 0], &[1, 6, 0xff, 0xff, 0xff, 0xff, 0xff, 1]]
        {
            assert!(read(invalid).is_err(), "{invalid:?}");
        }
        assert_eq!(read(&[1, 2, 1, 7]).unwrap().get(0), Some(&[7][..]));
    }
}
