//! Pulls from registries into the image store of the native runtime.
//!
//! Each pull runs in a short-lived process, so that the daemon neither parses what a registry sends
//! nor keeps the memory of a pull. The daemon calls [`run`], and that process calls [`serve`].
//!
//! The `oci-client` crate has no place for the address policy, which keeps a tenant's image name or a redirect from
//! reaching private servers, and it does not resume a download.

mod child;
mod client;
mod download;
mod error;
mod excerpt;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod layers;
mod login;
mod memory;
mod parent;
mod protocol;
mod proxy;
mod pull;
mod registry;
mod retry;
mod settings;
#[cfg(test)]
mod tests;
mod text;
mod tls;
mod token;
mod trust;

pub use self::{
    child::serve,
    login::LoginError,
    parent::run,
    protocol::{Cause, Failure, Login, Progress, Request, Timeouts},
    settings::{REGISTRIES_FILE, SettingsError, check_settings},
    tls::CertificateError,
};
