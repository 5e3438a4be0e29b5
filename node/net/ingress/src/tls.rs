//! The interface to the TLS implementation, which the daemon supplies.

use std::{any::Any, io, sync::Arc};

use async_trait::async_trait;
use quorate_proto::clock::Timestamp;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

/// A byte stream, with or without TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A certificate chain with its key, in the representation of the [`Tls`] that loaded it.
pub type Certificate = Arc<dyn Any + Send + Sync>;

/// The CAs that may issue client certificates, in the representation of the [`Tls`] that loaded
/// them. Verifiers are compared with [`Arc::ptr_eq`].
pub type ClientVerifier = Arc<dyn Any + Send + Sync>;

/// The TLS settings of one server name.
#[derive(Clone, Default)]
pub struct ServerTls {
    /// The certificate to present. Without one, a self-signed certificate is presented.
    pub certificate: Option<Certificate>,
    /// If set, the client is asked for a certificate.
    pub client_verifier: Option<ClientVerifier>,
}

/// Selects the settings for a server name (SNI), or for a client that sent none.
pub type SelectCertificate<'a> = &'a (dyn Fn(Option<&str>) -> ServerTls + Sync + 'a);

/// The result of a client's handshake.
#[derive(Default)]
pub struct TlsSession {
    /// The server name that the client asked for, in lower case.
    pub server_name: Option<String>,
    /// The verifier that checked `peer`.
    pub client_verifier: Option<ClientVerifier>,
    /// The client's certificate. The client has proved that it holds the key.
    pub peer: Option<PeerCertificate>,
}

/// A certificate that a client presented.
pub struct PeerCertificate {
    /// The subject in the format of RFC 2253, in printable ASCII.
    pub subject: String,
    /// The issuer, in the same format.
    pub issuer: String,
    /// The certificate in PEM.
    pub pem: String,
    /// The number of intermediate certificates that the client sent and the verifier lacks.
    pub depth: usize,
    /// The end of the certificate's lifetime.
    pub not_after: Timestamp,
    /// The reason why the certificate is not trusted, or `None` if it is verified.
    pub failure: Option<String>,
}

/// TLS for clients and for backends.
#[async_trait]
pub trait Tls: Send + Sync + 'static {
    /// Parses a certificate chain and its private key, both in PEM.
    ///
    /// # Errors
    /// Fails if either is invalid, or if they do not match.
    fn load(&self, chain: &[u8], key: &[u8]) -> io::Result<Certificate>;

    /// Parses the CAs of client certificates and their revocation lists, both in PEM.
    ///
    /// # Errors
    /// Fails if either is empty or invalid.
    fn load_client_verifier(&self, authorities: &[u8], revocation_lists: Option<&[u8]>) -> io::Result<ClientVerifier>;

    /// Accepts a client. A missing or untrusted client certificate does not fail the handshake, so
    /// that the request can get a clear response. The caller must check [`TlsSession::peer`].
    async fn accept(&self, stream: TcpStream, select: SelectCertificate<'_>) -> io::Result<(Box<dyn Io>, TlsSession)>;

    /// Connects to a backend without verifying its certificate.
    async fn connect(&self, stream: TcpStream, server_name: &str, http2: bool) -> io::Result<Box<dyn Io>>;

    /// Connects for HTTP/1.1 to a server whose certificate the host's trusted roots confirm for `server_name`.
    async fn connect_verified(&self, stream: TcpStream, server_name: &str) -> io::Result<Box<dyn Io>>;
}
