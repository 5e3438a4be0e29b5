//! Runs the pods bound to this node.
//!
//! The newest snapshot says what is wanted, the runtime shows what is there; the plan is a pure function of both, of what is remembered
//! and of now. Everything the agent does to its machine goes through [`Runtime`]; everything it tells the cluster goes through
//! [`Reporter`]; what it must know of other nodes' routes it asks [`Withdrawal`], and for images that no registry gives it asks [`Peers`].
//! How its pods are it also shows its own node, at once: [`Presence`].
//!
//! Invariant: restarting the agent restarts no container; containers of other clusters, and foreign ones, are never touched.

mod agent;
mod config;
mod device;
mod eviction;
mod image;
mod pod;
mod probe;
pub mod runtime;
mod status;
mod streaming;
mod sync;
#[cfg(test)]
mod testing;
mod volume;

pub use agent::{Agent, Parts};
pub use config::Config;
pub use device::cdi::kind as kind_of_device;
pub use eviction::node_pressure::Pressure;
pub use image::archive::Packed;
pub use image::inventory::StoredImage;
pub use image::{Images, Peers};
pub use pod::cgroup_limits::Limits;
pub use probe::tls::Tls;
pub use probe::{Answer, Check};
pub use runtime::{Info, Runtime, RuntimeError};
pub use status::local_endpoints::Presence;
pub use status::reporter::{MAX_FACTS, MAX_REPORT, ReportError, Reporter};
pub use status::runtime_health::Trouble;
pub use streaming::{Inputs, gone};
pub use sync::endpoint_drain::Withdrawal;
pub use sync::stop_all::halt;
