//! Shared code for benchmarks that compare Quorate with another program: kernel counters, part
//! selection and the result table.
//!
//! Both sides are measured by the same code.

pub mod machine;
pub mod parts;
pub mod report;

/// Returns the order in which a pair runs Quorate (0) and the reference (1). The order alternates
/// between pairs: 0, 1, 1, 0, …
#[must_use]
pub const fn run_order(pair: u32) -> [usize; 2] {
    if pair.is_multiple_of(2) { [0, 1] } else { [1, 0] }
}
