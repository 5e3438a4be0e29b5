//! Talks with other nodes: who a node is, how it joins, and one QUIC port for everything between nodes and from clients.
//!
//! [`Mesh`] owns the port: it accepts, dials and keeps one connection per peer and purpose. [`join`] makes a machine a member,
//! [`Client`] is the way in for the command line, [`Https`] for other programs, [`Identity`] is what all of it rests on.
//!
//! Invariant: identity is a key and an id, never an address (D5). No type of the QUIC, TLS or certificate libraries leaves this crate.

mod client;
mod close_reason;
mod error;
pub mod join;
mod mesh;
mod pki;
pub mod quic;
#[cfg(test)]
mod testing;
mod tls;

pub use client::{Client, ClientError};
pub use close_reason::superseded::LaterStart;
pub use error::{HttpsError, MeshError, PortError};
pub use mesh::duplicate_check::twin;
pub use mesh::{Config, Handlers, Membership, Mesh, PeerState, Peers, WeakMesh};
pub use pki::ca::ClusterAuthority;
pub use pki::certificate::{ANY_NODE, Subject};
pub use pki::identity::{Credentials, Identity, IdentityError, PrivateKey, UserIdentity};
pub use pki::seal::{ClusterKey, SealError};
pub use quic::alpn::Alpn;
pub use quic::listener::{Caller, Handler, PortInUse};
pub use quic::stream::{ReceiveStream, SendStream, Stream};
pub use quic::transport_config::LinkClass;
pub use tls::https::{Https, HttpsUser};
pub use tls::insecure::unverified;
