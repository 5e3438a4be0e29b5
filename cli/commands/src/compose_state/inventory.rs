//! The objects of a Compose project in the cluster: listing, ownership and deletion.

use std::{future::pending, time::Duration};

use futures_util::future::{LocalBoxFuture, join_all, try_join_all};
use quorate_client::{
    error::CliError,
    follower::Pace,
    output::object_name,
    session::{Filter, Session},
    watch::ObjectWatcher,
};
use quorate_compose::{PROJECT_LABEL, SERVICE_LABEL};
use quorate_objects::{
    kinds::{CONFIGMAPS, DAEMONSETS, DEPLOYMENTS, INGRESSES, JOBS, Kind, NETWORKPOLICIES, SECRETS, SERVICES},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{OutputFormat, Propagation},
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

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
    let lists = try_join_all(kinds.iter().map(|kind| session.list(kind, &filter))).await?;
    Ok(lists.into_iter().flatten().collect())
}

/// The changes to some of a project's objects.
#[derive(Default)]
pub struct Changes {
    has_waiter: Notify,
    has_changed: Notify,
}

impl Changes {
    /// Returns the future that watches them from the first wait on, which ends with their initial list. It must be polled
    /// beside all other requests, which may wait for a connection that it is opening.
    pub fn watch<'a>(&'a self, session: &Session<'_>, project: &str, kinds: &[&Kind]) -> LocalBoxFuture<'a, !> {
        let filter = Filter::labelled(format!("{PROJECT_LABEL}={project}"));
        let watch = |kind: &&Kind| {
            let selection = session.selection(kind, &filter, OutputFormat::Objects);
            let mut watcher = ObjectWatcher::new(&session.client, selection);
            // A watch that fails, as for a user who may only list, leaves the limit of each wait.
            async move {
                while let Ok(Some(_)) = watcher.next().await {
                    self.has_changed.notify_one();
                }
            }
        };
        let watches = join_all(kinds.iter().map(watch));
        Box::pin(async {
            self.has_waiter.notified().await;
            watches.await;
            pending().await
        })
    }

    /// Waits until an object may have changed, or for `limit`.
    pub async fn wait(&self, limit: Duration) {
        self.has_waiter.notify_one();
        tokio::select! {
            biased;
            () = self.has_changed.notified() => {}
            () = sleep(limit) => {}
        }
    }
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
        print_deletion(session, object)?;
    }
    Ok(())
}

/// Says that an object is deleted, if it is something that Docker has too.
pub fn print_deletion(session: &mut Session<'_>, object: &Object) -> Result<(), CliError> {
    let (out, name) = (&mut session.console.out, object.name());
    match object.kind() {
        _ if !out.is_for_compose() => writeln!(out, "{} deleted", object_name(object))?,
        "Deployment" | "DaemonSet" | "Job" | "Pod" => writeln!(out, "{name}: removed")?,
        "PersistentVolumeClaim" => writeln!(out, "volume {name}: removed")?,
        _ => {}
    }
    Ok(())
}

/// Waits until a deleted object is gone.
pub async fn wait_until_gone(session: &Session<'_>, object: &Object, deadline: Instant) -> Result<(), ApiError> {
    let pace = Pace::start();
    while find(session, object).await?.is_some_and(|stored| stored.uid() == object.uid()) {
        if Instant::now() >= deadline {
            let what = format!("timed out waiting for {} to be deleted", object_name(object));
            return Err(ApiError::new(Reason::Timeout, what, "it is still terminating").hint(explain(session, object)));
        }
        pace.pause().await;
    }
    Ok(())
}

/// Returns the hint that diagnoses an object.
pub fn explain(session: &Session<'_>, object: &Object) -> String {
    format!("`quorate explain why {} -n {}` shows the cause", object_name(object), session.namespace())
}
