//! What a process reads from its host: the [`clock`], randomness, an [`oom_kill`], and its own [`version`].
//!
//! Invariant: no other crate reads the system's clock or random source directly.

pub mod clock;
pub mod oom_kill;
pub mod version;
