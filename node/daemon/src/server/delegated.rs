//! The socket on which one run of a source reaches the API, with the rights of the source's author.
//!
//! Invariant: each request authenticates the author again, so a revocation also ends a deployment that has begun.

use std::io;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_objects::source::Grant;
use quorate_peer::{LinkError, Reader, Writer};
use quorate_proto::error::chain;
use tokio::net::UnixListener;

use super::{
    Services, reject,
    unix_socket::{LocalService, serve_connection},
};

#[derive(Clone)]
struct DelegatedApi {
    services: Services,
    grant: Grant,
}

impl LocalService for DelegatedApi {
    async fn serve_local(&self, writer: Writer, reader: Reader) -> Result<(), LinkError> {
        match Box::pin(self.services.api.access().authenticate_author(&self.grant)).await {
            Ok(caller) => self.services.serve_request(caller, None, writer, reader).await,
            Err(error) => reject(writer, reader, error).await,
        }
    }
}

/// Serves connections until the listener fails. Dropping the future ends their requests.
pub(crate) async fn serve(listener: UnixListener, services: &Services, grant: &Grant) -> io::Error {
    let api = DelegatedApi { services: services.clone(), grant: grant.clone() };
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => connections.push(Box::pin(serve_connection(stream, api.clone()))),
                Err(error) => return error,
            },
            Some(served) = connections.next() => {
                if let Err(error) = served {
                    tracing::debug!(error = %chain(&error), "a request of a source failed");
                }
            }
        }
    }
}
