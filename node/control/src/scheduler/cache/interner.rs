//! What many pods have in common, kept once, for as long as anybody has it.
//!
//! Invariant: a place is given to another value only after the last holder of the one before let go of it. Which place a value gets depends
//! on what came before it, so nothing may be decided by that.

use std::{
    collections::BTreeMap,
    ops::{Index, IndexMut},
    sync::Arc,
};

/// Values by their texts, each in a place of its own. What is in a place that is free is as good as nothing.
#[derive(Debug, Default)]
pub(crate) struct Shared<T> {
    by_text: BTreeMap<Arc<str>, usize>,
    places: Vec<Held<T>>,
    free: Vec<usize>,
}

#[derive(Debug, Default)]
struct Held<T> {
    text: Arc<str>,
    holders: usize,
    value: T,
}

impl<T: Default> Shared<T> {
    /// The place of a text that somebody holds.
    pub(crate) fn find(&self, text: &str) -> Option<usize> {
        self.by_text.get(text).copied()
    }

    /// Holds the value of a text, which is made if nobody holds it; its place, and whether it is new.
    pub(crate) fn hold(&mut self, text: &str, make: impl FnOnce() -> T) -> (usize, bool) {
        if let Some(place) = self.find(text) {
            self.places[place].holders += 1;
            return (place, false);
        }
        let text: Arc<str> = text.into();
        let place = self.free.pop().unwrap_or(self.places.len());
        if place == self.places.len() {
            self.places.push(Held::default());
        }
        self.places[place] = Held { text: Arc::clone(&text), holders: 1, value: make() };
        self.by_text.insert(text, place);
        (place, true)
    }

    /// Lets go of the value at a place; whether that was the last to hold it, and it is gone.
    pub(crate) fn release(&mut self, place: usize) -> bool {
        let held = &mut self.places[place];
        held.holders -= 1;
        let last = held.holders == 0;
        if last {
            self.by_text.remove(&std::mem::take(held).text);
            self.free.push(place);
        }
        last
    }

    /// All values that somebody holds, with their places.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        let places = self.places.iter().enumerate();
        places.filter(|(_, held)| held.holders > 0).map(|(place, held)| (place, &held.value))
    }

    /// All values, to be changed.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.places.iter_mut().map(|held| &mut held.value)
    }

    /// How many places there are, free ones included.
    pub(crate) const fn places(&self) -> usize {
        self.places.len()
    }
}

impl<T> Index<usize> for Shared<T> {
    type Output = T;

    fn index(&self, place: usize) -> &T {
        &self.places[place].value
    }
}

impl<T> IndexMut<usize> for Shared<T> {
    fn index_mut(&mut self, place: usize) -> &mut T {
        &mut self.places[place].value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_made_once_and_kept_until_the_last_lets_go() {
        let mut shared = Shared::default();
        let made = ["web", "web", "db"].map(|text| shared.hold(text, || text.to_owned()));
        assert_eq!(made, [(0, true), (0, false), (1, true)]);
        assert_eq!([shared.release(0), shared.release(0)], [false, true]);
        assert_eq!(shared.hold("api", || "api".to_owned()), (0, true));
        assert_eq!(shared.iter().collect::<Vec<_>>(), [(0, &"api".to_owned()), (1, &"db".to_owned())]);
    }
}
