//! Errors from programming the kernel: its rules, routes and devices.

use std::io;

use ipnet::IpNet;
use quorate_proto::error::{ApiError, Reason};
use thiserror::Error;

/// Failure to set up or update the kernel data plane.
#[derive(Debug, Error)]
pub enum NetworkError {
    /// `nft` is not installed.
    #[error("the `nft` program is missing; install the package `nftables`")]
    NftMissing,
    /// The kernel cannot filter packets between the pods of one node.
    #[error(
        "the kernel lacks bridge netfilter; load it with `modprobe br_netfilter`, on RHEL after installing the \
         package kernel-modules-extra, or on the host if this is a container"
    )]
    BridgeNetfilterMissing,
    /// The cluster has IPv6 ranges, but this machine has no IPv6.
    #[error("the cluster is dual-stack, but IPv6 is disabled; set the sysctl net.ipv6.conf.default.disable_ipv6 to 0")]
    Ipv6Disabled,
    /// The TUN device cannot be opened.
    #[error("failed to open a TUN device; load the driver with `modprobe tun`, and give a container /dev/net/tun")]
    Tun(#[source] io::Error),
    /// A program that manages rules failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A route that the node used for relaying cannot be removed.
    #[error(transparent)]
    Route(#[from] RouteError),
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
        let (Self::Tun(source) | Self::Kernel { source, .. } | Self::Command(CommandError::Run { source, .. })) = self
        else {
            return false;
        };
        matches!(source.kind(), Interrupted | OutOfMemory | ResourceBusy | TimedOut | WouldBlock)
    }

    /// Returns a function that wraps the error of an operation.
    pub fn kernel(what: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::Kernel { what, source }
    }
}

/// Failure of a program that manages rules, such as `nft` or `iptables`.
#[derive(Debug, Error)]
pub enum CommandError {
    /// The program could not be run to completion.
    #[error("failed to run `{program}`")]
    Run {
        /// The program's name.
        program: &'static str,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The program exited with an error.
    #[error("`{program}` failed: {output}")]
    Failed {
        /// The program's name.
        program: &'static str,
        /// The program's error output.
        output: String,
    },
}

impl CommandError {
    /// Returns whether the program is not installed.
    #[must_use]
    pub fn is_program_missing(&self) -> bool {
        matches!(self, Self::Run { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// Failure to add or remove a route.
#[derive(Debug, Error)]
pub enum RouteError {
    /// The range is in use.
    #[error("the service range {range} overlaps {existing}, for which this node already has a route ({how})")]
    Overlap {
        /// The service range.
        range: IpNet,
        /// The network of the existing route.
        existing: IpNet,
        /// The table and interface of the existing route.
        how: String,
    },
    /// The netlink socket failed.
    #[error("failed to read or change routes via netlink")]
    Socket(#[source] io::Error),
    /// The kernel rejected the request.
    #[error("failed to {what} the route for {range}")]
    Kernel {
        /// `add`, `list` or `remove`.
        what: &'static str,
        /// The range.
        range: IpNet,
        /// The netlink error.
        #[source]
        source: rtnetlink::Error,
    },
}

impl RouteError {
    /// Converts the error into a user-facing error with a hint.
    #[must_use]
    pub fn to_api_error(&self) -> ApiError {
        let because = std::error::Error::source(self).map_or_else(|| self.to_string(), ToString::to_string);
        let error = ApiError::new(Reason::Invalid, "failed to add the local route for the service range", because);
        match self {
            Self::Overlap { .. } => {
                error.hint("choose a different service range for the cluster, or remove the conflicting route")
            }
            Self::Kernel { .. } | Self::Socket(_) => error.hint("this requires root or CAP_NET_ADMIN"),
        }
    }
}
