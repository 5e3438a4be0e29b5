//! The interface to the TLS implementation, which the daemon supplies.

use std::{any::Any, io, sync::Arc};

use async_trait::async_trait;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

/// A byte stream, with or without TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A certificate chain with its key, in the representation of the [`Tls`] that loaded it.
pub type Certificate = Arc<dyn Any + Send + Sync>;

/// Selects the certificate for a server name (SNI).
pub type SelectCertificate<'a> = &'a (dyn Fn(&str) -> Option<Certificate> + Sync + 'a);

/// TLS for clients and for backends.
#[async_trait]
pub trait Tls: Send + Sync + 'static {
    /// Parses a certificate chain and its private key, both in PEM.
    ///
    /// # Errors
    /// Fails if either is invalid, or if they do not match.
    fn load(&self, chain: &[u8], key: &[u8]) -> io::Result<Certificate>;

    /// Accepts a client. Presents a self-signed certificate if `select` returns none.
    async fn accept(&self, stream: TcpStream, select: SelectCertificate<'_>) -> io::Result<Box<dyn Io>>;

    /// Connects to a backend without verifying its certificate.
    async fn connect(&self, stream: TcpStream, server_name: &str, http2: bool) -> io::Result<Box<dyn Io>>;
}
