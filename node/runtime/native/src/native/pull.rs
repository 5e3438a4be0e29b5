//! Pulls, which run in a short-lived process.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_pull::{Cause, Failure, Login, Progress, Request, Timeouts};
use quorate_runtime::{Credentials, FailureCause, Image, PullProgress, RuntimeError, host::blocking};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Native, error::Context as _};

/// Where the Docker Engine has the CA certificates of registries. They keep working after a switch.
const DOCKER_CERTIFICATES: &str = "/etc/docker/certs.d";

/// How images are pulled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullConfig {
    /// The running `quorate` binary, whose hidden command `pull-image` does the work. It should be
    /// `/proc/self/exe`, which stays valid when an upgrade replaces the file.
    pub program: PathBuf,
    /// The file with the settings of registries. It is read for each pull, and may be missing.
    pub registries: PathBuf,
}

impl PullConfig {
    /// Checks a file with the settings of registries, which may be missing, and the certificates
    /// that pulls need. Blocks.
    ///
    /// # Errors
    /// Fails with the first problem.
    pub fn check_settings(path: &Path) -> Result<(), RuntimeError> {
        quorate_pull::check_settings(path).context("load the settings of registries")
    }
}

impl Native {
    pub(super) async fn pull_image(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        let login = |given: &Credentials| Login { username: given.username.clone(), password: given.password.clone() };
        let request = Request {
            reference: reference.to_owned(),
            logins: credentials.iter().map(login).collect(),
            store: self.images.root().to_owned(),
            architecture: self.images.machine().architecture.clone(),
            registries: self.config.pulls.registries.clone(),
            certificates: DOCKER_CERTIFICATES.into(),
            timeouts: Timeouts::default(),
        };
        let program = self.config.pulls.program.clone();
        let fetched = fetched.clone();
        let (images, in_use) = (Arc::clone(&self.images), self.images_in_use());
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();

        // The task outlives a cancelled call, to remove what the killed process has left.
        let pull = TaskTracker::new().spawn(async move {
            let publish = |Progress { bytes, layers, complete, required_space }| {
                fetched.send_replace(PullProgress { bytes, layers, complete, required_space });
            };
            let pulled = quorate_pull::run(&program, &request, &cancel, &publish).await;
            let cause = pulled.as_ref().err().map(|failure| failure.cause);
            // After these, the store can have layers without an image, or damaged ones.
            if matches!(cause, Some(Cause::Aborted | Cause::DiskFull | Cause::Store)) {
                let collected = blocking(move || images.collect(in_use).context("discard incomplete images")).await;
                if let Err(error) = collected {
                    tracing::warn!(image = request.reference, %error, "failed to clean up after a pull");
                }
            }
            pulled
        });
        let source = pull.await.context("run the pull")?.map_err(convert)?;
        let missing = || RuntimeError::NotFound(format!("image {reference} is missing after a successful pull"));
        self.find_image(&source).await?.ok_or_else(missing)
    }
}

fn convert(failure: Failure) -> RuntimeError {
    let cause = match failure.cause {
        Cause::Unreachable => FailureCause::RegistryUnreachable,
        Cause::WithoutTls => FailureCause::RegistryWithoutTls,
        Cause::Certificate => FailureCause::RegistryCertificate,
        Cause::NotFound => FailureCause::ImageNotFound,
        Cause::NoPlatform => FailureCause::PlatformNotFound,
        Cause::LoginMissing => FailureCause::CredentialsMissing,
        Cause::LoginRejected => FailureCause::CredentialsRejected,
        Cause::AccessDenied => FailureCause::PullAccessDenied,
        Cause::DiskFull => FailureCause::DiskFull,
        Cause::Store | Cause::Aborted | Cause::Other => return RuntimeError::Rejected(failure.message),
    };
    RuntimeError::diagnosed(cause, failure.message)
}
