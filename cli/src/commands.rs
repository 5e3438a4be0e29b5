//! CLI commands, one module per verb.
//!
//! Commands that contact the cluster do their I/O through [`crate::session::Session`].

pub(crate) mod apply;
pub(crate) mod attach;
pub(crate) mod autolock;
pub(crate) mod backup;
pub(crate) mod ca;
pub(crate) mod check;
pub(crate) mod compose;
pub(crate) mod context;
pub(crate) mod copy;
pub(crate) mod cordon;
pub(crate) mod create;
pub(crate) mod daemon;
pub(crate) mod dashboard;
pub(crate) mod delete;
pub(crate) mod describe;
pub(crate) mod diff;
pub(crate) mod doctor;
pub(crate) mod drain;
pub(crate) mod edit;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod explain;
pub(crate) mod get;
pub(crate) mod image;
pub(crate) mod ingress_proxy;
pub(crate) mod init;
pub(crate) mod kinds;
pub(crate) mod kubeconfig;
pub(crate) mod kv;
pub(crate) mod label;
pub(crate) mod leave;
pub(crate) mod login;
pub(crate) mod logs;
pub(crate) mod manual;
pub(crate) mod node;
pub(crate) mod notify;
pub(crate) mod patch;
pub(crate) mod port_forward;
pub(crate) mod problems;
pub(crate) mod pull_image;
pub(crate) mod rebalance;
pub(crate) mod recover;
pub(crate) mod reset;
pub(crate) mod rollout;
pub(crate) mod scale;
pub(crate) mod set;
pub(crate) mod site;
pub(crate) mod status;
pub(crate) mod taint;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod up;
pub(crate) mod upgrade;
pub(crate) mod user;
pub(crate) mod version;
pub(crate) mod volume;
pub(crate) mod volume_copy;
pub(crate) mod wait;

#[cfg(test)]
pub(crate) mod tests;
