//! The contents of one file on the faulty disk, and how a crash tears its unsynced writes.

use quorate_primitives::power_loss::TestRng;

/// The unit of atomic writes, in bytes.
const SECTOR: usize = 512;

/// A file's durable contents, the contents that readers see, and the unsynced writes in between.
#[derive(Debug, Default, Clone)]
pub(super) struct Content {
    pub(super) durable: Vec<u8>,
    pub(super) current: Vec<u8>,
    /// The writes since the last sync, each with its offset.
    pub(super) pending: Vec<(usize, Vec<u8>)>,
}

impl Content {
    /// Writes at an offset, extending the file if necessary.
    pub(super) fn write(bytes: &mut Vec<u8>, at: usize, written: &[u8]) {
        bytes.resize(bytes.len().max(at + written.len()), 0);
        bytes[at..at + written.len()].copy_from_slice(written);
    }

    /// Returns the contents after a power loss.
    pub(super) fn crash(&self, rng: &mut TestRng) -> Self {
        let mut bytes = self.durable.clone();
        if rng.below(2) == 0 {
            self.tear_at_a_byte(&mut bytes, rng);
        } else {
            self.tear_in_sectors(&mut bytes, rng);
        }
        Self { durable: bytes.clone(), current: bytes, pending: Vec::new() }
    }

    fn tear_at_a_byte(&self, bytes: &mut Vec<u8>, rng: &mut TestRng) {
        let complete = rng.below(self.pending.len() as u64 + 1) as usize;
        for (at, written) in &self.pending[..complete] {
            Self::write(bytes, *at, written);
        }
        if let Some((at, written)) = self.pending.get(complete) {
            let len = rng.below(written.len() as u64 + 1) as usize;
            Self::write(bytes, *at, &written[..len]);
        }
    }

    fn tear_in_sectors(&self, bytes: &mut Vec<u8>, rng: &mut TestRng) {
        for (at, written) in &self.pending {
            for (nth, sector) in written.chunks(SECTOR).enumerate() {
                if rng.below(2) == 0 {
                    Self::write(bytes, at + nth * SECTOR, sector);
                }
            }
        }
    }
}
