//! Support for simulations, mutation tests and fuzzing.

pub mod durability;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod mutants;
