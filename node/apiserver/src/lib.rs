//! Turns a request into a transaction, and a state of the store into an answer.
//!
//! Every way in (the command line, other nodes, controllers' reports) goes through [`Api::handle`] and the same pure pipeline; what can
//! only be done elsewhere stands behind the traits [`Desired`], [`KeyValue`] and [`Cluster`], which `node/` implements.
//!
//! Invariant: nothing is proposed that was not allowed, decoded strictly, defaulted, admitted and validated, and every transaction
//! compares what it was decided on.

mod authorization;
mod backend;
mod defaults;
mod errors;
mod handlers;
pub mod pipeline;
mod printers;
pub mod rest;
#[cfg(test)]
mod testing;
pub mod validation;

pub use self::{
    backend::{Caller, Changes, Cluster, Deliveries, Desired, Ended, KeyValue, Settings, Unread},
    handlers::Api,
};
