//! Replicated volumes on DRBD 8.4.
