//! Kernel state that steers connections to the proxy, and that lets pod traffic pass iptables.

pub(crate) mod command;
mod iptables;
pub mod local_route;
pub mod redirect;

pub use iptables::ApiRedirect;
pub(crate) use iptables::IptablesRules;

/// The conntrack mark of connections that nftables has translated to a Service's endpoint. The bits
/// outside the mask hold the endpoint's index.
pub(crate) const SERVICE_MARK: u32 = 0x5100_0000;
pub(crate) const SERVICE_MARK_MASK: u32 = 0xff00_0000;
