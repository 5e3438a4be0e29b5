//! Raft consensus: the adapters that connect openraft to the log, snapshots, time and the MVCC
//! state machine.

pub(crate) mod leader_contact;
pub(crate) mod log_store;
mod record_conversion;
pub(crate) mod runtime;
pub(crate) mod snapshot_builder;
pub(crate) mod state_machine;
pub(crate) mod sync_latency;
pub(crate) mod timing_profile;
pub(crate) mod type_config;
