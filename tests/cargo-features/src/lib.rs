//! Feature unification for the workspace. This crate has no code.
//!
//! Cargo resolves features only among the packages that a command selects, so `cargo test -p CRATE`
//! would compile the dependencies again with fewer features. This crate depends on all third-party
//! crates, and every other crate has it as a dev-dependency. All development builds therefore
//! resolve the same features. Packages are built with `-p quorate`, which leaves it out.
