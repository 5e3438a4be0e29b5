//! The agent's way to ask containers over HTTPS: TLS is the mesh's matter.
//!
//! Invariant: what is asked this way is not trusted, and told nothing.

use std::{io, sync::Arc};

use async_trait::async_trait;
use quorate_agent::{Tls, runtime::Port};
use quorate_proto::clock::Clock;
use tokio::net::TcpStream;

/// Speaks TLS with containers.
pub(crate) struct ProbeTls(pub(crate) Arc<dyn Clock>);

#[async_trait]
impl Tls for ProbeTls {
    async fn encrypt(&self, stream: TcpStream, host: &str) -> io::Result<Port> {
        Ok(Box::new(quorate_mesh::unverified(stream, host.to_owned(), Arc::clone(&self.0)).await?))
    }
}
