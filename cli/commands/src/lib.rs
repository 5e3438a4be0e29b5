//! The commands that need only a cluster client, one module per verb. Most match `kubectl`.
//!
//! [`run()`] routes a verb to its module. [`resource`] resolves arguments to objects.
//!
//! Invariant: a command reaches the cluster only through its session, so that tests can substitute
//! a mock transport.

pub mod address;
pub mod apply;
mod attach;
pub mod ca;
pub mod compose_state;
pub mod copy;
mod cordon;
mod create;
mod delete;
mod describe;
pub mod diff;
mod dispatch;
mod drain;
mod edit;
pub mod events;
mod exec;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod get;
pub mod image;
pub mod kinds;
mod kv;
mod label;
mod leave;
pub mod logs;
pub mod namespace_hint;
mod node;
pub mod node_loss;
mod patch;
mod port_forward;
pub mod problems;
pub mod resource;
mod rollout;
pub mod scale;
mod set;
pub mod sources;
pub mod status;
mod taint;
#[cfg(test)]
mod tests;
mod token;
pub mod top;
pub mod volume;
pub mod volume_copy;
mod wait;

pub use self::dispatch::run;
