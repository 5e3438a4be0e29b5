//! The objects of a Compose project in the cluster: listing, ownership and deletion.

use std::time::Duration;

use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Filter, Session},
};
use quorate_compose::{PROJECT_LABEL, SERVICE_LABEL};
use quorate_objects::{
    kinds::{CONFIGMAPS, DAEMONSETS, DEPLOYMENTS, INGRESSES, JOBS, Kind, NETWORKPOLICIES, SECRETS, SERVICES},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Propagation,
};
use tokio::time::{Instant, sleep};

/// Interval between checks of the cluster's state.
pub const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The kinds that run a service's pods.
pub const WORKLOAD_KINDS: &[&Kind] = &[&DEPLOYMENTS, &DAEMONSETS, &JOBS];

/// The kinds that send traffic to a service.
pub const ROUTING_KINDS: &[&Kind] = &[&INGRESSES, &SERVICES];

/// The kinds that a service's pods need until they have stopped.
pub const SUPPORT_KINDS: &[&Kind] = &[&NETWORKPOLICIES, &CONFIGMAPS, &SECRETS];

/// Lists the objects of a project in the session's namespace.
pub async fn list(session: &Session<'_>, project: &str, kinds: &[&Kind]) -> Result<Vec<Object>, ApiError> {
    let filter = Filter::labelled(format!("{PROJECT_LABEL}={project}"));
    let mut objects = Vec::new();
    for kind in kinds {
        objects.extend(session.list(kind, &filter).await?);
    }
    Ok(objects)
}

/// Returns the name of the Compose service that an object belongs to.
pub fn service_of(object: &Object) -> Option<&str> {
    object.label(SERVICE_LABEL)
}

fn kind_of(object: &Object) -> Result<&'static Kind, ApiError> {
    Kind::from_type_meta(object.api_version(), object.kind()).ok_or_else(|| {
        ApiError::new(Reason::Internal, format!("failed to address {}", object_name(object)), "its kind is unknown")
    })
}

/// Returns the stored object with the kind and name of `object`, if there is one.
pub async fn find(session: &Session<'_>, object: &Object) -> Result<Option<Object>, ApiError> {
    session.find(kind_of(object)?, object.name()).await
}

/// Deletes an object, unless it is already gone.
pub async fn delete(session: &Session<'_>, object: &Object, propagation: Propagation) -> Result<(), ApiError> {
    session.delete_if_exists(kind_of(object)?, object.name(), None, propagation).await
}

/// Deletes objects and prints their names. Skips those that a controller manages, which inherit
/// their owner's labels.
pub async fn delete_all(session: &mut Session<'_>, objects: &[Object]) -> Result<(), CliError> {
    for object in objects.iter().filter(|object| !object.is_owned()) {
        delete(session, object, Propagation::Background).await?;
        writeln!(session.console.out, "{} deleted", object_name(object))?;
    }
    Ok(())
}

/// Waits until a deleted object is gone.
pub async fn wait_until_gone(session: &Session<'_>, object: &Object, deadline: Instant) -> Result<(), ApiError> {
    while find(session, object).await?.is_some_and(|stored| stored.uid() == object.uid()) {
        if Instant::now() >= deadline {
            let what = format!("timed out waiting for {} to be deleted", object_name(object));
            return Err(ApiError::new(Reason::Timeout, what, "it is still terminating").hint(explain(session, object)));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the hint that diagnoses an object.
pub fn explain(session: &Session<'_>, object: &Object) -> String {
    format!("`quorate explain why {} -n {}` shows the cause", object_name(object), session.namespace())
}
