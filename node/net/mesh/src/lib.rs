//! Node-to-node and client transport: identities, the join protocol and a single QUIC port.
//!
//! [`Mesh`] owns the port. It accepts and dials connections, and maintains one per peer and ALPN.
//! [`join`] adds a machine to the cluster. [`Client`] connects the CLI, and [`Https`] accepts other
//! clients. All of them authenticate with an [`Identity`].
//!
//! Invariant: a node is identified by its key and ID, never by its address. No QUIC, TLS or
//! certificate library type is exposed by this crate.

mod alpn;
mod client;
mod close_reason;
mod error;
pub mod join;
mod listener;
mod mesh;
mod pki;
pub mod quic;
#[cfg(test)]
mod testing;
mod tls;

pub use alpn::Alpn;
pub use client::{Client, ClientError};
pub use close_reason::superseded::NewerIncarnation;
pub use error::{HttpsError, MeshError, PortError};
pub use listener::allow_list::{Membership, RejectedNodes};
pub use listener::https::{Https, HttpsUser};
pub use listener::{Caller, Handler, Handlers, PacketSink};
pub use mesh::duplicate_check::find_duplicate;
#[cfg(any(test, feature = "fuzz"))]
pub use mesh::packets::fuzz;
pub use mesh::{Config, HandshakeTime, Mesh, PeerState, Peers, WeakMesh};
pub use pki::ari::renewal_id;
pub use pki::ca::{
    AUTHORITY_LIFETIME, ClusterAuthority, MAX_BRIDGES, TokenSigner, check_serving_name, request_fingerprint,
};
pub use pki::certificate::{ANY_NODE, RegisteredAt, Subject, expiry, fingerprint, public_key};
pub use pki::identity::{Credentials, Identity, IdentityError, PrivateKey, UserIdentity};
pub use pki::key_pair::{KeyPairError, check_key_pair};
pub use pki::pem_text::normalize_pem;
pub use pki::seal::{ClusterKey, SealError};
pub use pki::trust::{ClusterAuthorities, ClusterTrust};
pub use pki::web::{WebCertificate, WebCertificateInfo};
pub use quic::stream::{ReceiveStream, SendStream, Stream};
pub use quic::transport_config::LinkClass;
pub use tls::client_authorities::{
    ClientAuthorities, ClientAuthoritiesError, ClientCertificate, ClientCertificateError,
};
pub use tls::insecure::connect_probe;
pub use tls::named::{NamedCertificate, NamedCertificateError, NamedCertificates};
pub use tls::outbound::connect_outbound;
pub use tls::sni::{ClientHello, IngressTls, ServerCertificate};
