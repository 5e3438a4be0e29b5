//! Finalizers for foreground and orphan deletion.
//!
//! Invariant: the delete request sets them, and only a controller removes them.

/// Delays deletion until all blocking dependents are deleted.
pub const FOREGROUND: &str = "foregroundDeletion";

/// Delays deletion until all dependents have been orphaned.
pub const ORPHAN: &str = "orphan";
