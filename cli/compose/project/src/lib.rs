//! `quorate compose`: run the services of a Compose file on the cluster.
//!
//! `quorate_compose` converts the files to objects, which these commands find again by their labels. A command that
//! deploys, restores or moves a project only asks for an [`operation`], whose steps run in the cluster.

mod admission;
pub mod applications;
mod automatic_return;
mod build;
mod config;
mod container_data;
mod copy;
mod data;
mod definitions;
mod deployed;
mod directories;
mod dispatch;
mod down;
mod dry_run;
pub mod edit;
mod exec;
mod handover;
mod history;
pub mod image_update;
mod image_watch;
mod images;
mod journal;
mod lifecycle;
mod list;
mod logs;
pub mod operation;
mod plan;
mod port;
mod port_ranges;
mod preflight;
mod prepare;
mod ps;
mod pull;
mod readiness;
mod redeploy;
mod release;
mod remove;
mod renew;
mod replicas;
mod request;
mod rollback;
mod rollout;
mod run;
mod settings;
mod shared_data;
mod site;
mod status;
mod storage;
mod takeover;
pub mod unattended;
mod up;
mod views;
mod volume_population;
mod write;

pub use self::dispatch::{run, run_offline, run_without_files};
