//! Keeps the agent away from the containers that a backup has frozen.
//!
//! A probe or a hook would fail in a frozen container, a stop would thaw it, and a container that
//! starts would not be frozen. Each of them shares the locks of its pod's claims, and a freeze takes
//! them exclusively.
//!
//! Invariant: locks are taken in the order of the claims' names, so no two holders deadlock.

use std::{collections::BTreeSet, sync::Arc};

use quorate_runtime::KeyedLocks;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, RwLockReadGuard};

/// The locks of all claims that are in use. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct ClaimGate {
    /// The locks by `namespace/claim`.
    locks: Arc<KeyedLocks<RwLock<()>>>,
}

/// The locks of some claims, in order.
#[derive(Clone, Default)]
pub(crate) struct ClaimLocks(Vec<Arc<RwLock<()>>>);

impl ClaimGate {
    pub(crate) fn locks(&self, namespace: &str, claims: &BTreeSet<String>) -> ClaimLocks {
        ClaimLocks(claims.iter().map(|claim| self.locks.get(&format!("{namespace}/{claim}"))).collect())
    }
}

impl ClaimLocks {
    /// Waits until none of the claims is frozen, and keeps it so until the result is dropped.
    pub(crate) async fn share(&self) -> Vec<RwLockReadGuard<'_, ()>> {
        let mut guards = Vec::new();
        for lock in &self.0 {
            guards.push(lock.read().await);
        }
        guards
    }

    /// Waits for the running probes, hooks, starts and stops, and delays others until the result is dropped.
    pub(crate) async fn exclude(self) -> Vec<OwnedRwLockWriteGuard<()>> {
        let mut guards = Vec::new();
        for lock in self.0 {
            guards.push(lock.write_owned().await);
        }
        guards
    }
}
