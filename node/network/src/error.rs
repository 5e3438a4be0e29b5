//! Errors of the kernel data plane.

use std::io;

use thiserror::Error;

use crate::proxy::kernel::redirect::RedirectError;

/// Failure to set up or update the kernel data plane.
#[derive(Debug, Error)]
pub enum NetworkError {
    /// `nft` is not installed.
    #[error("the `nft` program is missing; install the package `nftables`")]
    NftMissing,
    /// The kernel cannot filter packets between the pods of one node.
    #[error("the kernel lacks bridge netfilter; load it with `modprobe br_netfilter`")]
    BridgeNetfilterMissing,
    /// The cluster has IPv6 ranges, but this machine has no IPv6.
    #[error("the cluster is dual-stack, but IPv6 is disabled; set the sysctl net.ipv6.conf.default.disable_ipv6 to 0")]
    Ipv6Disabled,
    /// The TUN device cannot be opened.
    #[error("failed to open a TUN device; load the driver with `modprobe tun`")]
    Tun(#[source] io::Error),
    /// A program that manages rules failed.
    #[error(transparent)]
    Command(#[from] RedirectError),
    /// The kernel rejected a request.
    #[error("failed to {what}")]
    Kernel {
        /// The operation.
        what: &'static str,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
}

impl NetworkError {
    /// Returns whether the machine was only busy or short of memory, so that a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        use io::ErrorKind::{Interrupted, OutOfMemory, ResourceBusy, TimedOut, WouldBlock};
        let (Self::Tun(source) | Self::Kernel { source, .. } | Self::Command(RedirectError::Program { source, .. })) =
            self
        else {
            return false;
        };
        matches!(source.kind(), Interrupted | OutOfMemory | ResourceBusy | TimedOut | WouldBlock)
    }

    /// Returns a function that wraps the error of an operation.
    pub(crate) fn kernel(what: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::Kernel { what, source }
    }
}
