//! The [blocks](crate::block) of a list, for defragmentation. Whatever a clone shares is skipped.

use std::sync::Arc;

use super::PagedList;
use crate::block::{VisitBlock, visit_vector};

impl PagedList {
    /// Visits the vector of runs, and returns their number.
    pub(crate) fn visit_runs(&mut self, visit: VisitBlock<'_>) -> Option<usize> {
        visit_vector(&mut self.runs, visit).map(|runs| runs.len())
    }

    /// Visits the pages of one run.
    pub(crate) fn visit_run(&mut self, run: usize, visit: VisitBlock<'_>) -> Option<()> {
        let run = Arc::get_mut(&mut self.runs)?.get_mut(run)?;
        for page in visit_vector(&mut run.pages, visit)? {
            visit(&mut page.bytes);
        }
        Some(())
    }
}
