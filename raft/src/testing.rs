//! Support for simulations, mutation tests and fuzzing.
//!
//! Production code refers only to [`mutants`]. The other modules are behind cargo features.

#[cfg(any(test, feature = "simulation"))]
pub mod durability;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod mutants;
