//! `quorate compose`: run the services of a Compose file on the cluster.
//!
//! `quorate_compose` converts the files to objects. The cluster has no notion of a project, so
//! these commands find a project's objects by their labels.

mod admission;
pub mod applications;
mod build;
mod config;
mod container_data;
mod copy;
mod data;

mod definitions;
mod deployed;
mod dispatch;
mod down;
mod dry_run;
pub mod edit;
mod exec;
mod history;
mod image_watch;
mod images;
mod lifecycle;
mod list;
mod logs;
mod port;
mod port_ranges;
mod prepare;
mod ps;
mod pull;
mod readiness;
mod release;
mod remove;
mod renew;
mod replicas;
mod rollback;
mod run;
mod shared_data;
mod site;
mod storage;
mod takeover;
pub mod unattended;
mod up;
mod views;
mod volume_population;
mod write;

pub use self::dispatch::{run, run_offline, run_without_files};
