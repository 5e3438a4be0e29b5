//! Kernel state that steers connections to the proxy: local routes and iptables redirects.

mod iptables;
pub mod local_route;
pub mod redirect;

pub use iptables::ApiRedirect;
