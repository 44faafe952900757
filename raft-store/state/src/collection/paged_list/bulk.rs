//! Operations on many items of a [`PagedList`], which read or rewrite each page at most once. Commands with
//! many arguments use them, because changing the items one at a time would rebuild the same page many
//! times.
//!
//! A list packs its items into pages, and groups consecutive pages into *runs*. The results of these
//! operations depend only on the items, not on that layout, which may differ between replicas. Pages that
//! an operation does not change stay shared with clones.

use std::sync::Arc;

use quorate_primitives::codec::put_bytes;

use super::{
    ItemPage, PageRun, PagedList, RUN_PAGES_MAX, items_in, merge_small_pages, split_evenly, split_into_runs,
};

/// Fewer changes than this are faster one at a time.
pub(crate) const BULK_CHANGES_MIN: usize = if cfg!(test) { 4 } else { 64 };
/// Reading this many bytes of items in order takes about as long as one search.
const SEARCH_COST_BYTES: usize = if cfg!(test) { 16 } else { 256 };
/// Skipping this many items takes about as long as looking up an index.
const INDEX_COST_ITEMS: usize = 64;

/// An item with its index, or else the index at which it would be inserted.
pub(crate) type SearchResult<'a> = Result<(usize, &'a [u8]), usize>;

impl PagedList {
    /// Iterates over the items at `indexes`. This is fastest if they ascend.
    pub(crate) fn select(&self, indexes: &[usize]) -> impl Iterator<Item = &[u8]> {
        let mut next = self.len();
        let mut items = self.iter_from(next);
        indexes.iter().filter_map(move |&index| {
            if !(next..next + INDEX_COST_ITEMS).contains(&index) {
                next = index;
                items = self.iter_from(index);
            }
            let item = items.nth(index - next);
            next = index + 1;
            item
        })
    }

    /// Looks up many targets in a sorted list, and returns for each one what `search` would return. A few
    /// targets are passed to `search`, and many are found in a single pass over the list.
    ///
    /// The targets must be in ascending order, and the list must be sorted by `key_of`.
    pub(crate) fn search_all<'a, K: Ord>(
        &'a self,
        targets: &[K],
        key_of: impl Fn(&'a [u8]) -> K,
        search: impl Fn(&K) -> SearchResult<'a>,
    ) -> Vec<SearchResult<'a>> {
        if self.bytes / SEARCH_COST_BYTES > targets.len() {
            return targets.iter().map(search).collect();
        }
        let mut items = self.iter().map(|item| (key_of(item), item)).peekable();
        let mut results = Vec::with_capacity(targets.len());
        let mut index = 0;
        for target in targets {
            while items.next_if(|(key, _)| key < target).is_some() {
                index += 1;
            }
            results.push(match items.peek() {
                Some((key, item)) if key == target => Ok((index, *item)),
                _ => Err(index),
            });
        }
        results
    }

    /// Removes the items at `removed`, and inserts each item of `added` before its index. All indexes refer
    /// to the list before the call. Both slices must ascend, and no index may be removed twice.
    pub(crate) fn edit(&mut self, removed: &[usize], added: &[(usize, Vec<u8>)]) {
        if removed.len() + added.len() < BULK_CHANGES_MIN {
            return self.edit_each(removed, added);
        }
        let mut editor = Editor { removed, added, bytes: self.bytes, ..Editor::default() };
        // Each old run is freed before the next is rewritten, so the list is never in memory twice.
        for run in Arc::unwrap_or_clone(std::mem::take(&mut self.runs)) {
            editor.edit_run(run);
        }
        editor.add_items();
        editor.end_run();
        self.runs = Arc::new(editor.runs);
        self.bytes = editor.bytes;
        self.count = self.count + added.len() - removed.len();
    }

    /// Edits from the back, so that the remaining indexes stay valid.
    fn edit_each(&mut self, removed: &[usize], added: &[(usize, Vec<u8>)]) {
        let mut removed = removed.iter().copied().rev().peekable();
        for (index, item) in added.iter().rev() {
            while let Some(later) = removed.next_if(|later| later > index) {
                self.remove(later..later + 1);
            }
            if removed.next_if_eq(index).is_some() {
                self.replace(*index, item);
            } else {
                self.insert(*index, item);
            }
        }
        for index in removed {
            self.remove(index..index + 1);
        }
    }
}

/// The state of [`PagedList::edit`].
#[derive(Default)]
struct Editor<'a> {
    /// The changes that are still to be made.
    removed: &'a [usize],
    added: &'a [(usize, Vec<u8>)],
    /// The index of the next old item.
    index: usize,
    /// The finished runs. The new list so far consists of `runs`, then the `pages` that are in no run yet,
    /// then the `packed` items that are in no page yet.
    runs: Vec<PageRun>,
    pages: Vec<ItemPage>,
    packed: Vec<u8>,
    /// The total size of the finished pages and the remaining old ones.
    bytes: usize,
}

impl Editor<'_> {
    /// Returns whether the next `count` old items contain a change.
    fn has_change_in(&self, count: usize) -> bool {
        let end = self.index + count;
        self.removed.first().is_some_and(|index| *index < end)
            || self.added.first().is_some_and(|(index, _)| *index < end)
    }

    fn edit_run(&mut self, run: PageRun) {
        if !self.has_change_in(run.count) {
            self.end_run();
            self.index += run.count;
            self.runs.push(run);
            return;
        }
        // Pages are moved, because cloning each one would cost a cache miss, however few of them change.
        for page in Arc::unwrap_or_clone(run.pages) {
            self.edit_page(page);
        }
        self.end_pages();

        // Fewer pages stay pending, so that they can share a run with the following ones.
        if self.pages.len() > RUN_PAGES_MAX / 2 {
            self.end_run();
        }
    }

    fn edit_page(&mut self, page: ItemPage) {
        // An insertion in front of a page does not copy the page, which may be one huge item.
        self.add_items();
        if !self.has_change_in(page.count as usize) {
            self.end_pages();
            self.index += page.count as usize;
            self.pages.push(page);
            return;
        }
        self.bytes -= page.bytes.len();
        for item in items_in(&page.bytes) {
            self.add_items();
            match self.removed {
                [index, rest @ ..] if *index == self.index => self.removed = rest,
                _ => put_bytes(&mut self.packed, item),
            }
            self.index += 1;
        }
    }

    /// Adds the new items that precede the next old one.
    fn add_items(&mut self) {
        while let [(index, item), rest @ ..] = self.added
            && *index == self.index
        {
            put_bytes(&mut self.packed, item);
            self.added = rest;
        }
    }

    /// Moves the `packed` items into pages.
    fn end_pages(&mut self) {
        self.bytes += self.packed.len();
        self.pages.extend(split_evenly(&self.packed));
        self.packed.clear();
    }

    /// Moves all pending items and pages into runs.
    fn end_run(&mut self) {
        self.end_pages();
        let all = 0..self.pages.len();
        merge_small_pages(&mut self.pages, all);
        let pages = std::mem::take(&mut self.pages);
        if (1..=RUN_PAGES_MAX).contains(&pages.len()) {
            let count = pages.iter().map(|page| page.count as usize).sum();
            self.runs.push(PageRun { pages: Arc::new(pages), count });
        } else {
            self.runs.extend(split_into_runs(&pages));
        }
    }
}
