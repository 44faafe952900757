//! Distributed locks in the reference model, the simple reimplementation with which tests compare the map.
//! A lock is a key whose JSON value has its owner and its fencing token, which is the version of the write
//! that created it.

use quorate_primitives::time::GroupTime;

use super::*;

impl Model {
    pub(super) fn acquire_lock(&mut self, c: &AcquireLock) -> Result<Reply, Rejection> {
        let old = self.current_string(&c.key, Condition::None)?;

        let max_ms = self.ttl_policies.get(&c.key.namespace()).and_then(|policy| policy.max_ms);
        if let Some(max_ms) = max_ms.filter(|max_ms| *max_ms < c.ttl_ms) {
            let reason = format!(
                "the lock's TTL of {} ms exceeds the namespace's maximum TTL of {max_ms} ms; request a \
                 shorter TTL, or raise the namespace's --ttl-max",
                c.ttl_ms
            );
            return Err(Rejection::InvalidArgument(reason.into()));
        }

        let entry = match old {
            Some(old) if lock_in(&old)?.owner != c.owner => return Ok(Reply::Found(Some(Box::new(old)))),
            Some(old) => old,
            None if c.is_reserved => return Ok(Reply::Found(None)),
            None => Entry {
                value: format!(r#"{{"owner":"{}","fence":{}}}"#, c.owner, self.version + 1).into(),
                len: 0,
                content: Content::Json,
                version: 0,
                expiry_time: None,
                created_ms: self.time_ms,
                modified_ms: self.time_ms,
            },
        };

        let value = entry.value.clone();
        self.store(&c.key, Entry { expiry_time: Some(self.after(c.ttl_ms)), ..entry }, Some(value))
    }

    pub(super) fn release_lock(&mut self, c: &ReleaseLock) -> Result<Reply, Rejection> {
        match self.current_string(&c.key, Condition::None)? {
            Some(old) if lock_in(&old)?.owner == c.owner => {
                self.delete(&Delete { key: c.key.clone(), condition: Condition::None })
            }
            _ => Ok(Reply::Deleted { deleted: false, version: self.version }),
        }
    }

    /// Returns the expiry time of the lock under a key, if `new` is that same lock. Writing a lock again
    /// must not take away time that its owner was granted, even if the namespace's maximum TTL has been
    /// lowered since. The keys of locks begin with `lock:`.
    pub(super) fn granted_expiry_time(&self, key: &Key, new: &Entry) -> Option<GroupTime> {
        let old = self.entries.get(key).filter(|_| key.user_key().starts_with(b"lock:"))?;
        if lock_in(old).ok()? == lock_in(new).ok()? { old.expiry_time } else { None }
    }
}

fn lock_in(entry: &Entry) -> Result<LockValue, Rejection> {
    LockValue::parse(&decompressed(entry.clone()).value)
}
