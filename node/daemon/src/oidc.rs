//! The API server's OpenID Connect client with the mesh's TLS, for the CLI.

use std::{io, pin::Pin, sync::Arc};

use async_trait::async_trait;
pub use quorate_apiserver::oidc::{MAX_TOKEN_SIZE, Metadata, Provider, ProviderError, Tokens};
use quorate_apiserver::{Connection, Destination, Security, oidc::Dialer};
use quorate_host::clock::SystemClock;
use quorate_http::dial::{self, AddressPolicy};
use quorate_mesh::connect_outbound;

use crate::backend::egress::tolerate_missing_close;

/// Connects from this machine, with its resolver.
#[derive(Debug, Clone, Copy)]
pub struct HostDialer;

#[async_trait]
impl Dialer for HostDialer {
    async fn dial(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        let Security::Verified(bundle) = &destination.security else {
            return Err(io::Error::other("a connection to the identity provider requires verified TLS"));
        };
        let stream = dial::connect(&destination.host, destination.port, AddressPolicy::Any).await?;
        stream.set_nodelay(true)?;
        let (name, clock) = (destination.server_name.clone(), Arc::new(SystemClock::start()));
        Ok(tolerate_missing_close(connect_outbound(stream, name, Some(&bundle[..]), None, clock).await?))
    }
}
