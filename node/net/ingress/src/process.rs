//! The interface between the daemon and the proxy, which is a process of its own.
//!
//! The proxy outlives the daemon, so that a restart closes no connection. It listens on a socket in
//! its [`Directory`], over which each daemon in turn feeds it through a [`Feed`]. A successor takes
//! the listening sockets over the same socket. `docs/decisions/0037-ingress-proxy-process.md` gives
//! the reasons.
//!
//! Invariant: a proxy accepts connections only while the socket file in its directory is its own.

mod clock;
pub(crate) mod directory;
mod feed;
pub(crate) mod handover;
pub(crate) mod protocol;

pub use self::{
    clock::DaemonClock,
    directory::Directory,
    feed::{Connection, Feed},
    protocol::{BlockedPort, Greeting, Instance, ObjectChange, ProxyStatus},
};
