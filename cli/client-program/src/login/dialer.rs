//! The CLI's connections to an identity provider.

use std::{io, pin::Pin, sync::Arc};

use async_trait::async_trait;
use quorate_apiserver::{Connection, Destination, Security, oidc::Dialer, tolerate_missing_close};
use quorate_host::clock::SystemClock;
use quorate_http::proxy_environment::{ProxyEnvironment, Target};
use quorate_mesh::connect_outbound;

/// Connects from this machine, with its resolver and its proxy.
#[derive(Debug, Clone, Copy)]
pub(super) struct HostDialer;

#[async_trait]
impl Dialer for HostDialer {
    async fn dial(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        let Security::Verified(bundle) = &destination.security else {
            return Err(io::Error::other("a connection to the identity provider requires verified TLS"));
        };
        let target = Target { host: &destination.host, port: destination.port, is_tls: true };
        let stream = ProxyEnvironment::from_process().connect(target, &|_| false).await?;
        stream.set_nodelay(true)?;
        let (name, clock) = (destination.server_name.clone(), Arc::new(SystemClock::start()));
        Ok(tolerate_missing_close(connect_outbound(stream, name, Some(&bundle[..]), None, clock).await?))
    }
}
