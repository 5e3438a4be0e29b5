//! Image pulls for containers and image volumes, with Kubernetes' events.
//!
//! An image that is pinned for the pod's template is obtained by ID: locally, from another node or
//! from its registry. [`super::image_choice`] decides which image that is. Known pull errors get a hint.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate_objects::image::{is_on_worker, volume_pin_name};
use quorate_offload::Slot;
use quorate_proto::{limits::backoff::Backoff, rpc::image::TemplateImage};
use quorate_runtime::{ContainerSpec, FailureCause, Image, PodRef, PullProgress, RuntimeError};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    image::name_problem,
    status::{event::Event, inputs::WaitingReason},
    sync::{
        backoff::go_duration,
        execute::{ActionError, ActionExecutor, SyncMessage},
        runtime_spec::{ContainerImages, ImageSource, PullPolicy, VolumeImage},
    },
};

/// Hint for a failed pull of an image that exists locally, for example because it was built on this
/// node.
const LOCAL_IMAGE_HINT: &str = "to use the local image with this name, set `imagePullPolicy: IfNotPresent`, or \
    distribute it to all nodes with `quorate image load`";

/// Delay before the first progress event of a pull. Each report is a separate event, so the
/// interval doubles up to [`MAX_PROGRESS_INTERVAL`].
const INITIAL_PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(300);

/// The delays between updates of a pull's progress in the pod's status. Each update is a write.
const STATUS_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A request to make an image available on this node.
#[derive(Clone, Copy)]
pub(crate) struct ImageRequest<'a> {
    pub(crate) pod: &'a PodRef,
    /// The container that waits for the image.
    pub(crate) container: &'a str,
    /// The name under which the template pins the image.
    pub(crate) pin_name: &'a str,
    /// The image as the pod names it.
    pub(crate) image: &'a str,
    pub(crate) source: &'a ImageSource,
    /// The `fieldPath` of the events.
    pub(crate) field: &'a str,
}

/// The result of asking each source for a pinned image.
pub(super) enum PinnedLookup {
    Found(Image),
    Missing(Box<PinnedImageMiss>),
}

/// The answers of the sources that did not provide a pinned image.
#[derive(Debug)]
pub(super) struct PinnedImageMiss {
    /// `None` if the image did not come from a registry.
    pub(super) registry: Option<RuntimeError>,
    pub(super) peers: RuntimeError,
}

impl PinnedImageMiss {
    pub(super) fn into_error(self, request: ImageRequest<'_>, pinned: &TemplateImage) -> ActionError {
        pull_failure(request, pinned_image_error(request, pinned, self.registry, &self.peers), false)
    }
}

/// Permission to run one pull, held for its duration.
struct PullPermit<'a> {
    /// Time at which the wait for the permit started.
    queued_at: Instant,
    granted_at: Instant,
    _permit: Slot<'a>,
}

impl ActionExecutor {
    /// Ensures that a container's images are on this node, and puts their IDs into its spec.
    pub(super) async fn ensure_images(
        &self,
        pod: &PodRef,
        container: &mut ContainerSpec,
        images: &ContainerImages,
        field: &str,
    ) -> Result<(), ActionError> {
        let request = ImageRequest {
            pod,
            container: &container.name,
            pin_name: &container.name,
            image: &container.image,
            source: &images.own,
            field,
        };
        container.image_id = self.ensure_image(request).await?;
        let is_restart = container.attempt > 0;
        for volume in &images.volumes {
            let obtained = Box::pin(self.ensure_volume_image(pod, &container.name, volume, is_restart)).await;
            let id = obtained.map_err(|failure| name_volume(failure, &volume.volume))?;
            for mount in container.image_mounts.iter_mut().filter(|mount| volume.targets.contains(&mount.target)) {
                mount.image_id.clone_from(&id);
            }
        }
        Ok(())
    }

    /// Ensures that a volume's image is on this node and returns its ID.
    async fn ensure_volume_image(
        &self,
        pod: &PodRef,
        container: &str,
        volume: &VolumeImage,
        is_restart: bool,
    ) -> Result<String, ActionError> {
        let mut source = volume.source.clone();
        if is_restart {
            // The status does not record a volume's image. Without this, an isolated node could not
            // restart a container whose volume has the policy `Always`.
            let local = self.runtime.image(&volume.reference).await.map_err(ActionError::without_event)?;
            source.last = local.map(|image| image.id);
        }
        let pin_name = volume_pin_name(&volume.volume);
        let field = format!("spec.volumes{{{}}}", volume.volume);
        self.ensure_image(ImageRequest {
            pod,
            container,
            pin_name: &pin_name,
            image: &volume.reference,
            source: &source,
            field: &field,
        })
        .await
    }

    /// Ensures that the image is on this node and returns its ID.
    async fn ensure_image(&self, request: ImageRequest<'_>) -> Result<String, ActionError> {
        let ImageRequest { image: name, field, .. } = request;
        if let Some(error) = name_problem(name) {
            let message = format!(
                "invalid image name {name:?}: {error}; use a name such as `web:1` or \
                 `registry.example.com/team/web:1`"
            );
            let event = Event::warning("InspectFailed", message.clone()).with_field_path(field);
            return Err(ActionError::new(WaitingReason::InvalidImageName, RuntimeError::Rejected(message), event));
        }
        let image = Box::pin(self.choose_image(request)).await?;
        self.images.record_present(&image.id);
        Ok(image.id)
    }

    /// Resolves the image by name, locally or from its registry.
    pub(super) async fn resolve_by_name(&self, request: ImageRequest<'_>) -> Result<Image, ActionError> {
        let name = request.image;
        if request.source.policy != PullPolicy::Always
            && let Some(image) = self.runtime.image(name).await.map_err(ActionError::without_event)?
        {
            self.record_present(request).await;
            return Ok(image);
        }
        let pull_permit = self.acquire_pull_permit(request).await?;
        match self.pull(request, name).await {
            Ok(image) => {
                self.record_pulled(request, &image, "", &pull_permit).await;
                Ok(image)
            }
            Err(error) => match self.previous_image(request, &error).await? {
                Some(image) => Ok(image),
                None => {
                    let exists_locally = matches!(self.runtime.image(name).await, Ok(Some(_)));
                    Err(pull_failure(request, error, exists_locally))
                }
            },
        }
    }

    /// Returns the container's previous image if the registry is unreachable. This lets an isolated
    /// node restart its pods from its own disk.
    pub(super) async fn previous_image(
        &self,
        request: ImageRequest<'_>,
        error: &RuntimeError,
    ) -> Result<Option<Image>, ActionError> {
        let unreachable = pull_cause(error) == Some(FailureCause::RegistryUnreachable);
        let Some(id) = request.source.last.as_ref().filter(|_| unreachable) else { return Ok(None) };
        let name = request.image;
        // Try the name first, because that lookup includes the registry digest. It is used only if
        // the name still refers to the same image.
        let by_name = self.runtime.image(name).await.map_err(ActionError::without_event)?;
        let mut found = by_name.filter(|image| image.id == *id);
        if found.is_none() && self.has_run(request, id).await? {
            found = self.runtime.image(id).await.map_err(ActionError::without_event)?;
        }
        if found.is_some() {
            let message =
                format!("Failed to pull image {name:?}: {error}; falling back to the container's previous image");
            self.record_event(request.pod, Event::warning("Failed", message).with_field_path(request.field)).await;
            self.record_present(request).await;
        }
        Ok(found)
    }

    /// Returns whether the runtime confirms that the pod ran the image `id` under the requested name.
    /// The ID comes from the pod's status, which API clients can write.
    async fn has_run(&self, request: ImageRequest<'_>, id: &str) -> Result<bool, ActionError> {
        let containers = self.runtime.list().await.map_err(ActionError::without_event)?;
        let mut own = containers.iter().filter(|container| container.pod == *request.pod);
        Ok(own.any(|container| container.image == request.image && container.image_id == id))
    }

    /// Obtains a pinned image, or fails.
    pub(super) async fn get_pinned(
        &self,
        request: ImageRequest<'_>,
        pinned: &TemplateImage,
    ) -> Result<Image, ActionError> {
        match self.look_up_pinned(request, pinned).await? {
            PinnedLookup::Found(image) => Ok(image),
            PinnedLookup::Missing(miss) => Err(miss.into_error(request, pinned)),
        }
    }

    /// Asks each source for a pinned image.
    pub(super) async fn look_up_pinned(
        &self,
        request: ImageRequest<'_>,
        pinned: &TemplateImage,
    ) -> Result<PinnedLookup, ActionError> {
        // Try the name first, because it usually refers to the pinned image. The ID also finds an
        // image for which this engine reports another ID, and the registry digest also finds one
        // that has another ID on this platform.
        for reference in [request.image, &pinned.id].into_iter().chain(pinned.source.as_deref()) {
            let same = pinned.source.as_deref() == Some(reference) || pinned.id == reference;
            let found = self.runtime.image(reference).await.map_err(ActionError::without_event)?;
            if let Some(image) = found.filter(|image| same || image.id == pinned.id) {
                self.record_present(request).await;
                return Ok(PinnedLookup::Found(image));
            }
        }
        let pull_permit = self.acquire_pull_permit(request).await?;
        let mut peer_error = None;
        if self.shares_pulls(request) {
            match self.fetch_from_peers(request, pinned, &pull_permit).await {
                Ok(image) => return Ok(PinnedLookup::Found(image)),
                Err(error) => peer_error = Some(error),
            }
        }
        let mut pull_error = None;
        if let Some(source) = &pinned.source {
            match self.pull(request, source).await {
                Ok(image) => {
                    self.record_pulled(request, &image, "", &pull_permit).await;
                    return Ok(PinnedLookup::Found(image));
                }
                Err(error) => pull_error = Some(error),
            }
        }
        let fetched = match peer_error {
            Some(error) => Err(error),
            None => self.fetch_from_peers(request, pinned, &pull_permit).await,
        };
        Ok(match fetched {
            Ok(image) => PinnedLookup::Found(image),
            Err(peers) => PinnedLookup::Missing(Box::new(PinnedImageMiss { registry: pull_error, peers })),
        })
    }

    /// Returns whether the node takes images from its peers to spare the uplink. A worker may be at
    /// another site, from which the registry is nearer.
    pub(super) fn shares_pulls(&self, request: ImageRequest<'_>) -> bool {
        self.runtime.prefers_peers()
            && !is_on_worker(&request.pod.namespace, &request.pod.name, &self.images.snapshot())
    }

    async fn fetch_from_peers(
        &self,
        request: ImageRequest<'_>,
        pinned: &TemplateImage,
        pull_permit: &PullPermit<'_>,
    ) -> Result<Image, RuntimeError> {
        let arrived = Arc::new(AtomicU64::new(0));
        let fetched = || PullProgress { bytes: arrived.load(Ordering::Relaxed), ..PullProgress::default() };
        let (image, node) =
            self.with_progress(request, self.images.fetch_from_peers(&pinned.id, &arrived), fetched).await?;
        let from = node.map_or_else(String::new, |node| format!(" from node {node}"));
        self.record_pulled(request, &image, &from, pull_permit).await;
        Ok(image)
    }

    async fn pull(&self, request: ImageRequest<'_>, reference: &str) -> Result<Image, RuntimeError> {
        let fetched = watch::Sender::new(PullProgress::default());
        let pull = self.images.pull(reference, &request.source.pull.credentials, &fetched);
        self.with_progress(request, pull, || *fetched.borrow()).await
    }

    /// Awaits an image transfer, and reports its progress in the pod's status and in events.
    async fn with_progress<T>(
        &self,
        request: ImageRequest<'_>,
        fetching: impl Future<Output = T>,
        fetched: impl Fn() -> PullProgress,
    ) -> T {
        let message = || format!("{}{}", progress_prefix(request.image), format_progress(fetched()));
        let record_events = async {
            let mut interval = Backoff::new(INITIAL_PROGRESS_INTERVAL, MAX_PROGRESS_INTERVAL);
            loop {
                sleep(interval.next_delay()).await;
                let event = Event::normal("Pulling", message()).with_field_path(request.field);
                self.record_event(request.pod, event).await;
            }
        };
        let update_status = async {
            let mut interval = STATUS_BACKOFF;
            loop {
                sleep(interval.next_delay()).await;
                // Until data arrives, the error of the previous attempt says more.
                if fetched().bytes > 0 {
                    self.report_pending_image(request, message()).await;
                }
            }
        };
        tokio::select! {
            biased;
            done = fetching => done,
            never = record_events => never,
            never = update_status => never,
        }
    }

    pub(super) async fn report_pending_image(&self, request: ImageRequest<'_>, message: String) {
        let (uid, container) = (request.pod.uid.clone(), request.container.to_owned());
        // The channel closes on shutdown.
        let _ = self.messages.send(SyncMessage::ImagePending { uid, container, message }).await;
    }

    async fn record_present(&self, request: ImageRequest<'_>) {
        let message = format!("Container image {:?} already present on machine", request.image);
        self.record_event(request.pod, Event::normal("Pulled", message).with_field_path(request.field)).await;
    }

    /// Waits for a pull permit. Fails if the pull policy is `Never`.
    async fn acquire_pull_permit(&self, request: ImageRequest<'_>) -> Result<PullPermit<'_>, ActionError> {
        if request.source.policy == PullPolicy::Never {
            return Err(never_pull_error(request));
        }
        self.record_pulling(request).await;
        let queued_at = Instant::now();
        let permit = self.in_flight.pulls.acquire(&request.pod.namespace).await;
        Ok(PullPermit { queued_at, granted_at: Instant::now(), _permit: permit })
    }

    async fn record_pulling(&self, request: ImageRequest<'_>) {
        let message = format!("Pulling image {:?}", request.image);
        self.record_event(request.pod, Event::normal("Pulling", message).with_field_path(request.field)).await;
        if !request.source.pull.warnings.is_empty() {
            let unusable = request.source.pull.warnings.join("; ");
            let message = format!("Unable to retrieve some image pull secrets: {unusable}; pulling may not succeed");
            self.record_event(request.pod, Event::warning("FailedToRetrieveImagePullSecret", message)).await;
        }
    }

    async fn record_pulled(&self, request: ImageRequest<'_>, image: &Image, from: &str, pull_permit: &PullPermit<'_>) {
        let message = format!(
            "Successfully pulled image {:?}{from} in {} ({} including waiting). Image size: {} bytes.",
            request.image,
            go_duration(pull_permit.granted_at.elapsed()),
            go_duration(pull_permit.queued_at.elapsed()),
            image.size
        );
        self.record_event(request.pod, Event::normal("Pulled", message).with_field_path(request.field)).await;
    }
}

/// Says in a container's status that the image which failed is not its own.
fn name_volume(mut failure: ActionError, volume: &str) -> ActionError {
    if let RuntimeError::Rejected(message) = &mut failure.error {
        *message = format!("image volume `{volume}`: {message}");
    }
    failure
}

/// Returns the start of a message about a transfer's progress. Other nodes look for it in the pod's status.
pub(super) fn progress_prefix(image: &str) -> String {
    format!("Pulling image {image:?}: ")
}

fn format_progress(PullProgress { bytes, layers, complete, .. }: PullProgress) -> String {
    let of_layers = if layers > 0 { format!(", {complete} of {layers} layers") } else { String::new() };
    format!("{} MiB so far{of_layers}", bytes >> 20)
}

fn never_pull_error(request: ImageRequest<'_>) -> ActionError {
    let name = request.image;
    let message = format!(
        "Container image {name:?} is not present with pull policy of Never; import it with `quorate image load`, or \
         change `imagePullPolicy`"
    );
    let event = Event::warning("ErrImageNeverPull", message.clone()).with_field_path(request.field);
    ActionError::new(WaitingReason::ErrImageNeverPull, RuntimeError::Rejected(message), event)
}

/// Builds the `ErrImagePull` error. `exists_locally` is whether this node has an image with that
/// name.
pub(super) fn pull_failure(request: ImageRequest<'_>, error: RuntimeError, exists_locally: bool) -> ActionError {
    let error = match error {
        // An unresponsive engine is a runtime failure, not an image error.
        RuntimeError::Unavailable { .. } => error,
        error => RuntimeError::Rejected(with_hints(&error, &request.source.pull.warnings, exists_locally)),
    };
    let event = Event::warning("Failed", format!("Failed to pull image {:?}: {error}", request.image));
    let reason = WaitingReason::ErrImagePull { image: request.image.to_owned() };
    ActionError::new(reason, error, event.with_field_path(request.field))
}

/// Builds the error for a pinned image that neither the registry nor another node provided.
fn pinned_image_error(
    request: ImageRequest<'_>,
    pinned: &TemplateImage,
    pull_error: Option<RuntimeError>,
    missing: &RuntimeError,
) -> RuntimeError {
    let with_cause = |cause, message: String| match cause {
        Some(cause) => RuntimeError::diagnosed(cause, message),
        None => RuntimeError::Rejected(message),
    };
    let unfit = matches!(missing, RuntimeError::ArchitectureMismatch { .. });
    match pull_error {
        // Also explain why the copy on other nodes is unusable, because the user may see the image
        // running there.
        Some(pull_error) if unfit => with_cause(pull_cause(&pull_error), format!("{pull_error}; {missing}")),
        Some(pull_error) => pull_error,
        None => {
            let hint = if unfit {
                "schedule the pods on nodes with a matching architecture, or publish a multi-architecture image to \
                 a registry"
            } else {
                "import it again with `quorate image load`"
            };
            let name = request.image;
            with_cause(missing.cause(), format!("image {name:?} is pinned to {}, but {missing}; {hint}", pinned.id))
        }
    }
}

/// Returns the cause of a failed pull. A pull that timed out counts as an unreachable registry.
const fn pull_cause(error: &RuntimeError) -> Option<FailureCause> {
    match error {
        RuntimeError::Timeout { .. } => Some(FailureCause::RegistryUnreachable),
        error => error.cause(),
    }
}

/// Appends the unusable pull secrets and the matching hints to a pull error.
fn with_hints(error: &RuntimeError, unusable: &[String], exists_locally: bool) -> String {
    let hint = pull_cause(error).map(FailureCause::hint);
    let hint = match hint {
        Some(hint) if exists_locally => vec![LOCAL_IMAGE_HINT.to_owned(), format!("otherwise {hint}")],
        None if exists_locally => vec![LOCAL_IMAGE_HINT.to_owned()],
        hint => hint.into_iter().map(str::to_owned).collect(),
    };
    let parts = [error.to_string()].into_iter().chain(unusable.iter().cloned()).chain(hint);
    parts.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_error_gets_a_hint() {
        let unknown = RuntimeError::diagnosed(
            FailureCause::ImageNotFound,
            "manifest for r.example/web:9 not found: manifest unknown: manifest unknown",
        );
        assert_eq!(with_hints(&unknown, &[], false), format!("{unknown}; check the image name and tag"));
        let denied = RuntimeError::diagnosed(
            FailureCause::CredentialsMissing,
            "Get \"https://r.example/v2/\": no basic auth credentials",
        );
        assert_eq!(
            with_hints(&denied, &["secret `registry` not found".to_owned()], false),
            format!("{denied}; secret `registry` not found; add a secret for the registry to `imagePullSecrets`")
        );
        assert_eq!(with_hints(&RuntimeError::Rejected("something new".into()), &[], false), "something new");
    }

    #[test]
    fn locally_built_image_gets_a_hint() {
        let denied = "pull access denied for shop-web, repository does not exist or may require 'docker login'";
        let denied = RuntimeError::diagnosed(FailureCause::PullAccessDenied, denied);
        let built = "to use the local image with this name, set `imagePullPolicy: IfNotPresent`, or distribute it \
            to all nodes with `quorate image load`";
        let secret = "check the image name and the secret for the registry in `imagePullSecrets`";
        assert_eq!(with_hints(&denied, &[], true), format!("{denied}; {built}; otherwise {secret}"));
        assert_eq!(
            with_hints(&RuntimeError::Rejected("something new".into()), &[], true),
            format!("something new; {built}")
        );
    }

    #[test]
    fn timeout_counts_as_unreachable_registry_but_engine_failure_does_not() {
        let timeout = RuntimeError::Timeout { what: "pulling an image".to_owned(), seconds: 60 };
        assert_eq!(pull_cause(&timeout), Some(FailureCause::RegistryUnreachable));
        let (runtime, because) = ("the Docker Engine".to_owned(), "connection refused".to_owned());
        assert_eq!(pull_cause(&RuntimeError::Unavailable { runtime, because, hint: String::new() }), None);
    }

    #[test]
    fn formats_pull_progress() {
        assert_eq!(
            format_progress(PullProgress { bytes: 412 << 20, layers: 7, complete: 3, required_space: 0 }),
            "412 MiB so far, 3 of 7 layers"
        );
        assert_eq!(format_progress(PullProgress { bytes: 412 << 20, ..PullProgress::default() }), "412 MiB so far");
    }
}
