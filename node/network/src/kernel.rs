//! Access to the kernel's network stack. These modules make no decisions.

pub(crate) mod conntrack;
pub(crate) mod firewalld;
pub(crate) mod interfaces;
pub(crate) mod netlink;
mod nfnetlink;
pub(crate) mod nft;
pub(crate) mod sysctl;
pub(crate) mod tun;
