//! The commands that act on this machine, one module per verb. `cli/client-program/` has the client's.

pub(crate) mod autolock;
pub(crate) mod confined;
pub(crate) mod daemon;
pub(crate) mod doctor;
pub(crate) mod ingress_proxy;
pub(crate) mod init;
pub(crate) mod pull_image;
pub(crate) mod recover;
pub(crate) mod reset;
pub(crate) mod restore_backup;
pub(crate) mod run_source;
pub(crate) mod serve_alone;
pub(crate) mod site;
pub(crate) mod up;
