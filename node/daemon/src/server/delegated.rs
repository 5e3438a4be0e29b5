//! The API as a child process reaches it, with the rights of the user for whom it works.
//!
//! Invariant: each request authenticates that user again, so a revocation also ends a deployment that has begun.

use std::io;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_apiserver::Caller;
use quorate_objects::{compose::project::OperationRun, source::Grant};
use quorate_peer::{LinkError, Reader, Writer};
use quorate_process::{PrivateSocket, Program, ProgramError, one_line};
use quorate_proto::error::{ApiError, chain};

use super::{
    Services, reject,
    unix_socket::{LocalService, serve_connection},
};

/// The work that is done with a user's rights.
#[derive(Clone)]
pub(crate) enum Mandate {
    /// A run of a source.
    Source(Grant),
    /// A run of an operation on a Compose project.
    Operation(OperationRun),
}

/// The API with the rights of one user.
#[derive(Clone)]
pub struct DelegatedApi {
    /// The node's request handlers.
    pub services: Services,
    pub(crate) mandate: Mandate,
}

impl LocalService for DelegatedApi {
    async fn serve_local(&self, writer: Writer, reader: Reader) -> Result<(), LinkError> {
        match Box::pin(self.authenticate()).await {
            Ok(caller) => self.services.serve_request(caller, None, writer, reader).await,
            Err(error) => reject(writer, reader, error).await,
        }
    }
}

impl DelegatedApi {
    /// Returns the caller of one request.
    ///
    /// # Errors
    /// Fails if the user has been revoked, or the work has ended.
    pub async fn authenticate(&self) -> Result<Caller, ApiError> {
        let access = self.services.api.access();
        match &self.mandate {
            Mandate::Source(grant) => access.authenticate_author(grant).await,
            Mandate::Operation(run) => access.authenticate_operation(run).await,
        }
    }

    /// Serves a program's requests until it exits. Dropping the future ends both.
    pub(crate) async fn serve_program(&self, socket: &PrivateSocket, program: Program) -> io::Result<()> {
        tokio::select! {
            error = self.serve(socket) => Err(error),
            exit = program.max_output(0).run() => match exit {
                Ok(_) => Ok(()),
                Err(ProgramError::Failed { stderr, .. }) if !stderr.is_empty() => {
                    Err(io::Error::other(one_line(stderr.trim_start_matches("error: "))))
                }
                Err(error) => Err(io::Error::other(error)),
            },
        }
    }

    /// Serves connections until the listener fails.
    async fn serve(&self, socket: &PrivateSocket) -> io::Error {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = socket.listener.accept() => match accepted {
                    Ok((stream, _)) => connections.push(Box::pin(serve_connection(stream, self.clone()))),
                    Err(error) => return error,
                },
                Some(served) = connections.next() => {
                    if let Err(error) = served {
                        tracing::debug!(error = %chain(&error), "a request of a child process failed");
                    }
                }
            }
        }
    }
}
