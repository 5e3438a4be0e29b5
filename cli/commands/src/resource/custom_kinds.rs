//! Lookup of custom kinds in the cluster's CustomResourceDefinitions (CRDs).
//!
//! A command lists the CRDs only if it meets a kind that is not built in.

use std::time::Duration;

use quorate_client::session::{Filter, Session};
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{
    kinds::{CUSTOMRESOURCEDEFINITIONS, Definition, Registry},
    object::Object,
};
use quorate_proto::error::ApiError;
use tokio::time::{Instant, sleep};

/// Maximum time to wait for the leader to establish a new CRD.
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks of a new CRD.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Like [`load`], for a command that refers to kinds until its process exits.
pub(crate) async fn fetch(session: &Session<'_>) -> Result<&'static Registry, ApiError> {
    Ok(Box::leak(Box::new(load(session).await?)))
}

/// Returns the built-in kinds and the cluster's custom kinds. Waits for new CRDs to be established,
/// so that one `apply` can create a CRD and its objects.
pub async fn load(session: &Session<'_>) -> Result<Registry, ApiError> {
    let deadline = Instant::now() + ESTABLISH_TIMEOUT;
    let is_new = |crd: &Object| crd.condition("Established").is_none() && !crd.is_terminating();
    let definitions = loop {
        let found = session.list(&CUSTOMRESOURCEDEFINITIONS, &Filter::default()).await?;
        if !found.iter().any(is_new) || Instant::now() >= deadline {
            break found;
        }
        sleep(POLL_INTERVAL).await;
    };
    let mut registry = Registry::default();
    definitions.iter().for_each(|crd| registry.set(crd.name(), Definition::established(crd.as_map())));
    Ok(registry)
}

/// Returns the kinds that are needed for some manifests.
pub(crate) async fn for_manifests(
    session: &Session<'_>,
    manifests: &[ManifestObject],
) -> Result<&'static Registry, ApiError> {
    if manifests.iter().any(|manifest| manifest.object.is_custom()) {
        fetch(session).await
    } else {
        Ok(Registry::builtin())
    }
}
