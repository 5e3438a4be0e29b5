//! The Ingress controller's TLS interface, implemented with the mesh crate.

use std::{io, sync::Arc};

use async_trait::async_trait;
use quorate_ingress::{Certificate, ClientVerifier, Io, PeerCertificate, SelectCertificate, Tls, TlsSession};
use quorate_mesh::{
    ClientAuthorities, ClientCertificate, ClientHello, IngressTls, ServerCertificate, connect_outbound,
};
use quorate_proto::clock::Clock;
use tokio::net::TcpStream;

pub(crate) struct MeshTls {
    pub(crate) tls: IngressTls,
    pub(crate) clock: Arc<dyn Clock>,
}

#[async_trait]
impl Tls for MeshTls {
    fn load(&self, chain: &[u8], key: &[u8]) -> io::Result<Certificate> {
        Ok(Arc::new(self.tls.load(chain, key)?))
    }

    fn load_client_verifier(&self, authorities: &[u8], revocation_lists: Option<&[u8]>) -> io::Result<ClientVerifier> {
        Ok(Arc::new(ClientAuthorities::from_pem(authorities, revocation_lists).map_err(io::Error::other)?))
    }

    async fn accept(&self, stream: TcpStream, select: SelectCertificate<'_>) -> io::Result<(Box<dyn Io>, TlsSession)> {
        let hello = ClientHello::read(stream).await?;
        let server_name = hello.server_name();
        let selected = select(server_name.as_deref());
        let certificate = selected.certificate.as_ref().and_then(|any| any.downcast_ref::<ServerCertificate>());
        let authorities = selected.client_verifier.as_ref().and_then(|any| any.downcast_ref::<ClientAuthorities>());
        let (stream, peer) = self.tls.accept(hello, certificate, authorities).await?;
        let stream: Box<dyn Io> = Box::new(stream);
        let peer = peer.map(peer_certificate);
        Ok((stream, TlsSession { server_name, client_verifier: selected.client_verifier, peer }))
    }

    async fn connect(&self, stream: TcpStream, server_name: &str, http2: bool) -> io::Result<Box<dyn Io>> {
        Ok(Box::new(self.tls.connect(stream, server_name, http2).await?))
    }

    async fn connect_verified(&self, stream: TcpStream, server_name: &str) -> io::Result<Box<dyn Io>> {
        // An empty bundle selects the host's trusted roots.
        let connecting = connect_outbound(stream, server_name.to_owned(), Some(&[]), None, Arc::clone(&self.clock));
        Ok(Box::new(connecting.await?))
    }
}

fn peer_certificate(certificate: ClientCertificate) -> PeerCertificate {
    PeerCertificate {
        subject: certificate.subject,
        issuer: certificate.issuer,
        pem: certificate.pem,
        depth: certificate.depth,
        not_after: certificate.not_after,
        failure: certificate.failure.map(|failure| failure.to_string()),
    }
}
