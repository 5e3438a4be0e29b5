//! Record shuffling, which balances clients that always use the first address.
//!
//! A query takes a few microseconds and cannot afford a system call for a random number, and the
//! order is not secret. One random seed is drawn at startup and expanded with SplitMix64 (Steele,
//! Lea, Flood: Fast Splittable Pseudorandom Number Generators, 2014).

use std::sync::atomic::{AtomicU64, Ordering};

/// SplitMix64 state, shared by all queries.
#[derive(Debug)]
pub(crate) struct ShuffleRng(AtomicU64);

impl ShuffleRng {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    /// Returns the next random number.
    pub(crate) fn next_u64(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let state = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        state ^ (state >> 31)
    }
}

/// Shuffles `items` with random numbers from `number` (Fisher-Yates).
pub(crate) fn shuffle<T>(items: &mut [T], mut number: impl FnMut() -> u64) {
    for last in (1..items.len()).rev() {
        let chosen = number() % (last as u64 + 1);
        items.swap(last, usize::try_from(chosen).unwrap_or(last));
    }
}
