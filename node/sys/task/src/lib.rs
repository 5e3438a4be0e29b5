//! Long-lived background tasks: the [`Task`] trait, and the [`Runner`] that drives all of them.
//!
//! A task does one pass at a time. The runner owns the rest: the deadline of a pass, the delay after a
//! failure, the health that `quorate status` and `/metrics` show, the log, the tracing span, the name in
//! a crash report, and shutdown. See `docs/decisions/0051-one-runner-for-tasks.md`.
//!
//! Invariant: only a runner can register a task, and the passes of one task never overlap.

mod pass;
mod registry;
mod runner;
mod task;
#[cfg(test)]
mod tests;

pub use self::{
    pass::{Exemption, Pass},
    registry::TaskRegistry,
    runner::{Runner, current_task},
    task::{Closed, Next, PassResult, Task, TaskError, either_changed, wait_until},
};
