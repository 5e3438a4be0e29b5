//! The CLI's connections to an identity provider.

use std::{io, pin::Pin, sync::Arc};

use async_trait::async_trait;
use quorate_apiserver::{Connection, Destination, Security, oidc::Dialer, tolerate_missing_close};
use quorate_host::clock::SystemClock;
use quorate_http::dial::{self, AddressPolicy};
use quorate_mesh::connect_outbound;

/// Connects from this machine, with its resolver.
#[derive(Debug, Clone, Copy)]
pub(super) struct HostDialer;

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
