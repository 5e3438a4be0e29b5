//! One run of a source, in a process of its own: it polls, requests a release for a new commit or image, and records
//! the outcome.
//!
//! Invariants:
//! - Nothing of a repository is read before [`Sandbox::enter`].
//! - A deployment is recorded before it begins, so the next run continues one that was interrupted.
//! - A run that finds nothing new writes nothing.

mod checkout;
mod commit;
mod deployment;
mod git;
mod images;
mod manifests;
mod stored_data;
mod tunnel;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::future::LocalBoxFuture;
use quorate_client::{
    client::Client,
    error::CliError,
    output::{Console, Escaping},
    session::Session,
};
use quorate_commands::sources::Tracker;
use quorate_objects::{
    kinds::CONFIGMAPS,
    source::{self, Job, Settings},
};
use quorate_process::Program;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
};

use self::deployment::{Log, Run};

/// The place where a run keeps a repository away from the node.
pub trait Sandbox {
    /// Returns a private directory for Git's own files and its credentials.
    fn scratch(&self) -> &Path;

    /// Returns the empty directory for the commit's files. It shares a limited file system with [`Self::scratch`].
    fn checkout(&self) -> &Path;

    /// Creates a file in [`Self::scratch`] that only the programs of [`Self::program`] can read.
    fn write_private(&self, name: &str, text: &str) -> io::Result<PathBuf>;

    /// Prepares the call of a program without privileges.
    fn program(&self, name: &str) -> Program;

    /// Gives up all privileges, and the access to all files but the checkout. Returns the new path of the checkout.
    fn enter(&self) -> io::Result<PathBuf>;
}

/// Performs a job. A failure of a commit or of its server is part of the source's status, and no error.
pub fn perform<'a>(
    job: &'a Job,
    client: Client,
    clock: Arc<dyn Clock>,
    sandbox: &'a dyn Sandbox,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        let log = Log::default();
        let (mut out, mut err) = (Escaping::new(log.clone()), Escaping::new(log.clone()));
        let session = Session {
            client,
            named_namespace: Some(job.namespace.clone()),
            default_namespace: job.namespace.clone(),
            clock,
            console: Console { out: &mut out, err: &mut err },
        };
        let stored = session.get(&CONFIGMAPS, &source::object_name(&job.name), ReadConsistency::Linearizable).await?;
        let mut run = Run::open(session, Tracker::new(&job.name, &stored)?, &job.settings, log).await?;
        let result = match &job.settings {
            Settings::Repository(repository) => Box::pin(commit::poll(&mut run, repository, sandbox)).await,
            Settings::Images(watch) => match sandbox.enter() {
                Ok(_) => Box::pin(images::check(&mut run, watch)).await,
                Err(error) => Err(sandbox_failure(&error).into()),
            },
        };
        if let Err(error) = result {
            // The daemon stores the message where every viewer reads it.
            return Err(ApiError::new(Reason::Internal, "failed to run the source", run.describe(error)).into());
        }
        Ok(run.finish().await?)
    })
}

fn sandbox_failure(error: &io::Error) -> ApiError {
    ApiError::new(Reason::Internal, "failed to isolate the repository", error.to_string())
}
