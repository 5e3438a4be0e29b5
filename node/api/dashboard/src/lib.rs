//! The web dashboard: its embedded pages, browser sessions and loopback gateway.
//!
//! The pages in `node/api/dashboard/assets/` are a client of the Kubernetes REST API. [`Dashboard`]
//! serves them on a node's HTTPS port, and adds what that API lacks: the cluster's health and
//! [`Command`]s of the CLI. [`Gateway`] serves them on a user's loopback address.
//!
//! Invariant: every request to the cluster is authorized as the signed-in user.

mod assets;
mod command;
mod frontend;
mod gateway;
mod http;
mod route;
mod session;
mod single_sign_on;

pub use self::{
    command::{Command, CommandRunner, Manifests, ProjectAction, SettingsAction, Target, VolumeAction},
    frontend::Dashboard,
    gateway::{
        Gateway,
        upstream::{Connector, Upstream},
    },
};
