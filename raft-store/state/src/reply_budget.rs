//! The byte budget of a reply.
//!
//! A short request can produce a huge reply, such as `SRANDMEMBER key -1000000`. Code that builds a reply
//! therefore charges each element to a [`ReplyBudget`] before it allocates the element, and stops at the
//! first error.
//!
//! Data that a command generates and stores is charged too: the padding of `SETRANGE`, the value of `COPY`, the pending
//! entries of `XCLAIM`. A failed command gets no refund, so a transaction cannot repeat the work up to the limit.
//!
//! Charges depend only on the lengths of the data, never on the platform or on a node's settings. Every replica
//! therefore rejects the same commands.

use quorate_base::limits::{COMMAND_WORK_BYTES_MAX, REPLY_BYTES_MAX, REPLY_ELEMENT_OVERHEAD_BYTES};

use crate::command::Rejection;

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
    limits_work: bool,
}

impl ReplyBudget {
    /// Creates a budget of `limit_bytes`.
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, used_bytes: 0, limits_work: true }
    }

    /// Creates the default budget for a command that runs outside the log, where its work delays no replica.
    pub fn without_work_limit() -> Self {
        Self { limits_work: false, ..Self::default() }
    }

    /// Charges `bytes` of stored data that a command with source keys is about to process. They count towards the
    /// budget of the log entry, which limits the time to apply it.
    ///
    /// # Errors
    /// [`Rejection::TooCostly`] if the total would exceed [`COMMAND_WORK_BYTES_MAX`]. Nothing is charged in that case.
    pub fn charge_work(&mut self, bytes: usize) -> Result<(), Rejection> {
        if self.limits_work {
            let used_bytes = self.used_bytes.saturating_add(bytes);
            if used_bytes > COMMAND_WORK_BYTES_MAX.min(self.limit_bytes) {
                return Err(Rejection::TooCostly);
            }
            self.used_bytes = used_bytes;
        }
        Ok(())
    }

    /// Charges one element with a payload of `bytes`, plus [`REPLY_ELEMENT_OVERHEAD_BYTES`].
    ///
    /// # Errors
    /// If the element does not fit. Nothing is charged in that case.
    pub fn charge(&mut self, bytes: usize) -> Result<(), ReplyTooLarge> {
        let used_bytes = self.used_bytes.saturating_add(bytes).saturating_add(REPLY_ELEMENT_OVERHEAD_BYTES);
        if used_bytes > self.limit_bytes {
            return Err(ReplyTooLarge { limit_bytes: self.limit_bytes });
        }
        self.used_bytes = used_bytes;
        Ok(())
    }

    /// Charges `bytes` that a command stores although its request did not contain them, such as zero padding.
    ///
    /// # Errors
    /// If they do not fit. Zero bytes always fit.
    pub fn charge_growth(&mut self, bytes: usize) -> Result<(), ReplyTooLarge> {
        if bytes == 0 { Ok(()) } else { self.charge(bytes) }
    }

    /// Checks that `count` empty elements would fit, without charging them. This avoids work for a reply that must fail.
    ///
    /// # Errors
    /// If they would not fit.
    pub fn check_elements(&self, count: usize) -> Result<(), ReplyTooLarge> {
        if count > (self.limit_bytes - self.used_bytes) / REPLY_ELEMENT_OVERHEAD_BYTES {
            return Err(ReplyTooLarge { limit_bytes: self.limit_bytes });
        }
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
