//! The daemon's wall time: this machine's clock while it agrees with the other members', and their
//! time while it does not.
//!
//! `decision` chooses the time, and the task in `sync` feeds it with the members' clocks. Between two
//! decisions the time advances with the monotonic clock.
//!
//! Invariant: a jump of the system clock does not show in the wall time until a decision accepts it.
//! The system clock is never set.

mod clock;
mod decision;
pub mod last_known;

pub use self::clock::{ClockSources, ClockSync, ClusterClock};
