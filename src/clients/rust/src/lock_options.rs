//! The options with which a lock is acquired.

use std::time::Duration;

use crate::{ClientError, random};

/// The longest label. With the random part, the owner then stays within the cluster's limit of 256 bytes.
const LABEL_BYTES_MAX: usize = 200;

/// How [`Client::lock_with`](crate::Client::lock_with) acquires and keeps a lock.
#[derive(Debug, Clone)]
pub struct LockOptions {
    pub(crate) ttl: Duration,
    pub(crate) wait: Duration,
    pub(crate) hold: Duration,
    label: Option<String>,
}

impl LockOptions {
    /// Creates the options of a lock that expires after `ttl` if this process stops renewing it. The caller
    /// waits for up to `wait` while another owner has the lock.
    pub fn new(ttl: Duration, wait: Duration) -> Self {
        Self { ttl, wait, hold: Duration::ZERO, label: None }
    }

    /// Sets a label of 1 to 200 bytes, such as the host's name, which others can read with
    /// [`Client::lock_holder`](crate::Client::lock_holder). Several owners may have the same label.
    pub fn label(self, label: impl Into<String>) -> Self {
        Self { label: Some(label.into()), ..self }
    }

    /// Keeps other owners out for this long after the acquisition, even if the guard is released or the
    /// process ends earlier. The namespace's maximum TTL applies to this time too.
    pub fn hold_at_least(self, hold: Duration) -> Self {
        Self { hold, ..self }
    }

    /// Returns an owner that no other acquisition has.
    pub(crate) fn new_owner(&self) -> Result<String, ClientError> {
        let unique = format!("{:032x}", random::bits128());
        match &self.label {
            None => Ok(unique),
            Some(label) if (1..=LABEL_BYTES_MAX).contains(&label.len()) => Ok(format!("{label}:{unique}")),
            Some(label) => Err(ClientError::Invalid(format!(
                "the lock's label has {} bytes, but must have 1 to {LABEL_BYTES_MAX}; change it, or omit it",
                label.len()
            ))),
        }
    }
}
