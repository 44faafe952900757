//! Byte strings in order: what lists, hashes, sets and sorted sets are made of.
//!
//! The items are packed into pages of about a kilobyte, and the pages belong to runs. Clones share both. So a change of a
//! shared sequence copies one page and the addresses in one run, however long the sequence is. Two levels are enough: a
//! whole collection is at most [`VALUE_BYTES_CEILING`](quorate_base::limits::VALUE_BYTES_CEILING) long.
//!
//! ```text
//! Items ── run ── page    (length varint, item), …     no page and no run is empty
//!       │      └─ page
//!       └─ run
//! ```

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use quorate_base::codec::{DecodeError, Decoder, put_varint};

/// A page is split when it is longer than this, unless it holds a single item.
const PAGE_BYTES_MAX: usize = if cfg!(test) { 40 } else { 1024 };
/// A run is split when it has more pages.
const RUN_PAGES_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// A sequence of byte strings. Cloning shares them.
#[derive(Debug, Clone, Default)]
pub struct Items {
    runs: Arc<Vec<PageRun>>,
    count: usize,
    /// The bytes of all pages.
    bytes: usize,
}

/// Tells later whether items were changed, without sharing them. While this exists, a change moves their list of runs.
#[derive(Debug)]
pub(super) struct ItemsMark(Option<Weak<Vec<PageRun>>>);

#[derive(Debug, Clone)]
struct PageRun {
    pages: Arc<Vec<ItemPage>>,
    /// The items in all these pages.
    count: usize,
}

#[derive(Debug)]
struct ItemPage {
    bytes: Arc<[u8]>,
    count: u32,
    /// The prefix of the first item, or 0 until a search has needed it. It saves searches a cache miss for each page.
    prefix: AtomicU32,
}

/// The place of an item: its run, its page there, its index in that page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ItemPlace {
    run: usize,
    page: usize,
    item: usize,
}

impl Items {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns the number of pages that hold the items.
    pub(super) fn pages(&self) -> usize {
        self.runs.iter().map(|run| run.pages.len()).sum()
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the item at an index.
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        self.from(index).next()
    }

    /// Returns the items from an index on.
    pub fn from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        let place = if index < self.count { self.place(index) } else { ItemPlace::after(self.runs.len()) };
        let runs = self.runs[place.run..].iter().flat_map(|run| run.pages.iter());
        runs.skip(place.page).flat_map(|page| items_in(&page.bytes)).skip(place.item)
    }

    /// Returns the items.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.from(0)
    }

    /// Finds an item in an ordered sequence: `order` compares an item with what is sought. Returns it with its index, or the
    /// index where it would be.
    ///
    /// `prefix_of` gives each item a number that never falls along the sequence, and must always be the same function for it.
    /// `prefix` is that of the item to find.
    pub fn search(
        &self,
        (prefix, prefix_of): (u32, fn(&[u8]) -> u32),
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
        let is_before = |page: &ItemPage| page_order(page) != Ordering::Greater;
        let run = self.runs.partition_point(|run| is_before(&run.pages[0])).saturating_sub(1);
        let Some(PageRun { pages, .. }) = self.runs.get(run) else { return Err(0) };
        let page = pages.partition_point(is_before).saturating_sub(1);
        let before: usize = self.runs[..run].iter().map(|run| run.count).sum();
        let start = before + pages[..page].iter().map(|page| page.count as usize).sum::<usize>();
        let mut items = Vec::with_capacity(pages[page].count as usize);
        items.extend(items_in(&pages[page].bytes));
        items.binary_search_by(|item| order(item)).map(|at| (start + at, items[at])).map_err(|at| start + at)
    }

    /// Returns the number of items for which `is_before` holds. These must be the first ones.
    pub fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let order = |item: &[u8]| if is_before(item) { Ordering::Less } else { Ordering::Greater };
        let (Ok((at, _)) | Err(at)) = self.search_pages(|page| order(page.first()), order);
        at
    }

    /// Adds an item before the one at `index`, or at the end.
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

    /// Replaces the items in a range by others.
    pub fn splice(&mut self, range: Range<usize>, mut added: &[&[u8]]) {
        let (mut start, mut left) = (range.start, range.len());
        while left > 0 || !added.is_empty() {
            left -= self.splice_page(self.place(start), left, added);
            (start, added) = (start + added.len(), &[]);
        }
    }

    /// Replaces at most `removed` items of one page, from `place` on. Returns how many there were.
    fn splice_page(&mut self, place: ItemPlace, removed: usize, added: &[&[u8]]) -> usize {
        let is_at_an_end = place == ItemPlace::after(0) || self.is_end(place);
        let runs = Arc::make_mut(&mut self.runs);
        if runs.is_empty() {
            runs.push(PageRun { pages: Arc::default(), count: 0 });
        }
        let run = &mut runs[place.run];
        let pages = Arc::make_mut(&mut run.pages);
        let (old, count) =
            pages.get(place.page).map_or((&[][..], 0), |page| (&page.bytes, page.count as usize));
        let removed = removed.min(count - place.item);
        let start = if place.item == count { old.len() } else { start_of(old, place.item) };
        let after = &old[start + start_of(&old[start..], removed)..];
        let mut bytes = Vec::with_capacity(PAGE_BYTES_MAX);
        bytes.extend_from_slice(&old[..start]);
        added.iter().for_each(|item| put_item(&mut bytes, item));
        // Whoever adds at one end goes on there, so the full page stays as it is.
        let seams = is_at_an_end.then_some(start..bytes.len());
        bytes.extend_from_slice(after);
        self.bytes = self.bytes + bytes.len() - old.len();
        let made = replace_page(pages, place.page, &bytes, count + added.len() - removed, seams);
        join_near(pages, place.page..place.page + made);
        run.count = run.count + added.len() - removed;
        self.count = self.count + added.len() - removed;
        mend(runs, place.run);
        removed
    }

    /// Returns the place of an index. The index after the last item is at the end of the last page.
    fn place(&self, index: usize) -> ItemPlace {
        let (mut left, last) = (index, self.runs.len().saturating_sub(1));
        for (at, run) in self.runs.iter().enumerate() {
            if left < run.count || at == last {
                let last = run.pages.len() - 1;
                for (page, of) in run.pages.iter().enumerate() {
                    if left < of.count as usize || page == last {
                        return ItemPlace { run: at, page, item: left };
                    }
                    left -= of.count as usize;
                }
            }
            left -= run.count;
        }
        ItemPlace::after(0)
    }

    /// Returns whether a place is behind the last item.
    fn is_end(&self, place: ItemPlace) -> bool {
        let Some(run) = self.runs.last().filter(|_| place.run + 1 == self.runs.len()) else { return true };
        place.page + 1 == run.pages.len() && place.item == run.pages[place.page].count as usize
    }

    pub(super) fn mark(&self) -> ItemsMark {
        ItemsMark((!self.is_empty()).then(|| Arc::downgrade(&self.runs)))
    }

    /// Returns whether nothing was changed since the mark was made.
    pub(super) fn is_as(&self, mark: &ItemsMark) -> bool {
        mark.0.as_ref().map_or(self.is_empty(), |runs| runs.as_ptr() == Arc::as_ptr(&self.runs))
    }

    /// Returns the number of bytes that [`Self::put`] appends.
    pub(super) fn put_len(&self) -> usize {
        varint_len(self.count) + varint_len(self.bytes) + self.bytes
    }

    /// Appends the number of items, their bytes, and the items.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.count as u64);
        put_varint(out, self.bytes as u64);
        self.runs.iter().flat_map(|run| run.pages.iter()).for_each(|page| out.extend_from_slice(&page.bytes));
    }

    /// Reads what [`Self::put`] wrote.
    pub(super) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (count, bytes) = (input.varint()?, input.bytes()?);
        let mut rest = &bytes[..];
        for _ in 0..count {
            rest = split_item(rest).ok_or(DecodeError::Invalid("items of a collection"))?.1;
        }
        if !rest.is_empty() {
            return Err(DecodeError::Trailing(rest.len()));
        }
        Ok(Self::of_packed(&bytes, count as usize))
    }

    /// Returns the number of items if `packed` is exactly what [`Self::put`] writes. Allocates nothing.
    pub(super) fn count_packed(packed: &[u8]) -> Option<usize> {
        let (count, rest) = split_length(packed)?;
        let (mut items, trailing) = split_item(rest)?;
        for _ in 0..count {
            items = split_item(items)?.1;
        }
        (items.is_empty() && trailing.is_empty()).then_some(count)
    }

    fn of_packed(bytes: &[u8], count: usize) -> Self {
        let runs = pages_of(bytes, PAGE_BYTES_MAX).chunks(RUN_PAGES_MAX).map(PageRun::of).collect();
        Self { runs: Arc::new(runs), count, bytes: bytes.len() }
    }
}

impl PartialEq for Items {
    fn eq(&self, other: &Self) -> bool {
        (self.count, self.bytes) == (other.count, other.bytes) && self.iter().eq(other.iter())
    }
}

impl Eq for Items {}

impl<T: AsRef<[u8]>> FromIterator<T> for Items {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut builder = ItemsBuilder::default();
        for item in items {
            builder.push(item.as_ref());
        }
        builder.finish()
    }
}

/// Builds [`Items`] from front to back.
#[derive(Debug, Default)]
pub(crate) struct ItemsBuilder {
    bytes: Vec<u8>,
    count: usize,
}

impl ItemsBuilder {
    pub(crate) fn push(&mut self, item: &[u8]) {
        put_item(&mut self.bytes, item);
        self.count += 1;
    }

    pub(crate) fn finish(self) -> Items {
        Items::of_packed(&self.bytes, self.count)
    }
}

impl PageRun {
    fn of(pages: &[ItemPage]) -> Self {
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

impl ItemPlace {
    fn after(runs: usize) -> Self {
        Self { run: runs, page: 0, item: 0 }
    }
}

/// Returns where the item at an index begins among packed ones.
fn start_of(bytes: &[u8], index: usize) -> usize {
    let rest = (0..index).fold(bytes, |rest, _| split_item(rest).map_or(&[], |(_, rest)| rest));
    bytes.len() - rest.len()
}

/// Replaces a page by those that `count` packed items need, and returns their number. Items that do not fit into one are cut
/// at both ends of `seams`, or else evenly.
fn replace_page(
    pages: &mut Vec<ItemPage>,
    at: usize,
    bytes: &[u8],
    count: usize,
    seams: Option<Range<usize>>,
) -> usize {
    if let (Some(page), 1..=PAGE_BYTES_MAX) = (pages.get_mut(at), bytes.len()) {
        *page = ItemPage::new(bytes, count as u32);
        return 1;
    }
    let new: Vec<ItemPage> = match seams {
        Some(Range { start, end }) => {
            let pieces = [&bytes[..start], &bytes[start..end], &bytes[end..]];
            pieces.iter().flat_map(|piece| pages_of(piece, PAGE_BYTES_MAX)).collect()
        }
        None => pages_of(bytes, bytes.len().div_ceil(bytes.len().div_ceil(PAGE_BYTES_MAX).max(1))),
    };
    let made = new.len();
    pages.splice(at..pages.len().min(at + 1), new);
    made
}

/// Removes a run that is empty, splits one that has too many pages, and joins two small ones.
fn mend(runs: &mut Vec<PageRun>, at: usize) {
    let pages = &runs[at].pages;
    if pages.is_empty() {
        runs.remove(at);
    } else if pages.len() > RUN_PAGES_MAX {
        let size = pages.len().div_ceil(pages.len().div_ceil(RUN_PAGES_MAX));
        let parts = pages.chunks(size).map(PageRun::of).collect::<Vec<_>>();
        runs.splice(at..at + 1, parts);
    } else if let Some([left, right]) = runs.get(at..at + 2)
        && left.pages.len() + right.pages.len() <= RUN_PAGES_MAX / 2
    {
        let both = PageRun::of(&[&left.pages[..], &right.pages].concat());
        runs.splice(at..at + 2, [both]);
    }
}

/// Cuts packed items into pages of at most `max` bytes. A longer item has a page of its own.
fn pages_of(bytes: &[u8], max: usize) -> Vec<ItemPage> {
    let (mut pages, mut start, mut end, mut count) = (Vec::new(), 0, 0, 0);
    while let Some((_, rest)) = split_item(&bytes[end..]) {
        let next = bytes.len() - rest.len();
        if next - start > max && count > 0 {
            pages.push(ItemPage::new(&bytes[start..end], count));
            (start, count) = (end, 0);
        }
        (end, count) = (next, count + 1);
    }
    if count > 0 {
        pages.push(ItemPage::new(&bytes[start..end], count));
    }
    pages
}

/// Joins changed pages with their neighbours where both fill at most half a page.
fn join_near(pages: &mut Vec<ItemPage>, changed: Range<usize>) {
    let mut at = changed.end.min(pages.len().saturating_sub(1));
    while at > 0 && at >= changed.start {
        let (left, right) = (&pages[at - 1], &pages[at]);
        if left.bytes.len() + right.bytes.len() <= PAGE_BYTES_MAX / 2 {
            let both = [&left.bytes[..], &right.bytes].concat();
            let joined = ItemPage::new(&both, left.count + right.count);
            pages.splice(at - 1..=at, [joined]);
        }
        at -= 1;
    }
}

fn put_item(out: &mut Vec<u8>, item: &[u8]) {
    put_varint(out, item.len() as u64);
    out.extend_from_slice(item);
}

fn items_in(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let (item, after) = split_item(rest)?;
        rest = after;
        Some(item)
    })
}

/// Returns the first item, and what is behind it. Returns `None` if there is no whole item.
#[inline]
pub(super) fn split_item(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    if let [len @ ..0x80, rest @ ..] = bytes {
        return rest.split_at_checked(usize::from(*len));
    }
    let (len, rest) = split_length(bytes)?;
    rest.split_at_checked(len)
}

/// Returns the varint at the start of `bytes`, and the bytes after it.
fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (mut len, mut shift) = (0_usize, 0);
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

    fn check(items: &Items, model: &[Vec<u8>]) {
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
        items.put(&mut out);
        assert_eq!(out.len(), items.put_len());
        assert_eq!(&Items::read(&mut Decoder::new(out.into())).unwrap(), items);
    }

    proptest! {
        #[test]
        fn items_are_where_a_plain_vector_has_them(
            changes in proptest::collection::vec((any::<usize>(), 0..9_usize, 0..6_usize, 0..50_usize), 1..200)
        ) {
            let (mut items, mut model) = (Items::default(), Vec::<Vec<u8>>::new());
            for (number, (at, removed, added, len)) in changes.into_iter().enumerate() {
                let start = at % (model.len() + 1);
                let range = start..(start + removed).min(model.len());
                let new: Vec<Vec<u8>> = (0..added).map(|one| vec![(number + one) as u8; len]).collect();
                let before = (items.clone(), model.clone());
                items.splice(range.clone(), &new.iter().map(Vec::as_slice).collect::<Vec<_>>());
                model.splice(range, new);
                check(&items, &model);
                assert_eq!(items.get(start), model.get(start).map(Vec::as_slice));
                // A clone keeps what it had.
                assert!(before.0.iter().eq(before.1.iter().map(Vec::as_slice)));
            }
        }

        #[test]
        fn an_ordered_sequence_finds_its_items(numbers in proptest::collection::btree_set(any::<u16>(), 0..300)) {
            let items: Items = numbers.iter().map(|number| number.to_be_bytes()).collect();
            let prefix_of = |item: &[u8]| u32::from(item[0]) << 8 | u32::from(item[1]);
            for sought in numbers.iter().copied().chain([0, 7, 999, u16::MAX]) {
                let expected = numbers.iter().copied().collect::<Vec<_>>().binary_search(&sought);
                prop_assert_eq!(items.search((sought.into(), prefix_of), |item| item.cmp(&sought.to_be_bytes())).map(|(at, _)| at), expected);
            }
        }
    }

    #[test]
    fn who_adds_at_an_end_leaves_full_pages() {
        let (mut first, mut last) = (Items::default(), Items::default());
        for _ in 0..100 {
            first.insert(0, b"seven b");
            last.insert(last.len(), b"seven b");
        }
        for items in [first, last] {
            let pages: usize = items.runs.iter().map(|run| run.pages.len()).sum();
            assert_eq!(pages, 20);
        }
    }

    #[test]
    fn damaged_items_are_refused() {
        let read = |bytes: &[u8]| Items::read(&mut Decoder::new(bytes.to_vec().into()));
        for wrong in
            [&[1][..], &[1, 1, 1], &[2, 2, 1, 7], &[0, 1, 0], &[1, 6, 0xff, 0xff, 0xff, 0xff, 0xff, 1]]
        {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(read(&[1, 2, 1, 7]).unwrap().get(0), Some(&[7][..]));
    }
}
