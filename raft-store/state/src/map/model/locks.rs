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

        let lock = lock_in(&entry)?;
        let value = format!(r#"{{"owner":"{}","fence":{}}}"#, lock.owner, lock.fence).into();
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
        if lock_in(old).ok()? == LockValue::parse(&new.value).ok()? { old.expiry_time } else { None }
    }

    /// Returns the key that a command makes or keeps a probable lock, if it writes the key with a TTL.
    pub(super) fn probable_lock_of<'c>(&self, command: &'c Command) -> Option<&'c Key> {
        let key = command.key()?;
        let is_kept = self.visible(key).is_some() && self.is_probable_lock(key);
        let is_probable_lock = match command {
            Command::Set(c) => c.condition == Condition::Absent,
            Command::CompareAndSet(c) => c.set.condition == Condition::Absent || is_kept,
            Command::AcquireLock(_) => self.visible(key).is_none() || is_kept,
            Command::Touch(_) | Command::Persist(_) | Command::Expire(_) | Command::ExpireAt(_) => is_kept,
            _ => false,
        };
        is_probable_lock.then_some(key)
    }

    /// Sets whether the entry that has just been stored is a probable lock. Without a TTL, it never is.
    pub(super) fn set_probable_lock(&mut self, key: &Key, is_probable_lock: bool) {
        let Entry { version, expiry_time, .. } = self.entries[key];
        if is_probable_lock && expiry_time.is_some() {
            self.probable_locks.insert((key.clone(), version));
        } else {
            self.probable_locks.remove(&(key.clone(), version));
        }
    }

    fn is_probable_lock(&self, key: &Key) -> bool {
        self.entries.get(key).is_some_and(|entry| self.probable_locks.contains(&(key.clone(), entry.version)))
    }

    /// Returns whether a flush or an invalidation leaves the key's entry alone, because it is a lock.
    pub(super) fn spares(&self, locks: LockHandling, key: &Key) -> bool {
        locks == LockHandling::Spare
            && key.user_key().starts_with(b"lock:")
            && self.is_probable_lock(key)
            && lock_in(&self.entries[key]).is_ok()
    }
}

fn lock_in(entry: &Entry) -> Result<LockValue, Rejection> {
    LockValue::parse(&decompressed(entry.clone()).value)
}
