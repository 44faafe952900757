//! Blocks: the allocations in which a map stores its data. Defragmentation replaces each with a copy, so that
//! the allocator can choose another place for it.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;

/// The owner of one allocation.
pub(crate) trait Block {
    /// Returns an address in the allocation.
    fn address(&self) -> usize;

    fn bytes(&self) -> usize;

    /// Moves the content to a new allocation. Returns `false` and does nothing if it has another owner, since
    /// both copies would then stay in memory.
    fn reallocate(&mut self) -> bool;
}

/// Is called for each block of a structure.
pub(crate) type VisitBlock<'a> = &'a mut dyn FnMut(&mut dyn Block);

/// Visits both blocks of a vector that clones can share. Returns the vector, unless they do.
pub(crate) fn visit_vector<'v, T>(
    vector: &'v mut Arc<Vec<T>>,
    visit: VisitBlock<'_>,
) -> Option<&'v mut Vec<T>> {
    visit(vector);
    let items = Arc::get_mut(vector)?;
    visit(items);
    Some(items)
}

impl<T: Default> Block for Arc<T> {
    fn address(&self) -> usize {
        Arc::as_ptr(self).addr()
    }

    fn bytes(&self) -> usize {
        size_of::<T>()
    }

    fn reallocate(&mut self) -> bool {
        let Some(content) = Arc::get_mut(self).map(take) else { return false };
        *self = Arc::new(content);
        true
    }
}

impl Block for Arc<[u8]> {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    fn bytes(&self) -> usize {
        self.len()
    }

    fn reallocate(&mut self) -> bool {
        let Some(content) = Arc::get_mut(self) else { return false };
        *self = Arc::from(&*content);
        true
    }
}

impl<T> Block for Vec<T> {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    fn bytes(&self) -> usize {
        self.capacity() * size_of::<T>()
    }

    fn reallocate(&mut self) -> bool {
        let mut copy = Vec::with_capacity(self.len());
        copy.append(self);
        *self = copy;
        true
    }
}

impl Block for Bytes {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    fn bytes(&self) -> usize {
        self.len()
    }

    fn reallocate(&mut self) -> bool {
        let is_unique = self.is_unique();
        if is_unique {
            *self = Bytes::copy_from_slice(self);
        }
        is_unique
    }
}
