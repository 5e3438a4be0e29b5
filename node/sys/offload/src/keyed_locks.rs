//! Locks that are created on demand, one for each key.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use tokio::sync::{Mutex, OwnedMutexGuard};

/// One lock per key. A lock that nobody holds or waits for is forgotten.
#[derive(Debug, Default)]
pub struct KeyedLocks<Lock = Mutex<()>>(parking_lot::Mutex<BTreeMap<String, Weak<Lock>>>);

impl<Lock: Default> KeyedLocks<Lock> {
    /// Returns the lock of `key` without taking it.
    pub fn get(&self, key: &str) -> Arc<Lock> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

impl KeyedLocks {
    /// Waits for the lock of `key`.
    pub async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        self.get(key).lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_excludes_only_its_key_and_is_forgotten_after_use() {
        let locks: KeyedLocks = KeyedLocks::default();
        let held = locks.get("a").try_lock_owned().unwrap();
        assert!(locks.get("a").try_lock_owned().is_err());
        assert!(locks.get("b").try_lock_owned().is_ok());
        drop(held);
        let _other = locks.get("c");
        assert_eq!(locks.0.lock().len(), 1);
    }
}
