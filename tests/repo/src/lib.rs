//! Access to the repository's sources and pages, for the tests that check them.
//!
//! The checks in `tests/repo/checks/` need none of the product's code, so `make check-docs` does not build it.

pub mod pages;
pub mod sources;
