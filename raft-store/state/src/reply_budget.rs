//! The budget of a command or transaction, which limits the bytes of its reply and counts its work.
//!
//! A short request can produce a huge reply, such as `SRANDMEMBER key -1000000`. Code that builds a reply
//! therefore charges each element to a [`ReplyBudget`] before it allocates the element, and stops at the
//! first error.
//!
//! Data that a command generates and stores is charged too: the padding of `SETRANGE`, the value of `COPY`,
//! the pending entries of `XCLAIM`. The charges of a failed command are not refunded. Otherwise every
//! command of a transaction could build a reply up to the limit and then fail.
//!
//! *Work* is the stored data that a command processes without returning it, in bytes, such as the elements
//! that `LREM` searches. A command cannot stop halfway, so its work is
//! [estimated](crate::command::Command::work_bytes) before it starts.
//!
//! Charges depend only on the lengths of the data, never on the platform or on a node's settings. Every
//! replica therefore rejects the same commands.

use quorate_primitives::limits::{COMMAND_WORK_BYTES_MAX, REPLY_BYTES_MAX, REPLY_ELEMENT_OVERHEAD_BYTES};

use crate::rejection::Rejection;

/// A reply would exceed its budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("reply exceeds the limit of {limit_bytes} bytes; request fewer elements at a time")]
pub struct ReplyTooLarge {
    /// The limit that was exceeded, in bytes.
    pub limit_bytes: usize,
}

/// The bytes that a reply may still use. The default budget is [`REPLY_BYTES_MAX`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplyBudget {
    limit_bytes: usize,
    used_bytes: usize,
    /// Set by `reserve_elements`. If a later charge fails, `used_bytes` is raised to this, because the
    /// command has already done the work of selecting those elements.
    reserved_bytes: usize,
    /// Whether `charge_work` enforces its limit.
    limits_work: bool,
    /// The work of the commands before the current one.
    earlier_work_bytes: usize,
    /// The estimate of the current command's work. It counts only if the command does not record its actual
    /// work in `recorded_work_bytes`.
    estimated_work_bytes: usize,
    recorded_work_bytes: Option<usize>,
}

impl ReplyBudget {
    /// Creates a budget of `limit_bytes`.
    pub fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            used_bytes: 0,
            reserved_bytes: 0,
            limits_work: true,
            earlier_work_bytes: 0,
            estimated_work_bytes: 0,
            recorded_work_bytes: None,
        }
    }

    /// Creates the default budget for a command that runs outside the log, where its work delays no replica.
    pub(crate) fn without_work_limit() -> Self {
        Self { limits_work: false, ..Self::default() }
    }

    /// Counts the estimated work of a command that is about to start.
    pub(crate) fn begin_command(&mut self, work_bytes: usize) {
        self.earlier_work_bytes = self.work_bytes();
        self.estimated_work_bytes = work_bytes;
        self.recorded_work_bytes = None;
    }

    /// Counts work of the current command, in place of its estimate.
    pub(crate) fn record_work(&mut self, bytes: usize) {
        self.recorded_work_bytes = Some(self.recorded_work_bytes.unwrap_or(0).saturating_add(bytes));
    }

    /// Like [`Self::record_work`], but enforces a limit. A command that combines source keys, such as
    /// `SUNIONSTORE`, calls this before it processes `bytes` of them.
    ///
    /// # Errors
    /// [`Rejection::TooCostly`] if its work would exceed [`COMMAND_WORK_BYTES_MAX`]. Nothing is counted in
    /// that case.
    pub(crate) fn charge_work(&mut self, bytes: usize) -> Result<(), Rejection> {
        let total = self.recorded_work_bytes.unwrap_or(0).saturating_add(bytes);
        if self.limits_work && total > COMMAND_WORK_BYTES_MAX {
            return Err(Rejection::TooCostly);
        }
        self.record_work(bytes);
        Ok(())
    }

    /// Returns the work so far, in bytes.
    pub fn work_bytes(&self) -> usize {
        self.earlier_work_bytes.saturating_add(self.recorded_work_bytes.unwrap_or(self.estimated_work_bytes))
    }

    /// Charges one element with a payload of `bytes`, plus [`REPLY_ELEMENT_OVERHEAD_BYTES`].
    ///
    /// # Errors
    /// If the element does not fit. It is not charged in that case.
    pub fn charge(&mut self, bytes: usize) -> Result<(), ReplyTooLarge> {
        let used_bytes = self.used_bytes.saturating_add(bytes).saturating_add(REPLY_ELEMENT_OVERHEAD_BYTES);
        if used_bytes > self.limit_bytes {
            self.used_bytes = self.used_bytes.max(self.reserved_bytes);
            return Err(ReplyTooLarge { limit_bytes: self.limit_bytes });
        }
        self.used_bytes = used_bytes;
        Ok(())
    }

    /// Charges `bytes` that a command stores although its request did not contain them, such as zero padding.
    ///
    /// # Errors
    /// If they do not fit. Zero bytes always fit.
    pub(crate) fn charge_growth(&mut self, bytes: usize) -> Result<(), ReplyTooLarge> {
        if bytes == 0 { Ok(()) } else { self.charge(bytes) }
    }

    /// Checks that `count` elements would fit even if they were empty. A command calls this before it
    /// samples the elements, so that it does not do that work for a reply that cannot fit. The elements
    /// count as charged if a later charge fails.
    ///
    /// # Errors
    /// If they would not fit.
    pub(crate) fn reserve_elements(&mut self, count: usize) -> Result<(), ReplyTooLarge> {
        if count > (self.limit_bytes - self.used_bytes) / REPLY_ELEMENT_OVERHEAD_BYTES {
            return Err(ReplyTooLarge { limit_bytes: self.limit_bytes });
        }
        self.reserved_bytes = self.used_bytes + count * REPLY_ELEMENT_OVERHEAD_BYTES;
        Ok(())
    }

    /// Returns the bytes charged so far.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes
    }
}

impl Default for ReplyBudget {
    fn default() -> Self {
        Self::new(REPLY_BYTES_MAX)
    }
}

impl From<ReplyTooLarge> for Rejection {
    fn from(_: ReplyTooLarge) -> Self {
        Self::OverBudget
    }
}
