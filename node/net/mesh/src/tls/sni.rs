//! TLS 1.2 and 1.3 for the Ingress controller: certificate selection by server name (SNI) for
//! clients, and unverified connections to backends.

mod backend_stream;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc};

use quorate_proto::{clock::Clock, random::Random};
use rustls::{
    ClientConfig, ServerConfig,
    client::Resumption,
    crypto::{CryptoProvider, ring},
    server::{
        Acceptor, NoServerSessionStorage, ProducesTickets, ResolvesServerCert, WebPkiClientVerifier,
        danger::ClientCertVerifier,
    },
    sign::SingleCertAndKey,
    time_provider::TimeProvider as _,
};
use rustls_pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector};

use self::backend_stream::BackendStream;
use crate::{
    pki::verify::ring_provider,
    pki::{key_pair, web::WebCertificate},
    tls::{
        HTTP, WallClock,
        client_authorities::{ClientAuthorities, ClientCertificate},
        insecure::NoVerification,
    },
};

/// The ALPN identifier of HTTP/1.0. A client that offers only unknown protocols is refused.
const HTTP_1_0: &str = "http/1.0";
const PLAIN_HTTP_RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\nServer: quorate\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\n400 Bad Request: this port expects HTTPS, but the request was plain HTTP\n";

/// A connection whose client has begun a handshake.
pub struct ClientHello(StartHandshake<TcpStream>);

impl ClientHello {
    /// Reads the first message of a handshake. The caller must limit the time.
    ///
    /// # Errors
    /// Fails if the client sends anything else. A plain HTTP request first gets a response.
    pub async fn read(mut stream: TcpStream) -> io::Result<Self> {
        let mut first = [0_u8];
        stream.peek(&mut first).await?;
        // An HTTP method starts with a letter, and a TLS record does not.
        if first[0].is_ascii_uppercase() {
            stream.write_all(PLAIN_HTTP_RESPONSE.as_bytes()).await?;
            stream.shutdown().await?;
            // Closing with unread input would reset the connection and discard the response.
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the client sent plain HTTP to the HTTPS port"));
        }
        LazyConfigAcceptor::new(Acceptor::default(), stream).await.map(Self)
    }

    /// Returns the server name that the client asks for, in lower case.
    #[must_use]
    pub fn server_name(&self) -> Option<String> {
        self.0.client_hello().server_name().map(|name| name.trim_end_matches('.').to_ascii_lowercase())
    }
}

/// A certificate chain and key that [`IngressTls`] can present.
#[derive(Debug, Clone)]
pub struct ServerCertificate(Arc<ServerConfig>);

/// The TLS configuration of the Ingress controller.
#[derive(Debug)]
pub struct IngressTls {
    server: ServerSettings,
    fallback: ServerCertificate,
    http1_client: Arc<ClientConfig>,
    http2_client: Arc<ClientConfig>,
}

/// The settings that all certificates share.
#[derive(Debug)]
struct ServerSettings {
    provider: Arc<CryptoProvider>,
    clock: Arc<WallClock>,
    ticketer: Arc<dyn ProducesTickets>,
}

impl IngressTls {
    /// Creates the configuration, with a new self-signed certificate for unknown server names.
    ///
    /// # Errors
    /// Fails if the system provides no randomness for the keys.
    pub fn new(clock: Arc<dyn Clock>, random: &dyn Random) -> io::Result<Self> {
        let WebCertificate { chain, key } =
            WebCertificate::self_signed(clock.wall(), random).map_err(io::Error::other)?;
        let (provider, clock) = (Arc::new(ring_provider()), Arc::new(WallClock(clock)));
        let mut client = ClientConfig::builder_with_details(Arc::clone(&provider), Arc::clone(&clock) as _)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(NoVerification(Arc::clone(&provider))))
            .with_no_client_auth();
        client.resumption = Resumption::disabled();
        let [http2_client, http1_client] = HTTP.map(|protocol| {
            client.alpn_protocols = vec![protocol.into()];
            Arc::new(client.clone())
        });
        let server = ServerSettings { provider, clock, ticketer: ring::Ticketer::new().map_err(io::Error::other)? };
        Ok(Self { fallback: server.load(chain.as_bytes(), key.as_bytes())?, server, http1_client, http2_client })
    }

    /// Parses a certificate chain and its RSA, ECDSA or Ed25519 key, both in PEM.
    ///
    /// # Errors
    /// Fails if either is invalid, or if they do not match.
    pub fn load(&self, chain: &[u8], key: &[u8]) -> io::Result<ServerCertificate> {
        self.server.load(chain, key)
    }

    /// Completes a handshake with `certificate`, or else with the self-signed one.
    ///
    /// With `authorities`, the client is asked for a certificate, which is returned even if it is not
    /// trusted. The caller must check [`ClientCertificate::failure`].
    ///
    /// # Errors
    /// Fails if the handshake fails.
    pub async fn accept(
        &self,
        hello: ClientHello,
        certificate: Option<&ServerCertificate>,
        authorities: Option<&ClientAuthorities>,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + Send + Unpin + use<>, Option<ClientCertificate>)> {
        let mut config = Arc::clone(&certificate.unwrap_or(&self.fallback).0);
        if let Some(authorities) = authorities {
            let resolver = Arc::clone(&config.cert_resolver);
            // This configuration has no ticketer, because a resumed session skips the request for
            // a certificate.
            config = Arc::new(self.server.config(resolver, authorities.handshake_verifier())?);
        }
        let stream = hello.0.into_stream(config).await?;
        let peer = authorities.and_then(|authorities| {
            authorities.verify(stream.get_ref().1.peer_certificates()?, self.server.clock.current_time()?)
        });
        Ok((stream, peer))
    }

    /// Connects to a backend without verifying it, and offers one version of HTTP through ALPN.
    ///
    /// # Errors
    /// Fails if the name is invalid or the handshake fails.
    pub async fn connect(
        &self,
        stream: TcpStream,
        server_name: &str,
        http2: bool,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        let name = ServerName::try_from(server_name.to_owned()).map_err(io::Error::other)?;
        let config = if http2 { &self.http2_client } else { &self.http1_client };
        TlsConnector::from(Arc::clone(config)).connect(name, stream).await.map(BackendStream)
    }
}

impl ServerSettings {
    fn load(&self, chain: &[u8], key: &[u8]) -> io::Result<ServerCertificate> {
        let resolver = SingleCertAndKey::from(key_pair::load(chain, key).map_err(io::Error::other)?);
        let mut config = self.config(Arc::new(resolver), WebPkiClientVerifier::no_client_auth())?;
        // Session tickets need no memory per client.
        config.ticketer = Arc::clone(&self.ticketer);
        Ok(ServerCertificate(Arc::new(config)))
    }

    /// Returns a configuration that resumes no session.
    fn config(
        &self,
        resolver: Arc<dyn ResolvesServerCert>,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> io::Result<ServerConfig> {
        let mut config = ServerConfig::builder_with_details(Arc::clone(&self.provider), Arc::clone(&self.clock) as _)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(resolver);
        config.alpn_protocols = HTTP.into_iter().chain([HTTP_1_0]).map(Vec::from).collect();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(config)
    }
}
