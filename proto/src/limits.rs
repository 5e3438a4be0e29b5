//! Rate limits, concurrency limits and retry delays that several crates share.
//!
//! They are not part of the protocol. All are pure: the caller passes the time in.

pub mod backoff;
pub mod budget;
pub mod connection_pool;
pub mod duty_cycle;
pub mod fair_queue;
pub mod fair_share;
pub mod log_throttle;
