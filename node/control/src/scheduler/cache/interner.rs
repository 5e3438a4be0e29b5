//! Reference-counted interner for values that many pods share.
//!
//! Invariant: a slot is reused only after its last reference is released. Slot numbers depend on
//! the order of insertion, so no decision may depend on them.

use std::{
    collections::BTreeMap,
    ops::{Index, IndexMut},
    sync::Arc,
};

/// Values by key, each in its own slot. A free slot holds the default value.
#[derive(Debug, Default)]
pub(crate) struct Interner<T> {
    by_key: BTreeMap<Arc<str>, usize>,
    slots: Vec<Interned<T>>,
    free: Vec<usize>,
}

#[derive(Debug, Default)]
struct Interned<T> {
    key: Arc<str>,
    references: usize,
    value: T,
}

impl<T: Default> Interner<T> {
    /// Returns the slot of an interned key.
    pub(crate) fn find(&self, key: &str) -> Option<usize> {
        self.by_key.get(key).copied()
    }

    /// Takes a reference to the value for a key, creating the value if necessary. Returns its slot
    /// and whether it is new.
    pub(crate) fn acquire(&mut self, key: &str, create: impl FnOnce() -> T) -> (usize, bool) {
        if let Some(slot) = self.find(key) {
            self.slots[slot].references += 1;
            return (slot, false);
        }
        let key: Arc<str> = key.into();
        let slot = self.free.pop().unwrap_or(self.slots.len());
        if slot == self.slots.len() {
            self.slots.push(Interned::default());
        }
        self.slots[slot] = Interned { key: Arc::clone(&key), references: 1, value: create() };
        self.by_key.insert(key, slot);
        (slot, true)
    }

    /// Releases a reference. Returns whether it was the last one, in which case the value is
    /// dropped.
    pub(crate) fn release(&mut self, slot: usize) -> bool {
        let entry = &mut self.slots[slot];
        entry.references -= 1;
        let last = entry.references == 0;
        if last {
            self.by_key.remove(&std::mem::take(entry).key);
            self.free.push(slot);
        }
        last
    }

    /// Iterates over the live values with their slots.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        let slots = self.slots.iter().enumerate();
        slots.filter(|(_, entry)| entry.references > 0).map(|(slot, entry)| (slot, &entry.value))
    }

    /// Iterates mutably over the values of all slots.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().map(|entry| &mut entry.value)
    }

    /// Returns the number of slots, including free ones.
    pub(crate) const fn slot_count(&self) -> usize {
        self.slots.len()
    }
}

impl<T> Index<usize> for Interner<T> {
    type Output = T;

    fn index(&self, slot: usize) -> &T {
        &self.slots[slot].value
    }
}

impl<T> IndexMut<usize> for Interner<T> {
    fn index_mut(&mut self, slot: usize) -> &mut T {
        &mut self.slots[slot].value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_lives_until_last_release() {
        let mut interner = Interner::default();
        let acquired = ["web", "web", "db"].map(|key| interner.acquire(key, || key.to_owned()));
        assert_eq!(acquired, [(0, true), (0, false), (1, true)]);
        assert_eq!([interner.release(0), interner.release(0)], [false, true]);
        assert_eq!(interner.acquire("api", || "api".to_owned()), (0, true));
        assert_eq!(interner.iter().collect::<Vec<_>>(), [(0, &"api".to_owned()), (1, &"db".to_owned())]);
    }
}
