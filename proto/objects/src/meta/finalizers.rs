//! The finalizers by which an object waits for what becomes of what it owns.
//!
//! Invariant: they are set with the deletion, and only a controller removes them.

/// The object goes when nothing is left that it owns and that blocks it.
pub const FOREGROUND: &str = "foregroundDeletion";

/// The object goes when nothing says any more that it belongs to it.
pub const ORPHAN: &str = "orphan";
