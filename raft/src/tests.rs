//! Store tests: single nodes, three-node clusters, crashes and corruption.

mod backup;
mod cluster;
mod corruption;
mod dedup;
mod disk;
mod erase;
pub(crate) mod fixture;
mod formats;
mod hash_check;
mod histories;
mod leases;
mod limits;
mod membership;
mod memory;
pub(crate) mod mutated_bytes;
mod openraft_regressions;
mod openraft_suite;
mod quorum_loss;
mod ranges;
mod replay;
mod rollback_check;
mod timing_profile;
mod write_order;
