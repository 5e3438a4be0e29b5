//! The client's commands that need the code of the API server, the controllers or the dashboard, one
//! module per verb. The others are in `cli/commands/` and `cli/compose/`.
//!
//! Commands that contact the cluster do their I/O through [`quorate_client::session::Session`].

pub mod backup;
pub(crate) mod check;
pub mod context;
pub mod dashboard;
pub(crate) mod explain;
pub(crate) mod kubeconfig;
pub(crate) mod login;
pub(crate) mod manual;
pub(crate) mod notify;
pub mod provision;
pub(crate) mod rebalance;
pub mod site_file;
pub(crate) mod sites;
pub(crate) mod upgrade;
pub(crate) mod user;
pub(crate) mod version;
