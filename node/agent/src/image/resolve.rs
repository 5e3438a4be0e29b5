//! Resolution of an image name on this node, without a pod.
//!
//! Invariant: it uses only the images and the credentials that a pod of the namespace could use here.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use futures_util::future::BoxFuture;
use quorate_objects::{
    image::{Variants, pinned_ids_of_digest},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        image::{ImageName, ImageQuery},
        image_config::ImageDescription,
    },
};
use quorate_runtime::{FailureCause, Image, PullProgress, RuntimeError};
use tokio::sync::watch;

use super::{ImageManager, name_problem, pull_secrets};

impl ImageManager {
    /// Finds or pulls an image for the architecture `machine`. `received` counts the bytes transferred.
    ///
    /// # Errors
    /// Fails with [`Reason::Invalid`] for an invalid name, with [`Reason::Unavailable`] if the runtime
    /// is, and otherwise with [`Reason::NotFound`].
    pub fn resolve<'a>(
        &'a self,
        query: &'a ImageQuery,
        machine: &'a str,
        snapshot: &'a Snapshot,
        received: &'a Arc<AtomicU64>,
    ) -> BoxFuture<'a, Result<ImageDescription, ApiError>> {
        Box::pin(async move {
            let invalid = |because: String| ApiError::new(Reason::Invalid, "failed to resolve an image name", because);
            if let Some(problem) = name_problem(&query.name) {
                return Err(invalid(problem));
            }
            let name = query.name.parse::<ImageName>().map_err(|error| invalid(error.to_string()))?;
            let loaded = if query.pull { None } else { Variants::find(&name, &query.namespace, snapshot) };
            let image = if query.pull {
                Box::pin(self.pull_for_namespace(query, &name, snapshot, received)).await?
            } else if let Some(image) = Box::pin(self.find_pinned(query, snapshot, received)).await {
                image
            } else {
                let found = Box::pin(self.find_present(&query.name, loaded.as_ref(), machine, received)).await;
                found.map_err(|error| failure(format!("failed to find image {}", query.name), error))?
            };
            self.record_present(&image.id);
            Ok(ImageDescription {
                id: image.id,
                source: image.source,
                is_loaded: loaded.is_some(),
                config: *image.config,
            })
        })
    }

    /// Returns the image that the namespace has run under a name with a digest, from this node or another. Its registry may
    /// have deleted that digest, and an image that has come from a peer is known here only by its ID.
    async fn find_pinned(&self, query: &ImageQuery, snapshot: &Snapshot, received: &Arc<AtomicU64>) -> Option<Image> {
        for id in pinned_ids_of_digest(&query.name, &query.namespace, snapshot) {
            match self.fetch_from_peers(&id, received).await {
                Ok((image, _peer)) => return Some(image),
                Err(error) => tracing::debug!(%id, %error, "no node has provided a pinned image"),
            }
        }
        None
    }

    /// Returns the loaded image of a name, or else the runtime's.
    async fn find_present(
        &self,
        name: &str,
        loaded: Option<&Variants>,
        machine: &str,
        received: &Arc<AtomicU64>,
    ) -> Result<Image, RuntimeError> {
        let Some(loaded) = loaded else {
            let absent = || RuntimeError::NotFound("it is neither loaded nor on a node".to_owned());
            return self.runtime.image(name).await?.ok_or_else(absent);
        };
        let Some(id) = loaded.id_for(machine) else {
            return Err(RuntimeError::NotFound(format!("it is loaded only for {}", loaded.architectures())));
        };
        let (image, _peer) = self.fetch_from_peers(id, received).await?;
        Ok(image)
    }

    async fn pull_for_namespace(
        &self,
        query: &ImageQuery,
        name: &ImageName,
        snapshot: &Snapshot,
        received: &AtomicU64,
    ) -> Result<Image, ApiError> {
        let secrets = pull_secrets::of_default_account(&query.namespace, snapshot, name);
        let (sender, mut progress) = watch::channel(PullProgress::default());
        let mut pull = Box::pin(self.pull(&query.name, &secrets.credentials, &sender));
        let pulled = loop {
            tokio::select! {
                pulled = &mut pull => break pulled,
                Ok(()) = progress.changed() => received.store(progress.borrow().bytes, Ordering::Relaxed),
            }
        };
        pulled.map_err(|error| {
            let mut error = failure(format!("failed to pull image {}", query.name), error);
            for warning in &secrets.warnings {
                error.because = format!("{}; {warning}", error.because);
            }
            error
        })
    }
}

/// Converts an error. A registry's timeout must not look like one of the cluster, which clients retry.
fn failure(what: String, error: RuntimeError) -> ApiError {
    if matches!(error, RuntimeError::Unavailable { .. }) {
        return error.into_api_error(what);
    }
    let hint = error.cause().map(|cause| match cause {
        FailureCause::CredentialsMissing | FailureCause::CredentialsRejected | FailureCause::PullAccessDenied => {
            "check the image name, and the `imagePullSecrets` of the namespace's `default` service account"
        }
        cause => cause.hint(),
    });
    ApiError { hint: hint.map(str::to_owned), ..ApiError::new(Reason::NotFound, what, error.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unavailable_runtime_is_a_transient_failure() {
        let reason = |error| failure("failed".to_owned(), error).reason;
        assert_eq!(reason(RuntimeError::Timeout { what: "pulling".to_owned(), seconds: 60 }), Reason::NotFound);
        let (runtime, because) = ("the engine".to_owned(), "connection refused".to_owned());
        assert_eq!(reason(RuntimeError::Unavailable { runtime, because, hint: String::new() }), Reason::Unavailable);
        let denied = failure("failed".to_owned(), RuntimeError::diagnosed(FailureCause::PullAccessDenied, "denied"));
        assert!(denied.hint.unwrap().contains("`default` service account"));
    }
}
