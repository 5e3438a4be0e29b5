//! What all subsystems of a node share: its identity, its data directory, the cluster's fixed settings, the latest
//! snapshot of the objects, the progress of the data plane, and the faults that the node reports.

pub mod cluster_config;
pub mod data_dir;
pub mod enforced;
pub mod faults;
pub mod local_node;
pub mod snapshots;
