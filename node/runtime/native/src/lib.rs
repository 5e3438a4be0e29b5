//! The native container runtime, which needs no engine.
//!
//! [`Native`] implements [`quorate_runtime::Runtime`] with an OCI runtime, one monitor for each pod
//! and an image store. [`maintenance`] works while no daemon runs.
//!
//! Invariant: containers, their logs and their exits do not depend on the daemon.

mod native;

#[cfg(any(test, feature = "testing"))]
pub use native::testing;
pub use native::{Config, Native, PullConfig, image_transfer, maintenance};
