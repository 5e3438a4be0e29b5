//! What benchmarks share that put Quorate beside another program: what the kernel counts, which parts are wanted, and the table of
//! what came of it.
//!
//! Invariant: both sides are measured by the same lines.

pub mod machine;
pub mod parts;
pub mod report;

/// The sides of a pair, ours (0) and the other (1), in turns: ours, other, other, ours, …
#[must_use]
pub const fn turns(pair: u32) -> [usize; 2] {
    if pair.is_multiple_of(2) { [0, 1] } else { [1, 0] }
}
