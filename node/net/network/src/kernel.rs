//! Access to the kernel's network stack. These modules make no decisions.

pub(crate) mod addresses;
pub(crate) mod command;
pub(crate) mod conntrack;
pub(crate) mod events;
pub(crate) mod firewalld;
pub(crate) mod interfaces;
pub(crate) mod iptables;
pub mod local_route;
pub(crate) mod neighbors;
pub(crate) mod netlink;
#[cfg(test)]
pub(crate) mod netns;
mod nfnetlink;
pub(crate) mod nft;
mod nft_redirect;
pub(crate) mod nft_socket;
pub(crate) mod sysctl;
pub(crate) mod tun;
