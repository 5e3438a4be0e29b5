//! The servers that the API server asks the node to connect to.

use std::{future::ready, io, pin::Pin};

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{ReaderStream, StreamReader};

/// A bidirectional byte stream to a server.
pub trait Connection: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Connection for T {}

/// Treats the end of a TLS stream without a `close_notify` as a normal end.
///
/// Servers such as Python's end a response that way, which Go clients accept. HTTP still detects the
/// truncation of a body whose length is declared.
pub fn tolerate_missing_close(stream: impl Connection + 'static) -> Pin<Box<dyn Connection>> {
    let (reader, writer) = tokio::io::split(stream);
    let is_closed = |error: &io::Error| error.kind() == io::ErrorKind::UnexpectedEof;
    let chunks = ReaderStream::new(reader).take_while(move |chunk| ready(!chunk.as_ref().is_err_and(is_closed)));
    Box::pin(tokio::io::join(StreamReader::new(chunks), writer))
}

/// A server that the API server connects to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// An IP address, or a name for the host's resolver.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The name that the server's certificate must have.
    pub server_name: String,
    /// The protection of the connection.
    pub security: Security,
    /// Whether a tenant has chosen the host, which is then subject to the address policy.
    pub is_chosen_by_tenant: bool,
}

/// The protection of an outbound connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Security {
    /// Plain TCP.
    None,
    /// TLS with any certificate.
    Unverified,
    /// TLS with a certificate that this PEM bundle trusts. An empty bundle selects the host's roots.
    Verified(Bytes),
    /// Like [`Self::Verified`], or [`Self::Unverified`] without a bundle, and with the client
    /// certificate for which an aggregated API server trusts the identity headers.
    FrontProxy(Option<Bytes>),
}
